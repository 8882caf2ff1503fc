"""`Group`, canceled runs and selective retries, for workers and schedulers alike, on a fake clock."""

import asyncio
import pickle
import threading
from datetime import datetime

import pytest

from election import BadPolicy, Candidate, ElectionError
from politics import Group, Retry, Scheduler, TokenWorker
from politics.runtime.run.outcome import CANCELED
from tests.support.minutely_job import ALL_KINDS, GROUP, ON_SCHEDULE, YESTERDAY, failing
from tests.support.minutely_job import start as start


@pytest.fixture
def group(fake_store):
    return Group(GROUP, store=fake_store.link())


def endings(group):
    return [(run.outcome, run.error) for run in reversed(group.history())]


@ALL_KINDS
@pytest.mark.parametrize("reaction", ["returns", "raises", "fails"])
def test_cancel_stops_one_run_for_good(start, fake_clock, group, reaction):
    runs = []

    def job(term):
        runs.append(term)
        if term.lost.wait(20) and reaction != "returns":
            term.check() if reaction == "raises" else 1 / 0

    start(job, on_error=Retry(backoff=1) if reaction == "fails" else "retry", time_limit=40)
    fake_clock.advance(10)
    assert group.cancel()
    fake_clock.advance(5)
    assert not group.cancel()
    fake_clock.advance(80)
    assert [term.attempt for term in runs] == [1, 1]
    assert endings(group) == [("interrupted", CANCELED), ("done", None)]


@ALL_KINDS
def test_cancel_abandons_a_job_that_ignores_it(start, fake_clock, group):
    runs = []
    start(lambda term: (runs.append(term), fake_clock.wait(threading.Event(), 45)))
    fake_clock.advance(10)
    group.cancel()
    fake_clock.advance(15)
    assert endings(group) == [("interrupted", CANCELED)]
    fake_clock.advance(30)
    assert len(runs) == len(group.history()) == 1


@ALL_KINDS
def test_job_that_ignores_a_cancel_and_a_shutdown_is_not_reported_as_ended(start, fake_clock, group):
    processes = start(lambda _term: fake_clock.wait(threading.Event(), 45))
    fake_clock.advance(10)
    group.cancel()
    fake_clock.advance(4)
    next(process for process in processes if process.is_leader).stop(grace=1)
    fake_clock.advance(5)
    with pytest.raises(TimeoutError, match="without the lease"):
        group.cancel(wait=0)


def test_old_cancel_does_not_stop_a_run_after_a_lock_has_erased_the_iteration(fake_clock, fake_store, group):
    completed = []

    def job(term):
        if not term.lost.wait(20):
            completed.append(term.iteration)

    worker = TokenWorker(group=GROUP, iteration_length=60)
    worker.start(job)
    fake_clock.advance(70)
    assert group.cancel()
    fake_clock.advance(5)
    worker.stop()
    Candidate(fake_store.link(), GROUP).attempt().resign()
    TokenWorker(group=GROUP, iteration_length=60).start(job)
    fake_clock.advance(100)
    assert completed == [1, 3, 4]


@ALL_KINDS
@pytest.mark.parametrize("failover", ["cut", "stop"])
def test_cancel_survives_a_failover(start, fake_clock, fake_store, group, failover):
    runs = []
    processes = start(lambda term: (runs.append(term), term.lost.wait(50), term.check()))
    fake_clock.advance(10)
    group.cancel()
    leader = next(process for process in processes if process.is_leader)
    fake_store.cut(leader) if failover == "cut" else leader.stop()
    fake_clock.advance(40)
    assert len(runs) == 1
    assert CANCELED in [error for _, error in endings(group)]


@ALL_KINDS
def test_cancel_drops_a_pending_retry(start, fake_clock, group):
    runs = []
    start(failing(runs), on_error=Retry(backoff=40))
    fake_clock.advance(10)
    assert group.cancel()
    fake_clock.advance(3)
    assert endings(group)[-1] == ("skipped", CANCELED)
    fake_clock.advance(100)
    assert [term.attempt for term in runs] == [1, 1, 2]


def test_retry_matches_subclasses_and_groups():
    retry = pickle.loads(pickle.dumps(Retry(on=(OSError, asyncio.QueueFull))))
    assert retry.matches(ExceptionGroup("tasks", [ValueError(), ConnectionError()]))
    assert not retry.matches(ExceptionGroup("tasks", [ValueError()]))


@pytest.mark.parametrize("options", [{"on": ()}, {"on": "OSError"}, {"on": [OSError()]}, {"max_backoff": -1}], ids=str)
def test_invalid_retry_is_rejected(options):
    with pytest.raises(BadPolicy, match=next(iter(options))):
        Retry(**options)


@ALL_KINDS
@pytest.mark.parametrize("fails", [True, False])
def test_trigger_reports_its_own_run_after_later_ones(start, fake_clock, group, fails):
    runs = []

    def job(term):
        runs.append(term)
        assert (len(runs) == 2) != fails

    start(job)
    fake_clock.advance(20)
    run = group.trigger()
    assert run.poll() is None
    fake_clock.advance(150)
    assert len(runs) > 3
    assert run.wait(10).outcome == ("failed" if fails else "done")


@ON_SCHEDULE
def test_backfill_reports_its_own_run(start, fake_clock, group):
    start(lambda term: term.tick == YESTERDAY and (term.lost.wait(50), 1 / 0))
    fake_clock.advance(20)
    run = group.trigger(YESTERDAY)
    with pytest.raises(TimeoutError):
        run.wait(0)
    fake_clock.advance(60)
    result = run.wait(10)
    assert not result
    assert "ZeroDivisionError" in result.error


@ON_SCHEDULE
def test_pause_and_resume_say_whether_they_changed_anything(start, fake_clock, fake_store, group, kind):
    start(lambda _term: None)
    fake_clock.advance(20)
    whole = Group("shop", store=fake_store.link()) if kind == "scheduler" else group
    assert [whole.pause(), group.pause(), whole.resume(), group.resume()] == [True, False, True, False]


def test_jobs_inherit_or_override_the_schedulers_defaults():
    jobs = Scheduler("shop", timezone="Asia/Tokyo", on_error=Retry(), time_limit=5)
    jobs.cron("0 9 * * *", name="inherits")(print)
    jobs.cron("0 9 * * *", name="overrides", timezone="UTC", on_error="done", time_limit=None)(print)
    jobs.every(86400, name="interval")(print)
    found = [(job.rules.following(0) // 3_600_000, job.retry, job.limit) for job in jobs.jobs.values()]
    assert found == [(24, Retry(), 5), (9, False, None), (24, Retry(), 5)]


@pytest.mark.parametrize("options", [{"timezone": "Mars"}, {"on_error": "again"}, {"time_limit": -1}], ids=str)
def test_invalid_scheduler_default_is_rejected(options):
    with pytest.raises(BadPolicy):
        Scheduler("shop", **options)


def test_group_rejects_bad_input(group):
    with pytest.raises(ElectionError, match="no record"):
        group.cancel()
    with pytest.raises(BadPolicy, match="time zone"):
        group.trigger(datetime(2020, 1, 1))
