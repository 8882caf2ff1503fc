"""What a semaphore with many permits, and a lock with many waiting tasks, cost."""

import asyncio
import gc
import threading
import tracemalloc

import pytest

from election import NotElected
from election.locks.async_blocks import MAX_POLLING_TASKS
from election.stores.memory import MemoryRegister
from politics import Lock, Semaphore

pytestmark = pytest.mark.slow


class CountingRegister(MemoryRegister):
    reads = 0

    def read(self, name):
        self.reads += threading.current_thread() is threading.main_thread()
        return super().read(name)


def test_process_does_not_read_the_permits_that_it_holds_while_another_is_free():
    store = CountingRegister()
    semaphore = Semaphore("api", 200, store=store, ttl=120)
    terms = [semaphore.acquire()]
    reads_for_one = store.reads
    terms += [semaphore.acquire() for _ in range(199)]
    assert store.reads <= 200 * reads_for_one
    assert len({term.name for term in terms}) == 200
    assert semaphore.try_acquire() is None
    terms[7].resign()
    terms[7] = semaphore.acquire(timeout=0)
    for term in terms:
        term.resign()


def test_permit_that_was_won_after_reading_all_others_keeps_none_of_them():
    store = MemoryRegister()
    others = [Lock(f"api/{number}", store=store, ttl=120).acquire() for number in range(1, 500)]
    semaphore = Semaphore("api", 500, store=store, ttl=120)
    tracemalloc.start()
    try:
        terms = []
        for _ in range(10):
            terms.append(semaphore.acquire())
            terms[-1].resign()
        gc.collect()
        with_terms = tracemalloc.get_traced_memory()[0]
        terms.clear()
        gc.collect()
        assert with_terms - tracemalloc.get_traced_memory()[0] < 10 * 50_000
    finally:
        tracemalloc.stop()
        for term in others:
            term.resign()


def test_only_a_few_tasks_poll_a_lock_and_the_others_keep_their_timeouts_and_turns():
    store = MemoryRegister()
    entered = []

    async def take(number, timeout=None):
        async with Lock("crowded", store=store, ttl=60, timeout=timeout):
            entered.append(number)

    async def main():
        async with Lock("crowded", store=store, ttl=60):
            tasks = [asyncio.create_task(take(number)) for number in range(3 * MAX_POLLING_TASKS)]
            await asyncio.sleep(0)
            threads = [thread for thread in threading.enumerate() if thread.name == "election-lock-crowded"]
            assert len(threads) == 1 + MAX_POLLING_TASKS
            for timeout in (0, 0.01):
                with pytest.raises(NotElected, match="is held by"):
                    await asyncio.create_task(take("impatient", timeout))
            for task in tasks[::2]:
                task.cancel()
        await asyncio.wait(tasks)

    asyncio.run(main())
    assert sorted(entered) == [*range(1, 3 * MAX_POLLING_TASKS, 2)]
