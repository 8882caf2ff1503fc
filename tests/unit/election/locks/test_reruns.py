"""A job's rerun waits for a lock that the interrupted attempt has left, and for no other."""

import asyncio
import contextvars
import inspect
from dataclasses import replace

import pytest

from election import Candidate, LeasePolicy, Lock, ReadWriteLock, Semaphore, exclusive
from election.locks.rules import ANY_PID, is_left_by
from election.record import Record, State
from election.rules import View
from politics import TokenWorker
from tests.support.minutely_job import ALL_KINDS, ON_SCHEDULE
from tests.support.minutely_job import start as start

LEASE = Record(1, "job", 1, 3000, State.HELD, at_ms=100_000, host="web1", pid=7)
LOCK = replace(LEASE, holder="lock", ttl_ms=10_000)


@pytest.mark.parametrize(
    ("lease", "lock", "expected"),
    [
        ({}, {}, True),
        ({}, {"host": "web2"}, False),
        ({}, {"pid": 8}, False),
        ({}, {"at_ms": 103_000}, True),
        ({}, {"at_ms": 103_001}, False),
        ({}, {"ttl_ms": 600_000}, True),
        ({"pid": ANY_PID}, {"pid": 8}, True),
        ({"pid": ANY_PID}, {"host": "web2"}, False),
    ],
)
def test_holder_is_matched_by_process_and_time(lease, lock, expected):
    view = View(replace(LOCK, **lock))
    assert is_left_by(replace(LEASE, **lease), view, view) is expected


def test_holder_that_has_renewed_is_alive():
    assert not is_left_by(LEASE, View(LOCK), View(replace(LOCK, seq=2)))


@pytest.fixture
def rerun(start, fake_clock, fake_store):
    """Return a function that cuts a job's leader off during a run, and has the standby call `job` in the rerun.

    The function's `leave` takes a lock while that leader's lease is running out.
    All workers of a test have the same host and pid.
    """

    def run(job, leave):
        def perform(term):
            if term.takeover:
                job()
            else:
                term.lost.wait()
                term.check()

        async def perform_async(term):
            if term.takeover:
                await job()
            else:
                await asyncio.Event().wait()

        workers = start(perform_async if inspect.iscoroutinefunction(job) else perform)
        fake_clock.advance(10)
        fake_store.cut(next(worker for worker in workers if worker.is_leader))
        fake_clock.advance(4)  # so that the lock outlasts the job's lease
        leave()
        fake_clock.advance(30)

    return run


@pytest.fixture
def dead_holder(fake_store):
    """Return a function that takes a lease, and never renews it."""

    def take(name="x", ttl=10):
        Candidate(fake_store.link(), name, LeasePolicy(ttl=ttl), renew_with=lambda *_: None).campaign()

    return take


@ALL_KINDS
def test_rerun_gets_the_lock_of_its_dead_predecessor(rerun, dead_holder):
    results = []

    def job():
        with Lock("x").try_acquire() as term:
            results.append(term.valid)

    rerun(job, dead_holder)
    assert results == [True]


@ON_SCHEDULE
@pytest.mark.parametrize(
    ("lease", "make"),
    [
        ("x", lambda: exclusive("x", timeout=0)),
        ("x/0", lambda: Semaphore("x", 1, timeout=0)),
        ("x", lambda: ReadWriteLock("x", timeout=0).read),
        ("x", lambda: ReadWriteLock("x", timeout=0).write),
    ],
    ids=["exclusive", "semaphore", "reader", "writer"],
)
@pytest.mark.parametrize("is_async", [False, True])
def test_every_kind_of_lock_waits(rerun, dead_holder, lease, make, is_async):
    runs = []

    def job():
        runs.append("rerun")

    async def async_job():
        runs.append("rerun")

    rerun(make()(async_job if is_async else job), lambda: dead_holder(lease))
    assert runs == ["rerun"]


@ON_SCHEDULE
def test_rerun_gives_up_when_the_holder_renews(rerun):
    results = []
    held = []
    rerun(lambda: results.append(Lock("x").try_acquire()), lambda: held.append(Lock("x").acquire()))
    assert (results, held[0].valid) == ([None], True)
    held[0].resign()


@ON_SCHEDULE
def test_rerun_waits_for_a_long_ttl_even_outside_the_jobs_context(rerun, dead_holder):
    """A thread pool's thread has such an empty context."""
    results = []

    def take():
        with Lock("x", ttl=15).try_acquire() as term:
            results.append(term.valid)

    rerun(lambda: contextvars.Context().run(take), lambda: dead_holder(ttl=15))
    assert results == [True]


@ON_SCHEDULE
def test_strict_lock_does_not_wait(rerun, dead_holder):
    results = []
    rerun(lambda: results.append(Lock("x", strict_timeout=True).try_acquire()), dead_holder)
    assert results == [None]


def test_retry_on_the_same_worker_does_not_wait_for_its_neighbours(fake_clock, dead_holder):
    results = []

    def job(term):
        if term.attempt == 1:
            dead_holder()
            raise ValueError("on purpose")
        results.append(Lock("x").try_acquire())

    worker = TokenWorker(group="bill", iteration_length=600, on_error="retry")
    worker.start(job)
    fake_clock.advance(40)
    assert results == [None]
