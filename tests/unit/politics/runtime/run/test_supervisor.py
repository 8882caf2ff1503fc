"""`JobSupervisor` on a fake clock: how calls end, when a job is abandoned, and when its lease is released."""

import asyncio
import subprocess
import sys
import threading
from unittest.mock import Mock, create_autospec

import pytest

from election import Candidate, LeadershipLost, LeasePolicy
from politics.runtime.processes.child_processes import JobChildren
from politics.runtime.run import user_code
from politics.runtime.run.outcome import Ending
from politics.runtime.run.supervisor import KILL_SECONDS, JobSupervisor
from politics.runtime.stopping.sequence import StopReason
from politics.runtime.stopping.time_limits import JobProcess, Limits
from politics.testing.turns import TurnThread
from tests.support.observed_worker import ObservedWorker, fail, wait_until_stopped
from tests.support.waiting import DEADLINE

GRACE_SECONDS = 5


class Host:
    """Plays the run that owns a supervisor and one lease, and notes the steps that the supervisor asks of it."""

    def __init__(self, clock, store, **options):
        self.clock = clock
        self.lease = Candidate(store.link(), "job", LeasePolicy(1000), clock=clock).attempt()
        self.steps = []
        self.outcomes = []
        self.supervisor = JobSupervisor(
            "job",
            GRACE_SECONDS,
            clock,
            stopping=threading.Event(),
            start_thread=self.start_thread,
            resign=lambda lease: self.resign(lease),
            after_abandon=lambda _lease, reason: self.steps.append(reason),
            **options,
        )

    def start_thread(self, target):
        thread = TurnThread(self.clock, target=target, daemon=True)
        thread.start()
        return thread

    def resign(self, _lease):
        self.steps.append("released")

    def record(self, outcome):
        self.steps.append(outcome.ending)
        self.outcomes.append(outcome)

    def call(self, job, **limits):
        """Call a job on a new thread while the lease is held, and record how it ends."""
        limits = Limits(**{"on_abandon": self.record} | limits)
        self.supervisor.hold(self.lease)
        self.start_thread(lambda: self.record(self.supervisor.call(lambda: job(self.lease), self.lease, "run", limits)))
        self.clock.advance(0)

    def hang(self, _lease=None):
        self.clock.advance(100)


@pytest.fixture
def host(fake_clock, fake_store):
    return Host(fake_clock, fake_store)


# How a call ends.


def test_result_and_duration(host, fake_clock):
    host.call(lambda _lease: fake_clock.advance(3) or "result", time_limit=4)
    assert host.supervisor.running
    assert not host.supervisor.stuck_threads
    fake_clock.advance(20)
    (outcome,) = host.outcomes
    assert (outcome.ending, outcome.result, outcome.seconds) == (Ending.DONE, "result", pytest.approx(3))
    assert not host.supervisor.running
    assert not host.lease.lost.is_set()


REACTIONS = {
    "returns": lambda _lease: None,
    "checks": lambda lease: lease.check(),
    "fails": fail,
    "exits with 0": lambda _lease: sys.exit(0),
}
ENDINGS = {  # in the order of REACTIONS
    "nothing": [Ending.DONE, Ending.DONE, Ending.FAILED, Ending.DONE],
    "shutdown": [Ending.DONE, Ending.INTERRUPTED, Ending.INTERRUPTED, Ending.INTERRUPTED],
    "time limit": [Ending.DONE, Ending.FAILED, Ending.FAILED, Ending.FAILED],
    "cancel": [Ending.CANCELED] * 4,
}


@pytest.mark.parametrize(
    ("stopped_by", "reaction", "ending"),
    [(cause, *each) for cause, endings in ENDINGS.items() for each in zip(REACTIONS, endings, strict=True)],
)
def test_ending_depends_on_what_stopped_the_job(host, fake_clock, stopped_by, reaction, ending):
    def job(lease):
        fake_clock.advance(3)
        REACTIONS[reaction](lease)

    host.call(job, time_limit=2 if stopped_by == "time limit" else None, is_canceled=lambda: stopped_by == "cancel")
    if stopped_by == "shutdown":
        host.supervisor.interrupt("SIGTERM")
    fake_clock.advance(20)
    assert host.steps == [ending]
    assert host.outcomes[0].seconds == pytest.approx(3)


