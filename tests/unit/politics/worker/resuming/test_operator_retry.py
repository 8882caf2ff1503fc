"""`Group.retry` does the rest of the last run. It skips no item, repeats none, and otherwise refuses."""

import logging
import threading
from datetime import timedelta

import pytest

from election import ElectionError
from politics import Group, Retry, Scheduler, TokenWorker, resumable
from politics.health.verdict import Reason, Severity, worst_level
from politics.ops.status.group_status import read_rows
from politics.ops.status.health_check import check_problems
from politics.ops.status.summaries import detail_lines
from politics.worker.resuming.attempt import ItemAttempt
from tests.support.resumable_jobs import ITEMS, NAME, reasons, status

job = Group(NAME)  # it finds the store at each call


@pytest.fixture
def advice(fake_store):
    """Return what `status` and its check print about the job."""

    def advice():
        rows = read_rows(fake_store.link(), NAME)
        return "\n".join([*detail_lines(rows[0], wide=False), check_problems(rows)[1]])

    return advice


@pytest.fixture
def failed(start, ledger, fake_clock):
    """The worker of a run that has given up at item 4."""
    ledger.raises = [4]
    worker = start(ledger.job, on_error="done")
    fake_clock.advance(30)
    assert ledger.done == ITEMS[:4]
    return worker


def outcome_of(run, clock, seconds=60):
    clock.advance(seconds)
    run.poll()
    clock.advance(3)  # the history may lag
    return run.poll().outcome


def test_retry_finishes_the_run_and_repairs_the_job(failed, ledger, fake_clock, advice, caplog):
    caplog.set_level(logging.INFO)
    assert advice().count(f"politics retry {NAME}") == 2
    assert "trigger" not in advice()
    assert outcome_of(job.retry(), fake_clock) == "done"
    assert ledger.done == ITEMS
    retry, failure = job.history()
    assert (retry.tick, retry._is_retry, failure._is_retry) == (failure.tick, True, False)
    assert reasons() == []
    assert "retry of" in caplog.text
    assert "backfill" not in caplog.text + advice()
    with pytest.raises(ElectionError, match="no failed run"):
        job.retry()


def test_retry_that_fails_keeps_the_position_and_shows_its_own_error(start, ledger, fake_clock):
    errors = {4: [OSError("first"), OSError("second")], 7: [OSError("third")]}

    @resumable(lambda: ITEMS)
    def bill(item):
        if errors.get(item):
            raise errors[item].pop(0)
        ledger.process(item)

    start(bill, on_error="done")
    fake_clock.advance(30)
    for error in ("second", "third"):
        assert outcome_of(job.retry(), fake_clock) == "failed"
        assert error in job.status().problems[0].text
    job.retry()
    ledger.advance_to(8)
    assert worst_level(job.status().problems) is Severity.WARNING
    fake_clock.advance(30)
    assert (ledger.done, reasons()) == (ITEMS, [])


def test_retry_hurries_one_that_is_waiting(start, ledger, fake_clock, own_log):
    ledger.raises = [4]
    start(ledger.job, on_error=Retry(backoff=150))
    fake_clock.advance(30)
    assert outcome_of(job.retry(), fake_clock, 20) == "done"
    fake_clock.advance(150)
    assert ledger.done == ITEMS
    assert "not retrying" not in own_log.text


@pytest.mark.parametrize("canceled_at", [0, 4, 9])
def test_retry_continues_after_a_cancel(start, ledger, fake_clock, fake_store, canceled_at):
    @resumable(lambda: ITEMS)
    def bill(item, term):
        if item == canceled_at and not ledger.done[canceled_at:]:
            job.cancel()
            fake_clock.wait(threading.Event(), 5)
        ledger.process(item)

    start(bill)
    fake_clock.advance(40)
    assert reasons() in ([Reason.CANCELED], [])
    assert outcome_of(job.retry(), fake_clock) == "done"
    assert ledger.done == ITEMS


def test_retry_continues_after_too_many_crashes(start, ledger, fake_clock, fake_store, own_log):
    worker = start(ledger.job)
    ledger.advance_to(2)
    is_stuck = True

    @resumable(lambda: ITEMS)
    def hangs(item, term):
        if is_stuck:
            term.lost.wait()
        else:
            ledger.process(item)

    for _ in range(5):
        fake_store.cut(worker)
        worker = start(hangs)
        fake_clock.advance(20)
    assert "politics retry" in own_log.text
    is_stuck = False
    before = ledger.done[: status().progress.done]
    ledger.done.clear()
    assert outcome_of(job.retry(), fake_clock) == "done"
    assert before + ledger.done == ITEMS


def test_retry_works_in_a_pause_that_has_skipped_runs(start, ledger, fake_clock):
    ledger.raises = [4, 6]
    start(ledger.job, period=60, on_error="done")
    ledger.advance_to(2)
    job.pause()
    for outcome in ("failed", "done"):
        fake_clock.advance(130)
        assert outcome_of(job.retry(), fake_clock) == outcome
    assert ledger.done == ITEMS
    assert reasons() == [Reason.PAUSED]


@pytest.mark.parametrize("on_error", [None, "retry"])
def test_retry_survives_errors_and_a_deployment_during_the_pause(failed, start, ledger, fake_clock, on_error):
    job.pause()
    failed.stop()
    ledger.raises = [5, 8]
    worker = start(ledger.job, on_error=on_error)
    run = job.retry()
    ledger.advance_to(6)
    worker.stop()
    start(ledger.job, on_error=on_error)
    assert outcome_of(run, fake_clock) == "done"
    assert (ledger.done, reasons()) == (ITEMS, [Reason.PAUSED])


