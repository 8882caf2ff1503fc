"""Schedulers follow their source, on the fake clock. Times are seconds since the test began."""

import asyncio
import collections
import contextlib
import logging
import threading

import pytest

from election import look
from election.record import is_retired
from politics import Group, Scheduler
from politics.ops.control import retire_all
from politics.runtime.daemon import life_cycle_of
from politics.scheduling.each import entry_set, rows
from politics.worker.cron.each import removal_ms
from politics.worker.cron.job_list import read_job_list

SOURCE_JOB = "shop/report/_source"


class Shop:
    """Starts schedulers whose source returns `rows`, or the `own_rows` that a test gives one of them."""

    def __init__(self, clock, store, stack):
        self.rows = {}
        self.runs = collections.defaultdict(list)
        self.calls = 0
        self.job = lambda key, term: None
        self.store = store.link()
        self._clock = clock
        self._began = clock.date
        self._stack = stack

    def start(self, own_rows=None, *, threads=10, **options):
        def source():
            self.calls += 1
            return dict(own_rows() if own_rows else self.rows)

        jobs = Scheduler("shop", threads=threads)

        @jobs.each(source, **{"refresh": 2, "catch_up": "all", **options})
        def report(key, term):
            self.runs[key].append(round((term.tick - self._began).total_seconds()))
            self.job(key, term)

        return self._stack.enter_context(jobs)

    def until(self, second):
        self._clock.advance(second - (self._clock.date - self._began).total_seconds())

    def is_removed(self, key):
        return removal_ms(look(self.store, f"shop/report/{key}")) is not None

    def forget(self, key):
        """Retire a record as `politics forget` does."""
        name = f"shop/report/{key}"
        retire_all(self.store, {name: look(self.store, name).fence})


@pytest.fixture
def shop(fake_clock, fake_store):
    with contextlib.ExitStack() as stack:
        yield Shop(fake_clock, fake_store, stack)


def logged(log, level=logging.WARNING):
    return [record.getMessage() for record in log.records if record.levelno >= level]


def seen(jobs):
    return life_cycle_of(jobs).observation(SOURCE_JOB)


def database_is_down():
    raise ConnectionError("the database is down")


# Edits.


def test_rows_are_added_changed_and_removed(shop):
    shop.rows = {"kept": 10, "changed": 10, "removed": 10}
    shop.start()
    shop.start()
    shop.until(25)
    shop.rows = {"kept": 10, "changed": 9, "added": 10}
    shop.until(41)
    assert shop.runs == {"kept": [10, 20, 30, 40], "changed": [10, 20, 27, 36], "removed": [10, 20], "added": [30, 40]}
    assert [key for key in shop.runs if shop.is_removed(key)] == ["removed"]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_absence_has_no_ticks_and_no_skips(shop, own_log, is_restarted):
    shop.rows = {7: 10}
    first = shop.start()
    shop.until(15)
    shop.rows = {}
    shop.until(45)
    if is_restarted:
        first.stop()
        shop.start()
    shop.rows = {7: 10}
    shop.until(55)
    assert shop.runs[7] == [10, 50]
    assert [run.outcome for run in Group("shop/report/7").history()] == ["done", "done"]
    assert not logged(own_log)


def test_edits_during_an_outage_apply_from_their_own_times(shop, fake_store):
    shop.rows = {"changed": 10, "toggled": 10}
    shop.start()
    shop.until(15)
    fake_store.cut()
    shop.until(25)
    shop.rows = {"changed": 9, "added": 10}
    shop.until(45)
    shop.rows["toggled"] = 10
    shop.until(52)
    fake_store.heal()
    shop.until(59)
    assert shop.runs == {"changed": [10, 20, 27, 36, 45, 54], "toggled": [10, 20, 50], "added": [30, 40, 50]}


