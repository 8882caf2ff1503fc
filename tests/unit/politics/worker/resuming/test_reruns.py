"""A resumable job continues after its last finished item, on every kind of worker."""

import asyncio
import contextlib
import dataclasses
import functools
import threading

import pytest

from election.cell import LeaseCell
from election.record import State
from politics import Group, LeadershipLost, Retry, Scheduler, TokenWorker, resumable
from politics.health.local import local_report
from politics.health.verdict import Reason
from politics.monitoring.metrics.groups import Metrics
from politics.testing import FakeTerm
from politics.worker.record.failures import MANY_INTERRUPTIONS
from politics.worker.resuming.writer import MAX_BUSY_SECONDS
from tests.support.resumable_jobs import ITEMS, NAME, PERIOD, reasons, status


def test_job_outlasts_its_deployments_without_a_repeat_or_a_warning(start, ledger, fake_clock, own_log):
    for count in range(1, 2 * MANY_INTERRUPTIONS + 1):
        worker = start(ledger.job)
        ledger.advance_to(count)
        assert Reason.FAILED not in reasons()
        worker.stop()
    start(ledger.job)
    fake_clock.advance(30)
    assert ledger.done == ITEMS
    assert "in a row" not in own_log.text
    assert status().progress is None


def test_job_that_gets_no_further_is_reported(start, fake_clock, own_log):
    @resumable(lambda: ITEMS)
    def stalls(item, term):
        if item == 3:
            term.lost.wait()

    for _ in range(MANY_INTERRUPTIONS):
        worker = start(stalls)
        fake_clock.advance(20)
        assert not status().keeps_being_interrupted
        worker.stop()
    start(stalls)
    fake_clock.advance(20)
    assert Reason.FAILED in reasons()
    assert "in a row" in own_log.text


@pytest.mark.parametrize("cause", ["no reruns", "new keys"])
def test_job_that_keeps_starting_over_is_reported(start, ledger, fake_clock, cause):
    for deployment in range(MANY_INTERRUPTIONS + 1):
        ledger.items = [f"{deployment}/{item}" for item in ITEMS]
        worker = start(ledger.job, on_failover="skip" if cause == "no reruns" else "rerun")
        if deployment and cause == "no reruns":
            fake_clock.advance(10)
            Group(NAME).trigger()
        ledger.advance_to(len(ledger.done) + 2)
        assert status().keeps_being_interrupted is (deployment == MANY_INTERRUPTIONS)
        worker.stop()


@pytest.mark.parametrize("on_error", [Retry(retries=2, backoff=1), "retry"])
def test_retry_continues_at_the_item_that_raised(start, ledger, fake_clock, on_error):
    ledger.raises = [3, 7]
    start(ledger.job, on_error=on_error)
    start(ledger.job, on_error=on_error)
    fake_clock.advance(90)
    assert ledger.done == ITEMS


def test_trigger_after_a_failure_starts_from_the_first_item(start, ledger, fake_clock):
    ledger.raises = [3]
    start(ledger.job, on_error="done")
    fake_clock.advance(30)
    assert (status().progress.done, status().progress.total) == (3, 10)
    Group(NAME).trigger()
    fake_clock.advance(30)
    assert ledger.done == [0, 1, 2, *ITEMS]


def test_cut_off_leader_starts_no_item_that_it_could_not_record(start, ledger, fake_clock, fake_store):
    leader = start(ledger.job)
    ledger.advance_to(4)
    start(ledger.job)
    fake_store.cut(leader)
    fake_clock.advance(60)
    assert ledger.done == [*ITEMS[:5], *ITEMS[4:]]


@pytest.mark.parametrize("seconds", [0, 30])
def test_lone_worker_remembers_what_the_store_forgets(start, ledger, fake_clock, fake_store, seconds):
    start(ledger.job)
    ledger.advance_to(4)
    fake_store.cut()
    fake_store.restart()
    fake_clock.advance(seconds)
    fake_store.heal()
    fake_clock.advance(90)
    assert ledger.done == ITEMS


