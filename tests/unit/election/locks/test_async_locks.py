"""`async with` for locks, semaphores and read-write locks."""

import asyncio
import gc
import threading
import weakref

import pytest

from election import LeadershipLost, Lock, NotElected, ReadWriteLock, Semaphore, exclusive, look
from election.clock import SystemClock
from election.record import State
from election.term import GC_HANDOVER_WAIT_SECONDS
from election.testing import FaultyStore
from politics import TokenWorker
from tests.support.waiting import DEADLINE, until


@pytest.fixture
def store(request):
    return f"memory://{request.node.originalname}-{id(request)}"


def lock_threads():
    return [thread for thread in threading.enumerate() if thread.name.startswith("election-lock-")]


@pytest.mark.parametrize("permits", [1, 3])
def test_tasks_that_share_a_lock_each_release_their_own_term(store, permits):
    lock = Lock("a", store=store) if permits == 1 else Semaphore("a", permits, store=store)
    inside, sizes = set(), []

    async def use(full):
        async with lock as term:
            inside.add(term)
            sizes.append(len(inside))
            await full.wait()
            assert term.valid
            inside.remove(term)
        assert term.resigned

    async def main():
        full = asyncio.Barrier(permits)
        await asyncio.gather(*(use(full) for _ in range(6)))

    asyncio.run(main())
    assert (len(sizes), max(sizes)) == (6, permits)


@pytest.mark.parametrize("form", ["await", "async with", "wait_for", "gather"])
@pytest.mark.parametrize("kind", ["lock", "semaphore", "read"])
def test_awaiting_acquire_fails_and_holds_nothing(store, kind, form):
    both = ReadWriteLock("a", store=store, timeout=0)
    lock = {"lock": both.write, "semaphore": Semaphore("a", 1, store=store, timeout=0), "read": both.read}[kind]

    async def main():
        if form == "async with":
            async with lock.acquire(timeout=5):
                pytest.fail("the block was entered")
        wrap = {"wait_for": lambda term: asyncio.wait_for(term, DEADLINE), "gather": asyncio.gather}.get(form)
        await (wrap(lock.acquire()) if wrap else lock.acquire())

    with pytest.raises(TypeError, match="async with Lock"):
        asyncio.run(main())
    with both.write if kind == "read" else lock as term:
        assert term.valid


def test_acquire_without_await_still_works_in_a_coroutine(store):
    async def main():
        with Lock("a", store=store).acquire() as term:
            await asyncio.sleep(0)
            return term.valid

    assert asyncio.run(main())


def test_readers_share_and_keep_a_writer_out(store):
    lock = ReadWriteLock("a", store=store, timeout=0)

    async def write():
        async with lock.write as term:
            return term.fence

    async def main():
        async with lock.read as first:
            await asyncio.create_task(read(first.fence))
            with pytest.raises(NotElected, match="held by"):
                await asyncio.create_task(write())
        assert await write() > first.fence

    async def read(fence):
        async with lock.read as second:
            assert second.fence == fence

    asyncio.run(main())


def test_cancelled_waiter_stops_waiting(store):
    async def main():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05), Lock("a", store=store):
                pytest.fail("the lock is held")

    with Lock("a", store=store).acquire():
        asyncio.run(main())
        until(lambda: not lock_threads())


@pytest.mark.parametrize("during", ["acquisition", "release"])
def test_repeated_cancellation_during_a_write_leaves_the_lock_free(during):
    store = FaultyStore(SystemClock())
    link, writing, resume = store.link(), threading.Event(), threading.Event()
    lock = Lock("a", store=link, ttl=DEADLINE)

    def stall(method):
        if method == "swap":
            writing.set()
            resume.wait(DEADLINE)

    async def use():
        if during == "acquisition":
            link.before = stall
        async with lock:
            link.before = stall

    async def main():
        task = asyncio.create_task(use())
        await asyncio.to_thread(writing.wait, DEADLINE)
        for _ in range(3):
            task.cancel()
            await asyncio.sleep(0)
        assert not task.done()
        resume.set()
        await asyncio.wait([task])
        assert task.cancelled()
        record = look(store.link(), "a")
        assert (record.state, record.fence > earlier.fence) == (State.OPEN, True)

    with lock as earlier:
        pass
    asyncio.run(main())