def test_tick_that_was_withdrawn_and_restored_during_an_outage_is_not_left_due(shop, fake_store):
    shop.rows = {7: "1 0 * * *"}
    first = shop.start()
    shop.until(50)
    fake_store.cut()
    shop.rows = {7: None}
    shop.until(65)
    shop.rows = {7: "1 0 * * *"}
    shop.until(70)
    fake_store.heal()
    shop.until(80)
    first.stop()
    shop.start()
    shop.until(90)
    assert not shop.runs


def test_row_that_was_deleted_during_a_downtime_is_retired(shop):
    shop.rows = {"kept": 10, "deleted": 10}
    first = shop.start()
    shop.until(15)
    first.stop()
    del shop.rows["deleted"]
    shop.until(35)
    shop.start()
    shop.until(38)
    assert shop.runs == {"kept": [10, 20, 30], "deleted": [10]}
    assert shop.is_removed("deleted")


def test_running_tick_of_a_removed_entry_finishes(shop, fake_store):
    finished = []
    shop.job = lambda key, term: finished.append(not term.lost.wait(8))
    shop.rows = {7: 10}
    jobs = shop.start()
    shop.until(11)
    shop.rows = {}
    shop.until(14)
    fake_store.evict("shop/report/7")  # its holder writes the record again, without the removal
    shop.until(30)
    assert finished == [True]
    assert shop.is_removed(7)
    assert list(jobs.jobs) == [SOURCE_JOB]


@pytest.mark.parametrize("was_removed_before", [False, True])
def test_forgetting_an_entry_in_use_costs_no_tick(shop, was_removed_before):
    shop.rows = {7: 10}
    shop.start(refresh=60)
    shop.start(refresh=60)
    shop.until(55)
    if was_removed_before:
        shop.rows = {}
    shop.until(115)
    shop.rows = {7: 10}
    shop.until(145)
    shop.runs.clear()
    shop.forget(7)
    shop.until(175)
    assert shop.runs == {7: [150, 160, 170]}


@pytest.mark.parametrize("schedule", [None, "0 9 * * *"])
@pytest.mark.parametrize("is_paused", [False, True])
def test_forgotten_entry_in_use_is_monitored_again_before_its_next_tick(shop, schedule, is_paused):
    shop.rows = {7: schedule}
    shop.start(refresh=60)
    shop.until(15)
    if is_paused:
        Group("shop/report").pause()
    shop.forget(7)
    shop.until(20)
    assert not is_retired(look(shop.store, "shop/report/7"))
    assert not shop.runs


def test_forgetting_a_removed_entry_does_not_revive_it_in_a_process_without_its_source(shop):
    shop.rows = {7: 10}
    answers = [shop.rows]
    shop.start(lambda: answers.pop() if answers else database_is_down())
    shop.start()
    shop.until(15)
    shop.rows = {}
    shop.until(25)
    shop.forget(7)
    shop.until(55)
    assert shop.runs == {7: [10]}


def test_forgotten_entry_has_no_ticks_before_it_is_deployed_again(shop):
    shop.rows = {7: 10}
    first = shop.start()
    shop.until(15)
    first.stop()
    shop.forget(7)
    shop.until(45)
    shop.start()
    shop.until(55)
    assert shop.runs == {7: [10, 50]}


def test_new_row_with_at_start_runs_immediately(shop):
    shop.start()
    shop.until(5)
    shop.rows = {7: ["@start", "@daily"]}
    shop.until(20)
    assert shop.runs[7] == [6]


# Processes that disagree.


def test_process_without_its_source_runs_only_unchanged_rows(shop):
    shop.rows = {"kept": 10, "changed": 10, "removed": 10}
    is_connected = True
    shop.start(lambda: shop.rows if is_connected else database_is_down())
    informed = shop.start()
    shop.until(15)
    is_connected = False
    shop.rows = {"kept": 10, "changed": 3600}
    shop.until(18)
    informed.stop()
    shop.until(35)
    assert shop.runs == {"kept": [10, 20, 30], "changed": [10], "removed": [10]}