def raising(error):
    def job(_lease):
        raise error

    return job


CHILD_KILLED = subprocess.CalledProcessError(-15, "pg_dump")


@pytest.mark.parametrize(
    ("error", "signal_after", "ending"),
    [
        (CHILD_KILLED, 0.9, Ending.INTERRUPTED),
        (CHILD_KILLED, 1.1, Ending.FAILED),
        (ValueError(), 0.01, Ending.INTERRUPTED),
        (ValueError(), 0.1, Ending.FAILED),
        (LeadershipLost("a lock"), 0.01, Ending.OTHER_LEASE_LOST),
        (SystemExit(0), 0.01, Ending.DONE),
    ],
)
def test_signal_may_reach_a_child_before_the_worker(host, fake_clock, error, signal_after, ending):
    host.call(raising(error))
    fake_clock.advance(signal_after)
    host.supervisor.interrupt("SIGTERM")
    fake_clock.advance(2)
    assert host.steps == [ending]


@pytest.mark.parametrize(
    ("job", "ending"),
    [
        (fail, Ending.FAILED),
        (raising(CHILD_KILLED), Ending.INTERRUPTED),
        (lambda _lease: subprocess.run(["false"], check=True), Ending.INTERRUPTED),
    ],
)
def test_job_that_may_finish_during_a_shutdown_is_interrupted_only_through_its_children(host, job, ending):
    host.supervisor.start_no_more_jobs("SIGTERM")
    host.call(job)
    assert host.steps == [ending]


def test_time_limit_of_an_async_job_shows_where_it_was(fake_clock, caplog):
    async def fetch():
        await asyncio.Event().wait()

    ObservedWorker(time_limit=1).start(fetch)
    fake_clock.advance(2)
    assert "in fetch" in caplog.text
    assert "LeadershipLost" not in caplog.text


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the children of a thread")
@pytest.mark.parametrize(
    ("stop", "reaction", "is_ended"),
    [
        (None, "returns", False),
        (None, "fails", False),
        ("interrupt", "returns", True),
        ("expiry", "returns", True),
        ("start_no_more_jobs", "returns", False),
        ("start_no_more_jobs", "fails", True),
    ],
)
def test_leftover_command_is_ended_only_if_the_job_was_stopped(host, fake_clock, stop, reaction, is_ended):
    commands = []

    def job(lease):
        commands.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        fake_clock.advance(1)
        REACTIONS[reaction](lease)

    host.call(job)
    host.start_thread(lambda: host.supervisor.call_hook(host.hang, host.lease))
    fake_clock.advance(0)
    assert host.supervisor.child_pids() == {commands[0].pid}
    if stop == "expiry":  # before anything has set `lost`
        host.lease.remaining = lambda: 0.0
    elif stop:
        getattr(host.supervisor, stop)("SIGTERM")
    fake_clock.advance(10)
    echo, _ = commands[0].communicate(b"alive", timeout=DEADLINE)
    assert echo == (b"" if is_ended else b"alive")


def test_job_that_has_returned_is_not_abandoned_while_its_commands_are_ended(host, fake_clock, monkeypatch):
    monkeypatch.setattr(JobChildren, "end_commands", lambda *_: fake_clock.advance(20))
    host.call(lambda lease: lease.lost.wait(), time_limit=1)
    fake_clock.advance(30)
    assert host.steps == [Ending.DONE]


def test_finished_job_no_longer_follows_its_term(host, monkeypatch):
    find = Mock(return_value=set())
    monkeypatch.setattr(JobChildren, "find", find)
    host.call(lambda _lease: None)
    find.reset_mock()
    host.supervisor.interrupt("SIGTERM")
    find.assert_not_called()


def test_time_limit_keeps_the_error_that_the_job_raised_last(host, fake_clock):
    def job(lease):
        try:
            wait_until_stopped(lease)
        finally:
            fail(lease)

    host.call(job, time_limit=1)
    fake_clock.advance(2)
    assert isinstance(host.outcomes[0].error.__cause__, ValueError)


# Hooks.


def test_database_connections_are_cleaned_up_around_a_hook(host, monkeypatch):
    monkeypatch.setattr(user_code.django, "close_stale_connections", lambda **_: host.steps.append("clean-up"))
    host.supervisor.call_hook(host.steps.append, host.lease, "hook")
    assert host.steps == ["clean-up", "hook", "clean-up"]


