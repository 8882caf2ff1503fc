"""`term.last_success`: the periods from it to `term.tick` leave no gap."""

import functools
import logging
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from politics import BadPolicy, Group, Retry, Scheduler, TokenWorker, resumable
from politics.testing import FakeTerm
from politics.worker.cron import ticks
from politics.worker.cron.state import COVERED, FAILED, RAN, RUNNING, Tick, read_note

NAME = "shop/sweep"
START = datetime(2030, 1, 1, tzinfo=UTC)


def minutes(moment):
    return moment and round((moment - START).total_seconds() / 60, 1)


class Sweep:
    """A job that runs every minute, and lists the period of each attempt, in minutes."""

    def __init__(self, kind):
        self.kind = kind
        self.periods = []
        self.actions = {}
        """What the first attempt at a tick does, by the tick's minute."""

    def perform(self, term):
        self.periods.append((minutes(term.last_success), minutes(term.tick)))
        self.actions.pop(minutes(term.tick), lambda _term: None)(term)

    def start(self, **options):
        if self.kind == "worker":
            worker = TokenWorker(group=NAME, schedule="* * * * *", **options)
            worker.start(self.perform)
        else:
            worker = Scheduler("shop")
            worker.cron("* * * * *", name="sweep", **options)(self.perform)
            worker.start()
        return worker


@pytest.fixture(params=["scheduler", "worker"])
def sweep(request, fake_clock):
    return Sweep(request.param)


def fail(_term):
    raise OSError("the receiver is down")


def return_at_a_stop(term):
    term.lost.wait()


def raise_at_a_stop(term):
    term.lost.wait()
    term.check()


def test_first_run_gets_none_and_one_warning(sweep, fake_clock, caplog):
    sweep.actions[1] = lambda term: term.last_success
    sweep.start(jitter=20)
    fake_clock.advance(210)
    assert sweep.periods == [(None, 1), (1, 2), (2, 3)]
    assert [record.levelno for record in caplog.records if "last_success" in record.message] == [logging.WARNING]


def test_next_run_covers_a_failed_tick(sweep, fake_clock):
    sweep.actions[2] = fail
    sweep.start()
    fake_clock.advance(250)
    assert sweep.periods[1:] == [(1, 2), (1, 3), (3, 4)]


def test_retry_has_the_same_period(sweep, fake_clock):
    sweep.actions[2] = fail
    sweep.start(on_error=Retry(retries=1, backoff=1))
    fake_clock.advance(190)
    assert sweep.periods[1:] == [(1, 2), (1, 2), (2, 3)]


@pytest.mark.parametrize(
    ("action", "later"), [(return_at_a_stop, [(1, 3)]), (raise_at_a_stop, [(1, 2), (2, 3)])], ids=["returns", "raises"]
)
def test_new_process_covers_a_run_that_was_stopped(sweep, fake_clock, action, later):
    sweep.actions[2] = action
    worker = sweep.start()
    fake_clock.advance(130)
    worker.stop()
    sweep.start()
    fake_clock.advance(60)
    assert sweep.periods[1:] == [(1, 2), *later]


def test_run_that_returns_after_its_time_limit_is_done_but_covers_nothing(sweep, fake_clock):
    sweep.actions[2] = return_at_a_stop
    sweep.start(time_limit=5)
    fake_clock.advance(150)
    [lease] = Group(NAME).status().leases
    assert (lease.work, lease.backfill, Group(NAME).history()[0].outcome) == (RAN, False, "done")
    fake_clock.advance(40)
    assert sweep.periods[1:] == [(1, 2), (1, 3)]


def test_next_run_covers_canceled_and_paused_ticks(sweep, fake_clock):
    sweep.actions[2] = return_at_a_stop
    sweep.start()
    fake_clock.advance(130)
    Group(NAME).cancel()
    Group(NAME).pause()
    fake_clock.advance(60)
    Group(NAME).resume()
    fake_clock.advance(60)
    assert sweep.periods[1:] == [(1, 2), (1, 4)]


@pytest.mark.parametrize(("catch_up", "later"), [("all", [(1, 2), (2, 3)]), ("latest", [(1, 3)])])
def test_missed_ticks_are_covered(sweep, fake_clock, catch_up, later):
    worker = sweep.start(catch_up=catch_up)
    fake_clock.advance(70)
    worker.stop()
    fake_clock.advance(130)
    sweep.start(catch_up=catch_up)
    fake_clock.advance(20)
    assert sweep.periods[1:] == later


def test_trigger_counts_like_a_tick(sweep, fake_clock):
    sweep.start()
    fake_clock.advance(90)
    Group(NAME).trigger()
    fake_clock.advance(40)
    (since, triggered), following = sweep.periods[1:]
    assert since < triggered < 2
    assert (since, following) == (1, (triggered, 2))