def test_standby_passes_on_the_progress_that_the_store_has_lost(start, ledger, fake_clock, fake_store):
    fake_store.hints = False
    leader = start(ledger.job)
    ledger.advance_to(1)
    standby = start(ledger.job)
    ledger.advance_to(6)
    fake_store.cut(leader)
    fake_store.restart()
    fake_clock.advance(2)
    standby.stop()
    start(ledger.job)
    fake_clock.advance(60)
    assert sorted(set(ledger.done)) == ITEMS
    assert len(ledger.done) <= len(ITEMS) + 2


def test_record_without_a_note_has_no_progress(fake_store):
    """The next leader starts another slot 1. If it is an older release, it would keep the progress of the first."""
    cell = LeaseCell(fake_store.link(), NAME)
    cell.progress = [1, 0, 2, 3, 10]
    vacant, _ = cell.post_vacancy(1, ttl=4, note={}, before=None)
    assert vacant.progress is None
    assert cell.record(1, State.HELD, ttl=4, note={"slot": 1}, before=vacant).progress == [1, 0, 2, 3, 10]


def test_plain_job_erases_the_progress_of_its_predecessor(start, ledger, fake_clock):
    worker = start(ledger.job)
    ledger.advance_to(4)
    worker.stop()
    start(lambda term: term.lost.wait())
    fake_clock.advance(20)
    assert status().running
    assert status().progress is None


def test_successful_backfill_shows_no_progress(ledger, fake_clock):
    TokenWorker(group=NAME, schedule="0 3 * * *").start(ledger.job)
    fake_clock.advance(120)
    Group(NAME).trigger(fake_clock.date.replace(year=2029, hour=3, minute=0, second=0, microsecond=0))
    ledger.advance_to(10)
    assert status().progress is None


