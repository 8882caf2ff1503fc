"""Only a few threads prepare a lock at the same time."""

import contextlib
from concurrent.futures import ThreadPoolExecutor, wait

from election import Lock
from election.locks.turnstile import PLACES, next_place
from election.request_queue import CHECK_INTERVAL_SECONDS
from election.stores.memory import MemoryRegister
from tests.support.waiting import DEADLINE


def test_threads_wait_for_a_place_and_the_main_thread_does_not():
    store = MemoryRegister()
    with ThreadPoolExecutor(1) as pool:
        places = pool.submit(lambda: [next_place() for _ in range(PLACES)]).result()
        with contextlib.ExitStack() as taken:
            for place in places:
                taken.enter_context(place)
            Lock("main", store=store).acquire().resign()
            assert next_place() not in places
            waiting = pool.submit(Lock("thread", store=store).acquire)
            assert not wait([waiting], timeout=CHECK_INTERVAL_SECONDS).done
        waiting.result(DEADLINE).resign()
