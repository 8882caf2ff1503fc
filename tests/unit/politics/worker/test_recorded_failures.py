"""What each kind of worker writes to its lease record when its job does not get done."""

import pytest

from election.cell import read_record
from election.record import Record, State
from election.testing import FakeClock
from politics import Scheduler, TokenWorker
from politics.worker.slots import MANY_INTERRUPTIONS, Failures, read_failures
from politics.worker.streak import FailureStreak


@pytest.fixture
def recorded(fake_store):
    return lambda name: read_failures(read_record(fake_store.link(), name)[0].note)


@pytest.fixture(params=["interval", "schedule", "scheduler"])
def start(request, politics_rehearsal):
    """Start a worker that runs `job` every 20 seconds under the lease `shop/job`."""

    def start(job, **options):
        if request.param == "scheduler":
            worker = Scheduler("shop", lease_ttl=2)
            worker.every(20, name="job", **options)(job)
            worker.start()
            return worker
        when = {"iteration_length": 20} if request.param == "interval" else {"schedule": "*/20 * * * * *"}
        worker = TokenWorker(group="shop/job", lease_ttl=2, **when, **options)
        worker.start(job)
        return worker

    return start


def wait_until_stopped(term):
    term.lost.wait()
    term.check()


@pytest.mark.parametrize("on_failover", ["rerun", "skip"])
def test_job_that_outlasts_its_processes(start, fake_clock, recorded, caplog, on_failover):
    reported = []
    for _ in range(MANY_INTERRUPTIONS + 1):
        worker = start(wait_until_stopped, on_failover=on_failover)
        fake_clock.advance(25)
        reported.append(recorded("shop/job").keeps_being_interrupted)
        worker.stop()
    assert reported == [False] * MANY_INTERRUPTIONS + [True]
    assert "finish_on_stop" in caplog.text

    start(lambda term: None, on_failover=on_failover)
    fake_clock.advance(25)
    assert recorded("shop/job") == Failures()


def test_retries_are_not_repeated_interruptions(start, fake_clock, recorded):
    start(lambda term: 1 / 0, on_error="retry")
    fake_clock.advance(60)
    assert recorded("shop/job").count > MANY_INTERRUPTIONS
    assert not recorded("shop/job").keeps_being_interrupted


def test_runs_dropped_after_a_store_restart(start, fake_clock, fake_store, recorded, caplog):
    runs = []
    worker = start(lambda term: runs.append(term), on_failover="skip")
    fake_clock.advance(25)
    fake_store.cut(worker)
    fake_clock.advance(20)
    fake_store.restart()
    fake_store.heal()
    runs.clear()
    fake_clock.advance(10)
    assert not runs
    assert recorded("shop/job") == Failures(dropped=1)
    assert "lost its record" in caplog.text

    fake_clock.advance(90)
    assert runs
    assert recorded("shop/job") == Failures()


def failures_of(streak, clock):
    return read_failures(streak.around({})(clock.now()))


def test_short_outage_counts_once_however_many_hosts_try():
    clock = FakeClock()
    hosts = [FailureStreak(clock) for _ in range(3)]
    note = {"continuous": True}
    for leader in hosts * 2:
        for host in hosts:
            host.inherit(Record(1, "other", 1, 1000, State.OPEN, note=note))
        leader.start()
        leader.fail("OSError")
        note = leader.around({"continuous": True})(clock.now())
        clock.advance(0.4)
    assert read_failures(note) == Failures(1, "OSError")


def test_streak_ends_only_while_the_job_runs():
    clock = FakeClock()
    streak = FailureStreak(clock)
    for _ in range(3):
        streak.start()
        streak.fail("OSError")
        clock.advance(100)
    streak.inherit(None)  # the store has lost the record
    streak.start()
    clock.advance(59)
    assert failures_of(streak, clock).count == 3
    clock.advance(1)
    assert failures_of(streak, clock) == Failures()