def test_answer_does_not_overrule_what_was_recorded_during_its_call(shop, fake_clock):
    def slow_source():
        answer = dict(shop.rows)
        fake_clock.wait(threading.Event(), 9)
        return answer

    shop.rows = {"changed": 1}
    shop.start(slow_source)
    shop.start()
    shop.until(63.5)  # the slow source has just read the rows, and its process reads the list of jobs before it answers
    shop.rows = {"changed": 3600, "added": 1}
    shop.until(90)
    assert shop.runs == {"changed": list(range(1, 65)), "added": list(range(65, 91))}


def test_lasting_disagreement_is_logged_once_in_each_process(shop, own_log):
    shop.start(lambda: {7: 3600})
    shop.start(lambda: {7: 7200})
    shop.until(55)
    assert not logged(own_log)
    shop.until(150)
    assert ["different schedule" in line for line in logged(own_log)] == [True, True]


def test_start_up_log_says_that_the_schedules_come_from_the_source(shop, own_log):
    own_log.set_level("INFO")
    shop.start(lambda: {7: 10})
    shop.until(1)
    assert "shop/report: schedules:" in own_log.text
    assert "triggered" not in own_log.text


# Sources that misbehave.


@pytest.mark.parametrize("fault", ["raises", "exits", "returns None", "hangs"])
def test_last_answer_of_a_broken_source_stays_in_force(shop, fake_clock, own_log, fault):
    is_broken = False

    def source():
        if not is_broken:
            return {7: 10}
        if fault == "hangs":
            fake_clock.wait(threading.Event(), 20)
            return {7: 10}
        if fault == "returns None":
            return None
        raise SystemExit(1) if fault == "exits" else ConnectionError()

    jobs = shop.start(source)
    shop.until(11)
    is_broken = True
    shop.until(16)
    assert not seen(jobs).source_problem
    shop.until(31)
    assert seen(jobs).source_problem
    assert sum("failed or hung" in line for line in logged(own_log)) == 1
    is_broken = False
    shop.until(35)
    assert not seen(jobs).source_problem
    assert shop.runs[7] == [10, 20, 30]


def test_failed_call_is_repeated_before_a_long_refresh(shop):
    shop.start(lambda: {7: 10} if shop.calls > 1 else database_is_down(), refresh="1h")
    shop.until(25)
    assert (shop.calls, shop.runs[7]) == (2, [20])


def test_invalid_row_is_logged_once_and_is_no_problem(shop, own_log):
    shop.rows = {"bad": "61 * * * *", "good": 10}
    jobs = shop.start()
    shop.until(25)
    assert shop.runs == {"good": [10, 20]}
    assert ["bad" in line for line in logged(own_log)] == [True]
    assert not seen(jobs).source_problem


@pytest.mark.parametrize(("removed", "warnings"), [(9, 0), (10, 1)])
def test_mass_removal_gets_a_warning(shop, own_log, removed, warnings):
    shop.rows = dict.fromkeys(range(20))
    shop.start()
    shop.until(3)
    shop.rows = dict.fromkeys(range(removed, 20))
    shop.until(6)
    assert len(logged(own_log)) == warnings


def test_more_entries_than_one_batch_are_retired(shop, monkeypatch):
    monkeypatch.setattr(entry_set, "RETIREMENTS_PER_PASS", 3)
    shop.rows = dict.fromkeys(range(10))
    shop.start()
    shop.until(3)
    shop.rows = {}
    shop.until(4.5)
    assert all(map(shop.is_removed, range(10)))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_row_beyond_the_limit_waits_and_displaces_no_entry(shop, monkeypatch, is_restarted):
    monkeypatch.setattr(rows, "MAX_ENTRIES", 2)
    shop.rows = {"m": 10, "z": 10}
    schedulers = [shop.start(), shop.start()]
    shop.until(15)
    shop.rows = {"a": 10, "m": 10, "z": 10}
    if is_restarted:
        for jobs in schedulers:
            jobs.stop()
        schedulers = [shop.start(), shop.start()]
    shop.until(35)
    assert shop.runs == {"m": [10, 20, 30], "z": [10, 20, 30]}
    assert all(seen(jobs).source_problem for jobs in schedulers)
    del shop.rows["m"]
    shop.until(45)
    assert shop.runs == {"a": [40], "m": [10, 20, 30], "z": [10, 20, 30, 40]}
    assert not any(seen(jobs).source_problem for jobs in schedulers)