def test_items_with_equal_keys_are_repeated_together(start, ledger, fake_clock):
    ledger.raises = [4]
    start(resumable(lambda: ITEMS, key=lambda item: item // 3)(ledger.process), on_error=Retry(retries=1, backoff=1))
    fake_clock.advance(60)
    assert ledger.done == [0, 1, 2, 3, *ITEMS[3:]]


def test_second_call_by_a_decorator_records_nothing(start, ledger, fake_clock):
    """Otherwise the retry's first call would continue from the second call's position."""
    job = resumable(lambda: range(3), allow_decorators=True)(ledger.process)

    @functools.wraps(job)
    def twice(term):
        job(term)
        ledger.raises = [2] if term.attempt == 1 else []
        job(term)

    start(twice, on_error=Retry(retries=1, backoff=1))
    fake_clock.advance(60)
    assert ledger.done == [0, 1, 2, 0, 1, 0, 1, 2]


def test_each_entry_of_an_async_job_has_its_own_position(fake_clock, either_loop):
    done = {"a": [], "b": []}

    async def source(key):
        return ITEMS

    @resumable(source)
    async def send(key, item):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(1 if key == "a" else 2)
            done[key].append(item)

    def start():
        jobs = Scheduler("shop", lease_ttl=4)
        jobs.each(lambda: dict.fromkeys(done, "5 0 * * *"))(send)
        jobs.start()
        return jobs

    jobs = start()
    fake_clock.advance(305.5)
    jobs.stop()
    assert done == {"a": ITEMS[:5], "b": ITEMS[:2]}
    start()
    fake_clock.advance(60)
    assert done == {"a": ITEMS, "b": ITEMS}


def test_method_gets_its_worker_and_the_term(fake_clock, raise_job_errors):
    calls = []

    class Biller(TokenWorker):
        iteration_length = PERIOD

        def customers(self, term):
            return [(self, term.attempt)]

        @resumable(customers, key=lambda customer: customer[1])
        def perform(self, customer, term):
            calls.append((self, customer, term.attempt))

    worker = Biller(group="job")
    worker.start()
    fake_clock.advance(30)
    assert calls == [(worker, (worker, 1), 1)]


def catch_the_stop(term):
    with contextlib.suppress(LeadershipLost):
        term.check()


@pytest.mark.parametrize(
    "notice",
    [catch_the_stop, lambda term: term.lost.is_set(), lambda term: term.lost.wait(5)],
    ids=["check", "is_set", "wait"],
)
@pytest.mark.parametrize("stopped_at", [4, 9])
def test_item_that_has_noticed_a_stop_is_repeated(start, ledger, fake_clock, notice, stopped_at):
    @resumable(lambda: ITEMS)
    def job(item, term):
        ledger.process(item)
        if item == stopped_at:
            notice(term)

    worker = start(job)
    ledger.advance_to(stopped_at)
    worker.stop()
    start(job)
    fake_clock.advance(60)
    assert ledger.done == [*ITEMS[: stopped_at + 1], *ITEMS[stopped_at:]]


def test_last_item_is_not_done_if_the_lease_has_ended():
    """The function may have returned early, because `term.valid` was false."""
    with pytest.raises(LeadershipLost):
        resumable(lambda: [1])(lambda item, term: term.lose())(FakeTerm())


def test_fake_term_does_all_items_at_every_call():
    done = []
    job = resumable(lambda: (item for item in [2, 1]))(done.append)
    term = FakeTerm(attempt=2)
    job(term)
    job(term)
    job.__wrapped__(7)
    assert done == [1, 2, 1, 2, 7]


def test_leader_and_standby_export_the_progress(start, ledger, fake_clock):
    def gauges(worker):
        metrics = Metrics(NAME, report=lambda: local_report(worker, NAME))
        return {sample.name: sample.value for sample in metrics.gauges() if "items" in sample.name}

    workers = [start(ledger.job), start(ledger.job)]
    ledger.advance_to(4)
    fake_clock.advance(0.5)
    assert list(map(gauges, workers)) == [{"politics_run_items": 10, "politics_run_items_done": 4}] * 2
    fake_clock.advance(30)
    assert list(map(gauges, workers)) == [{}, {}]


def test_each_item_costs_one_write(start, fake_clock, fake_store, monkeypatch):
    writes = []
    swap = fake_store._swap
    monkeypatch.setattr(fake_store, "_swap", lambda name, *more: writes.append(name) or swap(name, *more))
    counts = []

    def count(item):
        counts.append(writes.count(NAME))

    start(resumable(lambda: ITEMS)(count))
    fake_clock.advance(30)
    assert counts == list(range(counts[0], counts[0] + len(ITEMS)))


def test_distant_operator_can_cancel_a_job_whose_items_are_quicker_than_its_round_trip(start, fake_clock, fake_store):
    start(resumable(lambda: range(10_000))(lambda item: fake_clock.wait(threading.Event(), 0.05)))
    fake_clock.advance(10)
    operator = fake_store.link()
    operator.after = lambda _method: fake_clock.advance(0.1)
    assert Group(NAME, store=operator).cancel()
    fake_clock.advance(5)
    assert not status().running
    assert status().progress.done < (10 + 2 * MAX_BUSY_SECONDS) / 0.05


def test_run_that_is_stopped_during_its_last_item_is_the_last_success(ledger, fake_clock):
    """Otherwise the next run would repeat the whole period."""
    periods = []

    def source(term):
        periods.append((term.last_success, term.tick))
        return ITEMS

    for count in (9, 19):
        worker = TokenWorker(group=NAME, schedule="* * * * *")
        worker.start(resumable(source)(ledger.process))
        ledger.advance_to(count)
        worker.stop()
    (_, first_tick), (last_success, _) = periods
    assert (ledger.done, last_success) == (ITEMS * 2, first_tick)


def decline(item):
    raise ConnectionError("declined")


async def decline_async(item):
    decline(item)


@pytest.mark.parametrize("function", [decline, decline_async])
def test_traceback_names_the_item_but_the_stored_error_does_not(start, fake_clock, own_log, function):
    start(resumable(lambda: ["ann@example.com"])(function))
    fake_clock.advance(30)
    assert "key 'ann@example.com'" in own_log.text
    assert status().failures.error == Group(NAME).history()[0].error == "ConnectionError: declined"


def test_frozen_exception_passes_through_unchanged():
    @dataclasses.dataclass(frozen=True)
    class Declined(Exception):
        pass

    def refuse(item):
        raise Declined

    with pytest.raises(Declined):
        resumable(lambda: [1])(refuse)(FakeTerm())