def test_error_of_a_hook_is_logged_and_described_unless_it_is_fatal(host, caplog):
    assert host.supervisor.call_hook(host.steps.append, host.lease, "argument") == ""
    assert host.steps == ["argument"]
    assert host.supervisor.call_hook(fail, host.lease, None) == "fail raised ValueError"
    assert "on purpose" in caplog.text
    for fatal in (SystemExit, KeyboardInterrupt):
        with pytest.raises(fatal):
            host.supervisor.call_hook(raising(fatal), host.lease, None)


def test_slow_hook_after_the_release_is_logged_but_not_abandoned(host, fake_clock, caplog):
    host.start_thread(lambda: host.supervisor.call_hook(host.hang, host.lease, limits=Limits(time_limit=1)))
    fake_clock.advance(70)
    assert "hang has been running for 60 s" in caplog.text
    assert not host.supervisor.abandon_all()
    assert host.steps == []


# Abandoning a job.


@pytest.mark.parametrize(
    ("limits", "reason", "ending"),
    [
        ({"time_limit": 1}, StopReason.TIME_LIMIT, Ending.FAILED),
        ({"is_canceled": lambda: True}, StopReason.CANCEL, Ending.CANCELED),
        ({"must_yield": lambda: True}, StopReason.HANDOVER, Ending.FAILED),
    ],
)
def test_job_is_abandoned_after_its_grace_and_recorded_before_the_release(host, fake_clock, limits, reason, ending):
    host.call(host.hang, **limits)
    fake_clock.advance(GRACE_SECONDS - 0.5)
    assert (host.steps, host.lease.lost.is_set()) == ([], True)
    fake_clock.advance(2)
    assert host.steps == [ending, "released", reason]
    assert (host.outcomes[0].reason, host.outcomes[0].still_running) == (reason.value, True)
    assert "test_supervisor.py" in host.outcomes[0].where
    assert (host.supervisor.held, len(host.supervisor.stuck_threads)) == ((), 1)
    fake_clock.advance(100)
    assert host.steps[3:] == [Ending.ABANDONED]
    assert not host.supervisor.stuck_threads


def test_job_that_returns_during_its_abandonment_waits_for_the_release(host, fake_clock):
    """Its caller would otherwise use or release the lease while the outcome is still being written."""

    def record_slowly(outcome):
        fake_clock.advance(200)
        host.record(outcome)

    host.call(host.hang, time_limit=1, on_abandon=record_slowly)
    fake_clock.advance(300)
    assert host.steps == [Ending.FAILED, "released", StopReason.TIME_LIMIT, Ending.ABANDONED]


def test_job_may_have_its_own_grace_and_hold_something_other_than_a_lease(host, fake_clock):
    host.call(host.hang, time_limit=1, grace=0, release=lambda: host.steps.append("bucket"))
    host.supervisor.release(host.lease)
    host.steps.clear()
    fake_clock.advance(2)
    assert not host.supervisor.abandon_all()
    assert host.steps == [Ending.FAILED, "bucket", StopReason.TIME_LIMIT]


@pytest.mark.parametrize("limits", [{}, {"must_yield": lambda: True}], ids=["iteration", "shard"])
def test_shutdown_releases_the_lease_of_a_hung_job_and_records_no_end(host, fake_clock, caplog, limits):
    host.call(host.hang, **limits)
    host.supervisor.interrupt("SIGTERM")
    fake_clock.advance(20)
    assert host.supervisor.abandon_all()
    assert host.steps == ["released"]
    assert "did not stop" in caplog.text
    fake_clock.advance(100)
    assert host.steps == ["released", Ending.DONE]


def test_shutdown_records_a_canceled_job(host):
    host.call(host.hang, is_canceled=lambda: True)
    host.supervisor.interrupt("SIGTERM")
    assert host.supervisor.abandon_all()
    assert host.steps == [Ending.CANCELED, "released", StopReason.CANCEL]


def test_shutdown_releases_a_lease_without_a_job(host, caplog):
    host.supervisor.hold(host.lease)
    assert host.supervisor.abandon_all()
    assert host.steps == ["released"]
    assert "did not stop" in caplog.text