@pytest.mark.parametrize(("backfill", "since"), [(1, 2), (3, 3)], ids=["earlier", "later"])
def test_backfill_only_advances_it(sweep, fake_clock, backfill, since):
    sweep.actions = {3: fail, 4: fail}
    sweep.start()
    fake_clock.advance(250)
    Group(NAME).trigger(START + timedelta(minutes=backfill))
    fake_clock.advance(60)
    assert sweep.periods[4:] == [(2, backfill), (since, 5)]


def test_survivor_restores_it_after_the_store_has_lost_it(sweep, fake_clock, fake_store):
    sweep.actions[2] = fail
    sweep.start()
    fake_clock.advance(130)
    fake_store.restart()
    fake_clock.advance(60)
    assert sweep.periods[1:] == [(1, 2), (1, 3)]


def test_each_entry_has_its_own(fake_clock):
    found = {}
    jobs = Scheduler("shop")

    @jobs.each(lambda: {"de": "* * * * *", "uk": "*/2 * * * *"})
    def sweep(country, term):
        found[country] = minutes(term.last_success)

    with jobs:
        fake_clock.advance(250)
    assert found == {"de": 3, "uk": 2}


def test_resumable_job_continues_within_its_period(fake_clock):
    """One event is created each second. The first process stops during the second tick, and a third tick fails."""
    sent, failures = [], [150]

    def events(term):
        since = term.last_success or START
        return range(int((since - START).total_seconds()) + 1, int((term.tick - START).total_seconds()) + 1)

    def start():
        jobs = Scheduler("shop")

        @jobs.cron("* * * * *", on_error="done")
        @resumable(events, key=int)
        def sweep(event, term):
            if event in failures:
                raise OSError(failures.pop())
            if not term.lost.wait(0.25):
                sent.append(event)

        jobs.start()
        return jobs

    first = start()
    fake_clock.advance(127)
    assert 60 < len(sent) < 120
    first.stop()
    start()
    fake_clock.advance(150)
    assert sent == [*range(1, 150), *range(121, 241)]


def test_resumable_job_that_its_decorator_skips_at_a_stop_covers_nothing(fake_clock):
    periods = []

    def delayed(job):
        @functools.wraps(job)
        def wrapper(term):
            if not term.lost.wait(20):
                job(term)

        return wrapper

    @delayed
    @resumable(lambda: [1], allow_decorators=True)
    def sweep(item, term):
        periods.append((minutes(term.last_success), minutes(term.tick)))

    for seconds in (130, 80):
        worker = TokenWorker(group=NAME, schedule="* * * * *")
        worker.start(sweep)
        fake_clock.advance(seconds)
        worker.stop()
    assert periods == [(None, 1), (1, 3)]


def test_merge_keeps_it_when_a_later_record_lacks_it():
    known = Tick(2000, FAILED, covered=1000)
    assert ticks.merge(known, Tick(3000, FAILED), wall=3000).covered == 1000


def test_tick_from_a_fast_clock_is_dropped_with_its_success():
    known = Tick(10**9, RAN, covered=10**9)
    assert ticks.merge(known, Tick(3000, FAILED), wall=3000).covered == 0


@pytest.mark.parametrize("covered", [0, 1000, 2000])
@pytest.mark.parametrize("tick", [Tick(2000, RAN), Tick(2000, RUNNING), Tick(2001, RAN, backfill=2000)], ids=str)
def test_note_keeps_it(tick, covered):
    note = replace(tick, covered=covered).note()
    assert (read_note(note), read_note(note).covered) == (tick, covered)
    assert note.get("backfill") == tick.backfill


def test_stopped_run_of_release_2_2_is_no_success_and_no_backfill():
    tick = read_note({"tick": 2000, "work": RAN, "backfill": 2000, COVERED: 1000})
    assert (tick, tick.covered) == (Tick(2000, RAN), 1000)


@pytest.mark.parametrize(("work", "covered"), [(RAN, 2000), (FAILED, 0)])
def test_note_without_the_key_implies_only_its_own_success(work, covered):
    assert read_note({"tick": 2000, "work": work, "ok_ms": 1500}).covered == covered


@pytest.mark.parametrize("value", ["1000", -1, 10**20, None, True])
def test_malformed_value_is_unknown(value):
    assert read_note({"tick": 2000, "work": RAN, COVERED: value}).covered == 0


def test_fake_term_has_it_in_utc():
    moment = datetime(1970, 1, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert FakeTerm().last_success is None
    assert FakeTerm(last_success=moment).last_success.isoformat() == "1970-01-01T00:00:00+00:00"


@pytest.mark.parametrize("options", [{"last_success": datetime(2030, 1, 1)}, {"last_success": START, "tick": None}])
def test_fake_term_refuses_an_impossible_value(options):
    with pytest.raises(BadPolicy, match="last_success"):
        FakeTerm(**options)


def test_job_without_a_schedule_has_none():
    with pytest.raises(AttributeError, match="schedule"):
        _ = FakeTerm(tick=None).last_success
