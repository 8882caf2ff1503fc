"""The FIFO semaphore."""

import threading
from concurrent.futures import ThreadPoolExecutor

from politics.jobs.databases.fair_semaphore import FairSemaphore
from tests.support.waiting import DEADLINE, until


def test_releasing_thread_cannot_overtake_a_waiter() -> None:
    permits, go_on = FairSemaphore(1), threading.Event()
    assert permits.acquire(0)
    assert not permits.acquire(0.01)

    def wait() -> bool:
        got = permits.acquire(DEADLINE)
        go_on.wait(DEADLINE)
        permits.release()
        return got

    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(wait)
        until(lambda: permits._waiting, "a thread that waits")
        permits.release()
        assert not permits.acquire(0)
        go_on.set()
        assert waiting.result(DEADLINE)
    assert permits.acquire(0)