@pytest.mark.parametrize(("can_isolate", "is_job"), [(True, True), (True, False), (False, True)])
def test_isolation_is_suggested_only_where_it_would_help(fake_clock, fake_store, caplog, can_isolate, is_job):
    host = Host(fake_clock, fake_store, can_isolate=can_isolate)
    if is_job:
        host.call(host.hang)
    else:
        host.supervisor.hold(host.lease)
        host.start_thread(lambda: host.supervisor.call_hook(host.hang, host.lease))
    fake_clock.advance(1)
    assert not host.supervisor.kill_isolated()
    assert host.supervisor.abandon_all()
    assert ("isolate_runs" in caplog.text) == (can_isolate and is_job)


# A job that has its own process. The integration tests use real ones.


@pytest.fixture
def process():
    process = create_autospec(JobProcess, instance=True)
    process.job_seconds.return_value = 1.0
    return process


def test_time_limit_of_an_isolated_job_starts_after_its_imports(host, fake_clock, process):
    called_at = fake_clock.now() + 25
    process.job_seconds.side_effect = lambda: max(0.0, fake_clock.now() - called_at)
    host.call(lambda lease: lease.lost.wait(), time_limit=10, process=process)
    fake_clock.advance(34)
    assert not host.lease.lost.is_set()
    fake_clock.advance(2)
    assert host.lease.lost.is_set()


def test_isolated_job_is_killed_and_keeps_its_lease_until_it_is_dead(host, fake_clock, process):
    process.check_in_loops.return_value = False
    host.call(host.hang, time_limit=1, process=process)
    fake_clock.advance(GRACE_SECONDS)
    process.kill.assert_not_called()
    fake_clock.advance(2)
    process.kill.assert_called_once()
    host.supervisor.abandon_all()
    assert host.steps == []


@pytest.mark.parametrize(("dies_after", "waits"), [(2, 2), (50, KILL_SECONDS)])
def test_shutdown_kills_an_isolated_job_and_waits_for_its_release(host, fake_clock, process, dies_after, waits):
    host.call(lambda lease: (fake_clock.advance(dies_after), host.supervisor.release(lease)), process=process)
    before = fake_clock.now()
    assert host.supervisor.kill_isolated()
    process.kill.assert_called_once()
    assert fake_clock.now() - before == pytest.approx(waits, abs=0.5)


def test_children_of_an_isolated_job_count_during_a_shutdown(host, process):
    process.has_used_children.return_value = True
    host.supervisor.start_no_more_jobs("SIGTERM")
    host.call(fail, process=process)
    assert host.steps == [Ending.INTERRUPTED]


# Holding leases.


def test_lease_is_released_after_an_error_and_the_first_error_is_kept(host):
    for error in (KeyError, OSError):
        with pytest.raises(error), host.supervisor.holding(host.lease):
            raise error
    assert host.steps == ["released"] * 2
    assert isinstance(host.supervisor.failure, KeyError)


def test_lease_is_no_longer_held_even_if_the_release_raises(host):
    host.resign = fail
    with pytest.raises(ValueError, match="on purpose"), host.supervisor.holding(host.lease):
        held_in_block = host.supervisor.held
    assert held_in_block == (host.lease,)
    assert host.supervisor.held == ()


@pytest.mark.parametrize("block", ["holding", "finishing"])
def test_term_that_begins_during_a_shutdown_is_stopped_with_the_first_reason(host, block):
    host.supervisor.interrupt("first")
    host.supervisor.interrupt("second")
    with getattr(host.supervisor, block)(host.lease):
        assert (host.lease.lost.is_set(), host.lease.reason) == (True, "first")


def test_job_may_finish_during_a_shutdown_and_its_term_then_ends(host):
    with host.supervisor.holding(host.lease):
        with host.supervisor.finishing(host.lease):
            host.supervisor.start_no_more_jobs("SIGTERM")
            assert (host.supervisor.busy, host.lease.lost.is_set()) == (True, False)
        assert (host.supervisor.busy, host.lease.lost.is_set()) == (False, True)


def test_watchdog_starts_when_it_is_needed_and_ends_on_close(host):
    host.supervisor.join()
    assert host.supervisor.overseer_thread is None
    host.call(lambda _lease: None, time_limit=1)
    host.supervisor.close()
    host.supervisor.join()
    assert not host.supervisor.overseer_thread.is_alive()