def test_limit_counts_all_sources(fake_clock, fake_store, own_log, monkeypatch):
    monkeypatch.setattr(rows, "MAX_ENTRIES", 10)
    large = dict.fromkeys(range(9))
    jobs = Scheduler("shop")
    jobs.each(lambda: large, name="report", refresh="1h")(print)
    jobs.each(lambda: dict.fromkeys(range(3)), name="small", refresh="1h")(print)
    with jobs:
        fake_clock.advance(3)
        assert collections.Counter(name.split("/")[1] for name in jobs.jobs) == {"report": 1 + 7, "small": 1 + 3}
        assert seen(jobs).source_problem
        assert ["next_ticks" in line for line in logged(own_log, logging.ERROR)] == [True]
        large = dict.fromkeys(range(7))
        Group(SOURCE_JOB).trigger()
        fake_clock.advance(3)
        assert not seen(jobs).source_problem


def test_async_source_shares_the_loop_of_the_jobs(fake_clock, fake_store):
    loops = set()
    runs = []

    async def source():
        loops.add(asyncio.get_running_loop())
        return {7: 5}

    jobs = Scheduler("shop")

    @jobs.each(source)
    async def report(key):
        loops.add(asyncio.get_running_loop())
        runs.append(key)

    with jobs:
        fake_clock.advance(11)
    assert (runs, len(loops)) == ([7, 7], 1)


# Operators.


@pytest.mark.parametrize("name", ["shop", "shop/report"])
def test_pause_holds_for_rows_that_come_and_go_during_it(shop, name):
    shop.rows = {"old": 10, "absent": 10}
    shop.start()
    shop.until(15)
    Group(name).pause()
    shop.rows = {"old": 10, "new": 10}
    shop.until(35)
    Group(name).resume()
    shop.rows["absent"] = 10
    shop.until(45)
    assert shop.runs == {"old": [10, 40], "absent": [10, 40], "new": [40]}


def test_entry_keeps_its_own_pause_through_an_absence(shop):
    shop.rows = {7: 10}
    shop.start()
    shop.until(5)
    Group("shop/report/7").pause()
    shop.rows = {}
    shop.until(15)
    shop.rows = {7: 10}
    shop.until(35)
    assert not shop.runs


def test_entries_are_in_both_lists_of_jobs(shop):
    shop.rows = {7: None}
    shop.start()
    shop.until(3)
    assert (
        read_job_list(shop.store, "shop") == read_job_list(shop.store, "shop/report") == {SOURCE_JOB, "shop/report/7"}
    )


def test_jobs_and_leader_know_the_entries(shop):
    shop.job = lambda key, term: term.lost.wait(5)
    shop.rows = {7: 10}
    jobs = shop.start()
    shop.until(11)
    assert str(jobs.jobs["shop/report/7"].rules.schedule) == "every 10 s"
    assert jobs.leader("report/7").fence == jobs.leader("shop/report/7").fence
    assert jobs.leader("report/8") is None


@pytest.mark.parametrize(("failing", "is_reported"), [(1, False), (2, True)])
def test_source_stands_for_its_entries_once_a_tenth_of_them_fail(shop, failing, is_reported):
    shop.job = lambda key, term: key >= failing or database_is_down()
    shop.rows = dict.fromkeys(range(20), 10)
    jobs = shop.start()
    shop.until(12)
    assert (seen(jobs).failing_entry is not None) == is_reported


def test_jitter_takes_at_most_half_of_an_entrys_gap(shop):
    shop.job = lambda key, term: term.lost.wait(4)
    shop.rows = {7: 10}
    shop.start(jitter="10m")
    shop.until(109)
    assert shop.runs[7] == list(range(10, 101, 10))
