"""`Lock`, `Semaphore` and `ReadWriteLock`, as the threads of one process use them."""

import asyncio
import contextlib
import itertools
import re
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

import pytest
from fastapi.concurrency import contextmanager_in_threadpool

from election import (
    BadPolicy,
    BadStoreURL,
    Candidate,
    LeadershipLost,
    LeasePolicy,
    LeaseTerm,
    Lock,
    NotElected,
    ReadWriteLock,
    Semaphore,
    StoreUnavailable,
    exclusive,
    look,
    open_register,
)
from election.clock import SystemClock
from election.locks.waiting import WaitStrategy
from election.record import State
from election.renewer import LeaseRenewer
from election.testing import FaultyStore
from tests.contract.test_register import in_fork
from tests.support.waiting import DEADLINE, until

T = TypeVar("T")
_stores = itertools.count()


@pytest.fixture
def store() -> str:
    """A store of this test, which remembers."""
    return f"memory://locks-{next(_stores)}"


def state(store: str, name: str = "x") -> State | None:
    """The state of a lease."""
    with contextlib.closing(open_register(store)) as register:
        record = look(register, name)
    return record.state if record else None


def test_the_block_holds_the_lock_and_its_end_gives_it_back(store: str) -> None:
    """What the block gets is the term of a lease; the next one's fence is larger."""
    lock = Lock("x", store=store)
    with lock as term:
        assert isinstance(term, LeaseTerm)
        assert (term.name, term.valid, state(store)) == ("x", True, State.HELD)
    assert (term.valid, state(store)) == (False, State.OPEN)
    with pytest.raises(LeadershipLost):
        term.check()
    with lock as later:
        assert later.fence > term.fence


def test_making_one_does_no_io_and_says_at_once_what_is_wrong() -> None:
    """The default store is looked for when it is used, as a module is often imported before it is configured."""
    Lock("x", store="memcached://127.0.0.1:1")
    for make in (Lock, lambda name, **options: Semaphore(name, 2, **options), ReadWriteLock):
        with pytest.raises(BadStoreURL):
            make("x", store="nonsense")
        with pytest.raises(BadPolicy, match="lease_ttl"):
            make("x", ttl=0)
        for timeout in (-1, "5", True):
            with pytest.raises(BadPolicy, match=f"timeout must be a number of seconds, 0 or more, not {timeout!r}"):
                make("x", timeout=timeout)
    for permits in (0, 1001, True):
        with pytest.raises(BadPolicy, match="permits"):
            Semaphore("x", permits)
    with pytest.raises(BadPolicy):
        ReadWriteLock("x" * 78)


