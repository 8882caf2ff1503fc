"""Which schedule an entry follows, given what this process has learned and what the record says. Times are seconds."""

import itertools

import pytest

from politics.scheduling.each.versions import Versions
from politics.worker.cron.schedule import Cron, Every, Manual
from politics.worker.cron.state import RAN, Tick

OLD = Every(10)
NEW = Every(7)


def recorded(at, following):
    return Tick(1000 * at, RAN, following=1000 * following)


def settled(schedule):
    return Versions(schedule, unrecorded=())


def ticks_after(known, versions, *, is_retired=False):
    schedule = versions.to_follow(known, is_retired=is_retired)
    return [tick // 1000 for tick in itertools.islice(schedule.after(known.passed), 4)]


def test_each_version_counts_from_when_it_was_learned():
    versions = settled(OLD).after_learning(Manual(), 25_000).after_learning(NEW, 45_000)
    assert ticks_after(recorded(0, 10), versions) == [10, 20, 49, 56]


def test_edit_that_another_process_has_recorded_counts_from_its_record():
    versions = settled(OLD).after_learning(NEW, 45_000)
    assert ticks_after(recorded(21, 28), versions) == [28, 35, 42, 49]


def test_only_the_next_tick_of_an_unseen_version_is_made_up_for():
    assert ticks_after(recorded(0, 10), Versions.first(NEW, 45_000)) == [10, 49, 56, 63]


def test_versions_that_were_learned_after_an_unseen_one_keep_their_ticks():
    versions = Versions.first(NEW, 25_000).after_learning(Every(60), 40_000)
    assert ticks_after(recorded(0, 10), versions) == [10, 28, 35, 60]
    assert ticks_after(recorded(26, 30), versions) == [60, 120, 180, 240]  # the record is newer than `NEW`


@pytest.mark.parametrize(
    ("schedule", "restart", "expected"),
    [
        ("0 9 * * *", 28, [33, 57]),
        ("0 9 * * *", 34, [27, 57]),
        ("0 23 * * *", 28, [47, 71]),
        ("0 2 * * *", 28, [27, 50]),
    ],
)
def test_report_that_is_moved_during_a_downtime_runs_once_a_day(schedule, restart, expected):
    """The report last ran at 03:00 on the first day. These times are hours."""
    ticks = ticks_after(recorded(3 * 3600, 27 * 3600), Versions.first(Cron(schedule), restart * 3_600_000))
    assert [tick / 3600 for tick in ticks[:2]] == expected


def test_restarted_process_catches_up_on_an_unchanged_schedule():
    assert ticks_after(recorded(0, 10), Versions.first(OLD, 45_000)) == [10, 20, 30, 40]


def test_returning_entry_has_no_ticks_from_its_absence():
    assert ticks_after(recorded(0, 10), Versions.first(OLD, 45_000), is_retired=True) == [50, 60, 70, 80]


def test_returning_entry_keeps_its_ticks_if_it_is_edited_before_its_return_is_recorded():
    versions = settled(OLD).after_learning(OLD, 45_000).after_learning(NEW, 65_000).after_removal(15_000)
    assert ticks_after(recorded(0, 10), versions, is_retired=True) == [50, 60, 70, 77]


def test_edit_from_before_a_removal_does_not_bring_the_entry_back():
    versions = settled(OLD).after_learning(NEW, 5000).after_removal(15_000)
    assert versions.is_disputed(recorded(0, 10), is_retired=True)


@pytest.mark.parametrize(
    ("known", "is_retired", "is_disputed"),
    [
        (recorded(0, 10), False, False),
        (recorded(0, 7), False, True),
        (recorded(0, 10), True, True),
        (None, False, False),
    ],
)
def test_process_stands_by_only_if_it_has_learned_nothing_since_it_agreed(known, is_retired, is_disputed):
    assert settled(OLD).is_disputed(known, is_retired=is_retired) == is_disputed
    assert not settled(OLD).after_learning(OLD, 5000).is_disputed(known, is_retired=is_retired)


@pytest.mark.parametrize(
    ("known", "is_retired", "is_kept"),
    [
        (recorded(42, 49), False, False),
        (recorded(42, 49), True, True),
        (recorded(40, 50), False, True),  # the old schedule
        (recorded(35, 42), False, True),  # a tick from before the edit has yet to run
        (None, False, True),
    ],
)
def test_versions_are_kept_until_the_record_has_caught_up(known, is_retired, is_kept):
    versions = settled(OLD).after_learning(NEW, 45_000)
    assert bool(versions.after_reading(known, is_retired=is_retired).unrecorded) == is_kept


def test_ticks_of_an_edit_that_was_undone_before_any_write_are_kept():
    daily = Every(86_400)
    known = recorded(0, 86_400)
    versions = settled(daily).after_learning(OLD, 5000).after_learning(daily, 25_000)
    assert ticks_after(known, versions.after_reading(known, is_retired=False))[:3] == [10, 20, 86_400]


def test_ticks_that_such_an_edit_has_withdrawn_stay_withdrawn():
    known = recorded(0, 10)
    versions = settled(OLD).after_learning(Manual(), 5000).after_learning(OLD, 25_000)
    assert ticks_after(known, versions.after_reading(known, is_retired=False))[:2] == [30, 40]


def test_time_up_to_the_edit_is_accounted_for_once_its_ticks_have_run():
    timeline = settled(OLD).after_learning(NEW, 15_000).to_follow(recorded(0, 10), is_retired=False)
    assert timeline.account_for_edits(recorded(0, 10)).passed == 0
    assert timeline.account_for_edits(recorded(10, 20)).passed == 15_000