def test_plain_job_is_retried_after_a_pause_with_its_tick(start, fake_clock):
    calls = []

    def bill(term):
        calls.append((term.tick, term.takeover))
        assert len(calls) > 1

    start(bill, period=60)
    fake_clock.advance(30)
    job.pause()
    fake_clock.advance(130)
    assert outcome_of(job.retry(), fake_clock) == "done"
    assert calls[1:] == [(calls[0][0], True)]


def test_pause_holds_a_retry_and_advises_no_second_run(start, fake_clock, advice):
    start(lambda term: 1 / 0, on_error=Retry(backoff=1000))
    fake_clock.advance(30)
    job.pause()
    assert "retry held" in advice()
    assert "politics trigger" not in advice()


def test_no_pause_is_advised_while_a_run_is_being_retried(start, ledger, fake_clock, advice):
    ledger.raises = [4] * 100
    start(ledger.job, on_error="retry")
    fake_clock.advance(60)
    assert Reason.FAILING in reasons()
    assert "politics pause" not in advice()
    with pytest.raises(ElectionError, match="not over"):
        job.retry()


@pytest.mark.parametrize("options", [{"iteration_length": 120}, {"schedule": "*/2 * * * *"}], ids=["slots", "ticks"])
def test_retry_is_void_once_the_next_run_is_due(ledger, fake_clock, options):
    ledger.raises = [4]
    worker = TokenWorker(group=NAME, on_error="done", **options)
    worker.eligible = lambda: is_eligible
    is_eligible = True
    worker.start(ledger.job)
    while not job.history():
        fake_clock.advance(5)
    is_eligible = False
    run = job.retry()
    fake_clock.advance(130)
    is_eligible = True
    fake_clock.advance(40)
    assert (ledger.done, run.poll().outcome) == (ITEMS[:4] + ITEMS, "unknown")


def test_second_request_follows_the_first(failed, start, ledger, fake_clock):
    failed.stop()
    runs = [job.retry(), job.retry()]
    start(ledger.job)
    assert [outcome_of(run, fake_clock) for run in runs] == ["done", "done"]
    assert ledger.done == ITEMS


def test_position_survives_a_leader_that_is_lost_before_it_renames_the_progress(
    failed, start, ledger, fake_clock, fake_store, monkeypatch
):
    def cut_off(attempt, *args, **options):
        monkeypatch.undo()
        fake_store.cut(failed)
        return attempt.start(*args, **options)

    monkeypatch.setattr(ItemAttempt, "start", cut_off)
    job.retry()
    fake_clock.advance(10)
    job.trigger()  # it replaces the order, and runs afterwards
    start(ledger.job)
    fake_clock.advance(90)
    assert ledger.done == ITEMS * 2


@pytest.mark.parametrize("on_error", [None, Retry(backoff=1), "retry"], ids=str)
def test_retry_that_cannot_find_its_position_repeats_nothing(failed, start, ledger, fake_clock, on_error, own_log):
    failed.stop()
    ledger.items = [item + 100 for item in ITEMS]
    start(ledger.job, on_error=on_error)
    assert outcome_of(job.retry(), fake_clock, 200) == "failed"
    assert ledger.done == ITEMS[:4]
    assert f"politics trigger {NAME}" in own_log.text
    ledger.items = ITEMS
    assert outcome_of(job.retry(), fake_clock) == "done"
    assert ledger.done == ITEMS


@pytest.fixture
def nightly(ledger, fake_clock):
    """The tick of a job that has given up at item 4."""
    ledger.raises = [4]
    jobs = Scheduler("shop", lease_ttl=4)
    jobs.cron("*/2 * * * *", name="job", on_error="done")(ledger.job)
    jobs.start()
    fake_clock.advance(150)
    return job.history()[0].tick


@pytest.mark.parametrize("backfill_fails", [False, True])
def test_retry_is_refused_after_a_backfill_has_erased_the_position(nightly, ledger, fake_clock, backfill_fails):
    job.pause()
    ledger.raises = [8] * backfill_fails
    job.trigger(nightly - timedelta(days=1))
    fake_clock.advance(120)
    with pytest.raises(ElectionError, match=f"--tick {nightly:%Y-%m-%dT%H:%M}"):
        job.retry()


def test_failed_backfill_is_a_warning_until_it_is_finished(ledger, fake_clock):
    ledger.raises = [4, 4]
    jobs = Scheduler("shop", lease_ttl=4)
    jobs.manual(name="job")(ledger.job)
    jobs.start()
    fake_clock.advance(100)
    tick = fake_clock.date - timedelta(days=1)
    job.trigger(tick)
    fake_clock.advance(12)
    assert reasons() == [Reason.RETRYING]
    fake_clock.advance(60)
    assert reasons() == [Reason.FAILED]
    assert outcome_of(job.retry(), fake_clock) == "done"
    assert (ledger.done, reasons(), job.history()[0].tick) == (ITEMS, [], tick)


def test_entry_of_an_async_job_is_retried_alone(fake_clock, either_loop):
    done = {"a": [], "b": []}
    broken = {("a", 4), ("b", 6)}

    @resumable(lambda key: ITEMS)
    async def send(key, item):
        assert (key, item) not in broken
        done[key].append(item)

    jobs = Scheduler("shop", lease_ttl=4)
    jobs.each(lambda: dict.fromkeys(done, "5 0 * * *"))(send)
    jobs.start()
    fake_clock.advance(400)
    broken.clear()
    assert outcome_of(Group("shop/send/a").retry(), fake_clock) == "done"
    assert done == {"a": ITEMS, "b": ITEMS[:6]}
    with pytest.raises(ElectionError, match="Name one of its jobs"):
        Group("shop/send").retry()
