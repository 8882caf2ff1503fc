"""The fixtures in an async test and behind a test client, where nobody advances the fake clock."""

import asyncio
import contextlib
import contextvars
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

from election.clock import uptime
from politics import Lock, NotElected, ReadWriteLock, Scheduler, Semaphore, TokenWorker
from politics.testing import Rehearsal
from tests.support.waiting import DEADLINE

BRIEF = 0.05
HOUR = 3600

KINDS = {
    "lock": (Lock, Lock),
    "semaphore": (lambda name, **options: Semaphore(name, 1, **options),) * 2,
    "reader": (
        lambda name, **options: ReadWriteLock(name, **options).read,
        lambda name, **options: ReadWriteLock(name, **options).write,
    ),
    "writer": (
        lambda name, **options: ReadWriteLock(name, **options).write,
        lambda name, **options: ReadWriteLock(name, **options).read,
    ),
}
"""Each kind of lock, and the kind that keeps it out."""
each_kind = pytest.mark.parametrize(("kind", "rival"), KINDS.values(), ids=KINDS)


class Recorder(TokenWorker):
    def __init__(self, group, runs):
        super().__init__(group=group, grace=HOUR)
        self.runs = runs

    def perform(self):
        self.runs.append(self.group)


async def reserve(lock):
    try:
        async with lock:
            return "reserved"
    except NotElected:
        return "busy"


def client_of(lock):
    app = FastAPI()

    @app.get("/async")
    async def in_the_loop():
        return await reserve(lock)

    @app.get("/plain")
    def in_a_thread():
        try:
            with lock:
                return "reserved"
        except NotElected:
            return "busy"

    return TestClient(app)


def app_with(*workers):
    @contextlib.asynccontextmanager
    async def lifespan(_app):
        async with contextlib.AsyncExitStack() as stack:
            for worker in workers:
                await stack.enter_async_context(worker)
            yield

    return FastAPI(lifespan=lifespan)


@each_kind
def test_tasks_take_turns_while_the_clock_stands_still(kind, rival, fake_clock):
    inside = []

    async def hold(lock):
        async with lock:
            inside.append(lock)
            await asyncio.sleep(0)
            assert inside == [lock]
            inside.clear()

    async def main():
        await asyncio.gather(hold(kind("stock")), hold(rival("stock")))

    date = fake_clock.date
    asyncio.run(main())
    assert fake_clock.date == date


@each_kind
def test_task_times_out_without_taking_the_lease_of_a_live_holder(kind, rival, fake_store):
    """The timeout is longer than the lease, which nobody renews meanwhile."""
    with rival("stock", ttl=0.2) as term:
        assert asyncio.run(reserve(kind("stock", ttl=0.2, timeout=0.3))) == "busy"
        assert term.valid
    assert asyncio.run(reserve(kind("stock", ttl=0.2, timeout=0))) == "reserved"


@each_kind
@pytest.mark.parametrize("path", ["/async", "/plain"])
def test_endpoint_times_out_and_later_gets_the_lock(path, kind, rival, fake_store):
    with client_of(kind("stock", timeout=BRIEF)) as client:
        with rival("stock"):
            assert client.get(path).json() == "busy"
        assert client.get(path).json() == "reserved"


@pytest.mark.parametrize("path", ["/async", "/plain"])
def test_client_that_is_older_than_the_test_uses_the_fake_store(path):
    with client_of(Lock("stock", store="memory://", timeout=0)) as client:
        assert client.get(path).json() == "reserved"  # this starts its threads
        with Rehearsal(), Lock("stock"):
            assert client.get(path).json() == "busy"


def test_request_does_not_end_the_term_of_a_real_worker():
    worker = TokenWorker(group="real", store="memory://real", lease_ttl=HOUR, announce=False)
    terms = queue.SimpleQueue()
    with ThreadPoolExecutor(1) as pool:
        worker.start(lambda term: terms.put(term) or term.lost.wait())
        try:
            term = pool.submit(terms.get, timeout=DEADLINE).result()
            with Rehearsal() as test:
                test.clock.advance(uptime() + 2 * HOUR)
                assert pool.submit(contextvars.copy_context().run, lambda: term.valid).result()
        finally:
            worker.stop()


def test_older_thread_uses_the_fake_store_only_for_the_tests_calls(monkeypatch):
    monkeypatch.setattr("politics.testing.rehearsal.started_life_cycles", list)  # whatever earlier tests have left
    lock = Lock("stock", store="memory://")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        with Rehearsal(), lock:
            context = contextvars.copy_context()
            assert pool.submit(context.run, lock.locked).result()
            assert not pool.submit(lock.locked).result()


@pytest.mark.parametrize(("released_after", "outcome"), [(HOUR - 100, "reserved"), (HOUR + 100, "busy")])
def test_waiting_task_follows_a_clock_that_the_test_advances(released_after, outcome, fake_clock):
    async def main():
        with Lock("stock", ttl=600):
            task = asyncio.create_task(reserve(Lock("stock", ttl=600, timeout=HOUR)))
            await asyncio.sleep(0)
            fake_clock.advance(released_after)
        fake_clock.advance(HOUR)  # longer than the lease, so the task's lock must be renewed
        return await task

    assert asyncio.run(main()) == outcome


def test_canceled_task_stops_waiting(fake_store):
    async def main():
        async with asyncio.timeout(BRIEF):
            await reserve(Lock("stock"))

    with Lock("stock"), pytest.raises(TimeoutError):
        asyncio.run(main())
    assert not Lock("stock").locked()


def test_plain_job_takes_a_lock_in_a_loop_of_its_own(fake_clock):
    outcomes = []
    worker = TokenWorker(group="orders", iteration_length=HOUR)
    worker.start(lambda: outcomes.append(asyncio.run(reserve(Lock("stock")))))
    fake_clock.advance(30)
    assert outcomes == ["reserved"]


def test_test_client_stops_idle_workers_without_running_a_job(fake_clock):
    runs = []
    jobs = Scheduler("shop", grace=HOUR)
    jobs.every(1, name="bill")(lambda: runs.append("bill"))
    first, last = Recorder("first", runs), Recorder("last", runs)
    date = fake_clock.date
    for _ in range(2):  # a worker that has not stopped could not start again
        with TestClient(app_with(first, jobs, last)):
            assert jobs.running
        assert [first.running, jobs.running, last.running] == [False] * 3
    assert runs == []
    assert fake_clock.date == date


def test_async_test_stops_idle_workers_without_running_a_job(fake_store):
    runs = []

    async def main():
        async with Recorder("first", runs), Recorder("last", runs):
            pass

    asyncio.run(main())
    assert runs == []


def test_test_client_stops_a_running_job(fake_clock):
    events = []

    class Mailer(TokenWorker):
        group = "mailer"

        async def perform(self):
            try:
                await asyncio.sleep(HOUR)
            finally:
                events.append("canceled")

    mailer = Mailer(grace=HOUR)
    with TestClient(app_with(mailer)):
        fake_clock.advance(30)
    assert events == ["canceled"]
    assert not mailer.running


def test_job_that_needs_time_keeps_its_grace_when_another_thread_stops_it(fake_clock):
    events = []

    def slow(term):
        term.lost.wait()
        fake_clock.advance(60)
        events.append(("finished", term.valid))

    worker = TokenWorker(group="report", grace=HOUR)
    worker.start(slow)
    fake_clock.advance(30)
    stopping = threading.Thread(target=worker.stop, daemon=True)
    stopping.start()
    stopping.join()
    assert events == []
    fake_clock.advance(90)
    assert events == [("finished", True)]
    assert not worker.running