def test_finished_task_is_freed_without_the_garbage_collector(store: str) -> None:
    """Only then does asyncio report a task's unretrieved exception promptly."""

    async def use() -> None:
        async with Lock("a", store=store):
            pass

    async def main() -> weakref.ref[asyncio.Task[None]]:
        task = asyncio.create_task(use())
        await task
        return weakref.ref(task)

    gc.disable()
    try:
        reference = asyncio.run(main())
        until(lambda: reference() is None)
    finally:
        gc.enable()


@pytest.mark.parametrize("is_free", [True, False])
def test_cancellation_that_is_taken_back_still_ends_the_wait(store: str, is_free: bool) -> None:
    async def use() -> None:
        async with Lock("a", store=store):
            pytest.fail("the cancellation has released the lock")

    async def main() -> None:
        task = asyncio.create_task(use())
        await asyncio.sleep(0)
        until(Lock("a", store=store).locked)
        task.cancel()
        task.uncancel()
        await asyncio.wait([task])
        assert task.cancelled()

    with Lock("another" if is_free else "a", store=store).acquire():
        asyncio.run(main())
    assert not Lock("a", store=store).locked()


def test_nested_block_raises_instead_of_deadlocking(store):
    @exclusive("a", store=store)
    async def report(nested):
        return await report(False) if nested else "done"

    with pytest.raises(NotElected, match="already holds"):
        asyncio.run(report(True))
    assert asyncio.run(report(False)) == "done"


def test_abandoned_async_generator_releases_its_own_permit(store):
    permits = Semaphore("a", 2, store=store)

    async def stream():
        async with permits as term:
            yield term

    async def main():
        rows = stream()
        streaming = await anext(rows)
        async with permits as other:
            await asyncio.ensure_future(rows.aclose())
            assert streaming.resigned
            assert other.valid

    asyncio.run(main())


@pytest.mark.parametrize("closer", ["its own task", "another task", "the end of the loop"])
def test_closing_an_async_generator_waits_for_the_release(closer):
    store = FaultyStore(SystemClock())
    link = store.link()
    generators = []  # keeps the garbage collector from closing it

    async def stream():
        async with Lock("a", store=link, ttl=DEADLINE):
            yield

    async def main():
        loop = asyncio.get_running_loop()
        rows = stream()
        generators.append(rows)
        await anext(rows)
        # The release is slow, and cannot finish unless the loop runs meanwhile.
        delay = 2 * GC_HANDOVER_WAIT_SECONDS
        link.before = lambda _method: asyncio.run_coroutine_threadsafe(asyncio.sleep(delay), loop).result(DEADLINE)
        if closer == "its own task":
            await rows.aclose()
        elif closer == "another task":
            await asyncio.ensure_future(rows.aclose())
        else:
            await loop.shutdown_asyncgens()
        assert look(store.link(), "a").state is State.OPEN

    asyncio.run(main())


def test_coroutine_that_is_closed_releases_its_lock_without_waiting(store):
    async def hold(entered):
        async with Lock("a", store=store) as term:
            entered.set_result(term)
            await asyncio.Event().wait()

    async def main():
        entered = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(hold(entered))
        term = await entered
        task.get_coro().close()  # raises if the coroutine awaits
        await asyncio.to_thread(until, lambda: term.resigned)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(main())


def test_block_raises_on_exit_after_losing_the_lock(fake_clock, fake_store):
    errors = []

    async def job(_term):
        try:
            async with Lock("a", store="memory://", ttl=1):
                fake_store.cut()
                await asyncio.sleep(2)
        except LeadershipLost as exc:
            errors.append(str(exc))

    TokenWorker(group="job", lease_ttl=30).start(job)
    fake_clock.advance(10)
    assert len(errors) == 1
    assert "lock lost" in errors[0]