def test_the_default_store_is_that_of_the_environment(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """As for a worker, and a register will do, too."""
    lock = Lock("x")
    monkeypatch.setenv("POLITICS_STORE", store)
    with lock.acquire(), pytest.raises(NotElected, match="held by"):
        Lock("x", store=open_register(store), timeout=0).acquire()


def test_who_does_not_get_it_in_time_is_told_who_has_it(store: str) -> None:
    """At once, if no time is given."""
    with Lock("x", store=store).acquire(), pytest.raises(NotElected, match=r"x is held by \S+:\d+ \(fence \d+\)"):
        Lock("x", store=store).acquire(timeout=0)


def test_a_silent_store_is_not_taken_for_a_holder() -> None:
    """Its own error says so."""
    with pytest.raises(StoreUnavailable):
        Lock("x", store="memcached://127.0.0.1:1", timeout=0.1).acquire()


def test_the_end_of_a_block_says_that_the_lock_was_lost(store: str) -> None:
    """Unless the block says more; and what was given back or asked for was not lost."""
    lock = Lock("x", store=store, ttl=0.1)

    def lose(term: LeaseTerm) -> int:
        register = open_register(store)
        cell = register.read("x")
        assert cell is not None
        register.swap("x", cell.data.replace(b'"holder":"', b'"holder":"not '), cell.version)
        return 0 if term.lost.wait(DEADLINE) else 1

    with pytest.raises(LeadershipLost, match="x: lost before the end of the block"), lock as term:
        lose(term)
    with pytest.raises(ZeroDivisionError), lock as term:
        1 / lose(term)
    kept = Lock("kept", store=store)
    with kept as term:
        term.resign()
    with kept as term:
        term.ask_to_stop("somebody wants it")
    with pytest.raises(LeadershipLost), lock.acquire() as term:
        lose(term)


def test_a_thread_does_not_wait_for_itself(store: str) -> None:
    """It is told; another thread that uses the same object waits until it is free."""
    lock = Lock("x", store=store)
    with ThreadPoolExecutor(1) as pool:
        with lock as term:
            with pytest.raises(NotElected, match="this thread holds it already"):
                lock.acquire()
            other = pool.submit(lock.acquire)
        with other.result(DEADLINE) as later:
            assert later.fence > term.fence


def test_a_thread_does_not_wait_for_itself_with_another_object(store: str) -> None:
    """As when one function with a lock calls another; a lock of the same name in another store is another lock."""

    @exclusive("x", store=store)
    def inner() -> None: ...

    @exclusive("x", store=store)
    def outer() -> None:
        with Lock("x", store=f"{store}-other"), Lock("y", store=store):
            inner()

    with pytest.raises(NotElected, match="this thread holds it already"):
        outer()
    inner()


def held(lock: Lock) -> Iterator[LeaseTerm]:
    """Hold a lock until this is continued, as a dependency of a web framework does."""
    with lock as term:
        yield term


class OneThread(ThreadPoolExecutor):
    """A thread that makes one call after the other."""

    def __init__(self) -> None:
        super().__init__(1)

    def run(self, function: Callable[..., T], *args: object) -> T:
        """Return what the call returns."""
        return self.submit(function, *args).result(DEADLINE)


@pytest.fixture
def threads() -> Iterator[tuple[OneThread, OneThread]]:
    """Two of them."""
    with OneThread() as one, OneThread() as another:
        yield one, another


def test_a_block_may_end_in_another_thread_than_it_began_in(store: str, threads: tuple[OneThread, OneThread]) -> None:
    """The first thread does something else meanwhile, and may even want the same lock."""
    (one, another), lock = threads, Lock("x", store=store)
    for _ in range(2):
        request = held(lock)
        assert one.run(next, request).valid
        with pytest.raises(NotElected, match="x is held by"):
            one.run(lock.acquire, 0)
        assert another.run(next, request, None) is None
        assert state(store) is State.OPEN


@pytest.mark.parametrize("kind", ["permits", "readers"])
@pytest.mark.parametrize("places", [(0, 1, 1, 0), (0, 0, 1, 1), (0, 0, 0, 0)], ids=str)
def test_the_end_of_a_block_frees_no_other_one(
    store: str, threads: tuple[OneThread, OneThread], kind: str, places: tuple[int, ...]
) -> None:
    """Several hold these through one object, and their work goes on, whichever threads the blocks begin and end in."""
    lock = Semaphore("x", 2, store=store) if kind == "permits" else ReadWriteLock("x", store=store).read
    requests, (begins, begins_too, ends, ends_too) = (held(lock), held(lock)), (threads[place] for place in places)
    first = begins.run(next, requests[0])
    second = begins_too.run(next, requests[1])
    ends.run(next, requests[0], None)
    assert (first.valid, second.valid) == (False, True)
    ends_too.run(next, requests[1], None)
    assert not second.valid


def test_a_generator_keeps_its_permit_when_a_block_around_its_beginning_ends(store: str) -> None:
    """It goes on later, in the same thread."""
    semaphore = Semaphore("x", 2, store=store)
    request = held(semaphore)
    with semaphore as around:
        term = next(request)
    assert (around.valid, term.valid) == (False, True)
    next(request, None)
    assert not term.valid


def test_requests_of_fastapi_wait_for_each_other(store: str) -> None:
    """It uses the thread that began the first one's block for the second one, which that does not concern."""

    async def request(timeout: float | None) -> None:
        lock = Lock("x", store=store, timeout=timeout)
        async with contextmanager_in_threadpool(contextlib.contextmanager(held)(lock)):
            if timeout is None:
                with pytest.raises(NotElected, match="x is held by"):
                    await asyncio.create_task(request(0))

    asyncio.run(request(None))
    assert state(store) is State.OPEN


def test_who_would_wait_for_itself_is_told_whatever_the_block_is_in(store: str) -> None:
    """A generator that this thread continues later, or a task that cannot go on while another one waits."""
    lock = Lock("x", store=store)
    with contextlib.contextmanager(held)(lock), pytest.raises(NotElected, match="this thread holds it already"):
        lock.acquire()

    async def ask(begun: asyncio.Event) -> None:
        await begun.wait()
        lock.acquire()

    async def main() -> None:
        begun = asyncio.Event()
        asks = asyncio.create_task(ask(begun))
        with lock:
            begun.set()
            with pytest.raises(NotElected, match="this thread holds it already"):
                await asks

    asyncio.run(main())


def test_a_generator_does_not_wait_for_itself_in_a_thread_of_a_pool(store: str) -> None:
    """That thread may go on to something else when the generator pauses, but it is in the block until then."""
    lock = Lock("x", store=store)

    def request() -> Iterator[None]:
        with lock:
            lock.acquire(0)
            yield

    with OneThread() as pool, pytest.raises(NotElected, match="this thread holds it already"):
        pool.run(next, request())


def test_the_main_thread_does_not_wait_for_a_task_that_it_has_left(store: str) -> None:
    """As a test does whose fixture is async. The task had a context of its own."""
    lock = Lock("x", store=store)

    async def fixture() -> AsyncIterator[None]:
        with lock:
            yield

    with asyncio.Runner() as runner:
        block = fixture()
        runner.run(anext(block))  # type: ignore[arg-type]  # it is a coroutine
        with pytest.raises(NotElected, match="this thread holds it already"):
            lock.acquire(0)
        runner.run(anext(block, None))
    assert state(store) is State.OPEN


def test_a_coroutine_that_waits_for_a_lock_is_told_what_to_write(store: str, caplog: pytest.LogCaptureFixture) -> None:
    """All other tasks of its event loop stand still meanwhile, and one of them may hold the lock."""
    remedy = r"in a coroutine write `async with politics.lead\(...\)`"
    said = f"coroutine: all tasks of this event loop stand still while one waits for the lock: {remedy}"

    async def request(lock: Lock) -> None:
        with lock:
            await asyncio.sleep(0)
            lock.acquire()

    held = Lock("coroutine", store=store).acquire()
    with ThreadPoolExecutor(1) as pool:
        told = pool.submit(until, lambda: re.search(said, caplog.text))
        told.add_done_callback(lambda _: held.resign())
        with pytest.raises(NotElected, match=f"would wait for itself: {remedy}"):
            asyncio.run(request(Lock("coroutine", store=store)))
    assert told.result()


def test_a_generator_that_the_garbage_collector_closes_frees_the_lock(store: str) -> None:
    """That may happen in the middle of a renewal, and in its thread. So it must not wait for the end of that."""
    request = held(Lock("x", store=store))

    def collect(_now: float) -> dict[str, object]:
        request.close()
        return {}

    next(request).proclaim(collect)
    until(lambda: state(store) is State.OPEN)


def test_a_generator_can_be_closed_where_there_are_no_more_threads(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """As on Python 3.12 when the interpreter ends. Then the lease runs out, unless somebody resigns."""

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    request = held(Lock("x", store=store))
    term = next(request)
    monkeypatch.setattr(threading.Thread, "start", refuse)
    request.close()  # type: ignore[attr-defined]
    term.resign()
    assert state(store) is State.OPEN


def test_an_exit_handler_can_take_a_lock_where_there_are_no_more_threads(
    store: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on Python 3.12 when the interpreter ends. Nothing renews the lease, so it is held for one ttl at most."""

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with Lock("x", store=store) as term:
        assert term.valid
    assert state(store) is State.OPEN


def test_a_generator_that_the_program_never_finishes_gives_back_its_lock(tmp_path: Path) -> None:
    """So that the next start of a program that holds a lock to its end need not wait."""
    store = f"sqlite:///{tmp_path}/leases.db"
    code = f"""
from election import Lock

def alone():
    with Lock("x", store={store!r}, ttl=0.5):
        try:
            yield
        finally:
            print("tidied up")

block = alone()
next(block)
"""
    done = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True, timeout=DEADLINE)
    assert (done.stdout, done.stderr, state(store)) == ("tidied up\n", "", State.OPEN)


def test_a_block_that_calls_begin_and_end_in_two_threads(store: str, threads: tuple[OneThread, OneThread]) -> None:
    """If it is the only one, that is it. If not, nobody's lock is freed, and the error says what to write."""
    (one, another), lock, semaphore = threads, Lock("x", store=store), Semaphore("y", 2, store=store)
    stack = contextlib.ExitStack()
    one.run(stack.enter_context, lock)
    another.run(stack.close)
    assert state(store) is State.OPEN
    terms = [one.run(stack.enter_context, semaphore), another.run(semaphore.__enter__)]
    with pytest.raises(RuntimeError, match=r"still held: use what `acquire\(\)` returns"):
        stack.close()
    assert all(term.valid for term in terms)
    for term in terms:
        term.resign()


def test_a_stack_of_another_thread_ends_no_block_of_this_one(store: str, threads: tuple[OneThread, OneThread]) -> None:
    """Though both hold permits through one object."""
    semaphore, stack = Semaphore("x", 2, store=store), contextlib.ExitStack()
    with threads[0].run(stack.enter_context, semaphore), semaphore as ours:
        with pytest.raises(RuntimeError, match="still held"):
            stack.close()
        assert ours.valid
    assert not ours.valid


def test_one_call_of_a_function_runs_at_a_time(store: str) -> None:
    """Whichever thread calls it; it keeps its name, and returns what it returns."""
    running, most = [0], [0]

    @exclusive("nightly", store=store)
    def double(number: int) -> int:
        """Count who is here."""
        running[0] += 1
        most[0] = max(most[0], running[0])
        time.sleep(0)
        running[0] -= 1
        return 2 * number

    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(double, range(20))) == [2 * number for number in range(20)]
    assert (most, double.__name__, double.__doc__) == ([1], "double", "Count who is here.")


def test_a_function_that_works_after_its_call_is_refused(store: str) -> None:
    """The lock would be free again before it begins."""

    async def fetch() -> None: ...

    def count() -> Iterator[int]:
        yield 1

    for function in (fetch, count):
        with pytest.raises(BadPolicy, match="is async or a generator"):
            exclusive("x", store=store)(function)


def test_a_semaphore_has_as_many_leases_as_permits(store: str) -> None:
    """With the names that the command line uses; a thread may hold several."""
    semaphore = Semaphore("x", 2, store=store)
    with semaphore as one, semaphore as two:
        assert {one.name, two.name} == {"x/0", "x/1"}
        with pytest.raises(NotElected):
            semaphore.acquire(timeout=0)
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(semaphore.acquire)
            one.resign()
            assert waiting.result(DEADLINE).name == one.name


def test_readers_read_together_and_a_writer_writes_alone(store: str) -> None:
    """A `Lock` of that name is the writer's; fences say who was later."""
    catalogue = ReadWriteLock("x", store=store)
    with catalogue.read as first:
        with ThreadPoolExecutor(1) as pool, pool.submit(catalogue.read.acquire).result(DEADLINE) as second:
            assert first.valid
            assert second.valid
            assert first.fence == second.fence
            with pytest.raises(NotElected, match="held by"):
                pool.submit(Lock("x", store=store).acquire, timeout=0).result(DEADLINE)
        with pytest.raises(NotElected, match="this thread holds it already"):
            catalogue.write.acquire()
    with catalogue.write.acquire() as writing:
        assert writing.fence > first.fence
        with pytest.raises(NotElected, match="held by"):
            ReadWriteLock("x", store=store).read.acquire(timeout=0)


def test_while_somebody_waits_to_write_nobody_else_begins_to_read(store: str) -> None:
    """Then the writer comes first, although there was always somebody who wanted to read."""
    reading, writer, reader = (ReadWriteLock("x", store=store) for _ in range(3))
    with ThreadPoolExecutor(2) as pool:
        with reading.read.acquire() as first:
            writes = pool.submit(writer.write.acquire)
            until(lambda: state(store, "x/next") is State.HELD, "a writer that waits")
            with pytest.raises(NotElected, match=r"x is held by readers, and \S+:\d+ \(fence \d+\) waits to write"):
                reader.read.acquire(timeout=0)
            reads = pool.submit(reader.read.acquire)
        with writes.result(DEADLINE) as writing:
            assert not reads.done()
        assert first.fence < writing.fence < reads.result(DEADLINE).fence


def test_a_forked_child_holds_nothing(store: str) -> None:
    """Neither what its parent holds alone, nor what it shares."""
    for lock in (Lock("x", store=store), ReadWriteLock("x", store=store).read):
        with lock as term:
            assert in_fork(lambda term=term: not term.valid and bool(term.resign()))  # type: ignore[misc]
            assert term.valid


def test_what_is_won_when_ctrl_c_comes_is_given_back(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody would know of it, and it would be renewed as long as the process lives."""

    def interrupt(self: object, *_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("election.locks.waiting.renew_in_background", interrupt)
        with pytest.raises(KeyboardInterrupt):
            Lock("x", store=store).acquire()
    assert state(store) is State.OPEN


@pytest.mark.parametrize("moment", ["add", "resign"])
def test_ctrl_c_while_a_writer_gets_or_ends_its_turn_leaves_nothing_held(
    store: str, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    """Otherwise it would keep out all readers, or everybody, as long as the process lives."""
    catalogue = ReadWriteLock("x", store=store)
    place = {"add": LeaseRenewer, "resign": LeaseTerm}[moment]
    original, interrupted = getattr(place, moment), list[str]()

    def interrupt(self: object, *terms: LeaseTerm) -> None:
        original(self, *terms)
        name = getattr(self, "name", "") or terms[0].name
        if name == "x/next" and not interrupted:
            interrupted.append(name)
            raise KeyboardInterrupt

    reading = catalogue.read.acquire()
    waiting = Steps(reading.resign, lambda: None)
    monkeypatch.setattr(place, moment, interrupt)
    with pytest.raises(KeyboardInterrupt):
        catalogue.write.wait_for(None, waiting=waiting)
    reading.resign()
    assert (state(store), state(store, "x/next")) == (State.OPEN, State.OPEN)


def test_ctrl_c_while_the_store_answers_leaves_the_lock_free() -> None:
    """The lease has been taken by then. Otherwise the next start of the program would wait until it is over."""
    store = FaultyStore(SystemClock())
    link = store.link()

    def interrupt(method: str) -> None:
        record = look(store.link(), "x")
        if method == "swap" and record and record.state is State.HELD:
            link.after = lambda _method: None
            raise KeyboardInterrupt

    link.after = interrupt
    with pytest.raises(KeyboardInterrupt):
        Lock("x", store=link).acquire()
    record = look(store.link(), "x")
    assert record
    assert record.state is State.OPEN


def test_a_writer_that_lost_its_turn_takes_it_again(store: str) -> None:
    """As after a time without the store: readers who come and go would keep it out otherwise."""
    register = open_register(store)
    with ThreadPoolExecutor(1) as pool:
        with ReadWriteLock("x", store=store).read:
            writes = pool.submit(ReadWriteLock("x", store=store).write.acquire)
            until(lambda: state(store, "x/next") is State.HELD, "a writer that waits")
            lost = look(register, "x/next")
            assert lost is not None

            def take_away() -> int | None:
                cell = register.read("x/next")
                assert cell is not None
                somebody = cell.data.replace(b'"holder":"', b'"holder":"not ').replace(b'"held"', b'"open"')
                return register.swap("x/next", somebody, cell.version)

            until(take_away, "a moment in which it does not renew")
            until(lambda: lost.fence < getattr(look(register, "x/next"), "fence", 0), "its next turn")
        writes.result(DEADLINE).resign()


class Steps(WaitStrategy):
    """Pauses at once, and does something in each pause."""

    def __init__(self, *steps: Callable[[], object]) -> None:
        super().__init__()
        self.steps, self.pauses, self.woken = list(steps), list[float](), 0

    def wake(self) -> None:
        self.woken += 1

    def pause(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.steps.pop(0)()


def test_hints_take_the_place_of_polls(store: str) -> None:
    """The first pause is a poll, since there may have been news before; then one of ten polls is left, and hints."""
    with Lock("x", store=store).acquire() as term:
        waiting = Steps(lambda: None, lambda: None, term.resign)
        Lock("x", store=store).wait_for(None, waiting=waiting).resign()
    poll = LeasePolicy().poll
    assert waiting.pauses == [poll, 10 * poll, 10 * poll]
    assert waiting.woken > 0


def test_a_silent_store_is_waited_for_and_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    """The pauses grow, and the lock is there when the store answers."""
    link = FaultyStore(SystemClock()).link()
    link.cut = True
    waiting = Steps(*[lambda: None] * 5, lambda: setattr(link, "cut", False))
    Lock("x", store=link).wait_for(None, waiting=waiting).resign()
    assert len(waiting.pauses) == 6
    assert waiting.pauses[0] < waiting.pauses[-1] <= LeasePolicy().longest_pause
    assert [record.getMessage() for record in caplog.records if "waiting for the store" in record.getMessage()] == [
        "x: waiting for the store: the link to the store is cut"
    ]


def test_a_permit_of_one_who_died_comes_back_though_others_are_free(store: str) -> None:
    """No single acquisition waits long enough to know that, so an object remembers what it has seen."""
    dead = Candidate(open_register(store), "x/0", LeasePolicy(ttl=0.1), renew_with=lambda _register, _term: None)
    dead.campaign()
    semaphore, found = Semaphore("x", 2, store=store, ttl=0.1), set[str]()

    def take() -> bool:
        term = semaphore.acquire()
        found.add(term.name)
        term.resign()
        return len(found) == 2

    until(take, "both permits")
