"""`politics lock --once-per` after a run that had to wait for the lock or the store."""

import pytest

from election import Lock
from election.locks.rules import DUE_KEY, LAST_SUCCESS_KEY, inherited_metadata
from election.record import Record, State
from politics.cli.lock import records
from politics.ops.lock_records import is_unused, metadata_after_success, ran_within
from tests.support.commands import politics

PERIOD = 60
FIRST_TICK_MS = 1_800_000_000_000


def ms(second):
    return FIRST_TICK_MS + round(1000 * second)


def after(*runs):
    """The record after successful runs, each given as the seconds at which it was requested and started."""
    record = None
    for requested, started in runs:
        note = metadata_after_success(inherited_metadata(record), PERIOD, ms(started), started - requested)
        record = Record(7, "holder", 1, 10_000, State.OPEN, note=note)
    return record


def is_skipped(record, requested, now):
    return bool(ran_within(record, PERIOD, ms(now), now - requested))


@pytest.mark.parametrize("earlier", [[], [(-120, -120), (-60, -60)]], ids=["first run", "usual time known"])
@pytest.mark.parametrize("periods_waited", [0, 1, 5])
@pytest.mark.parametrize("late", [0, 0.5, 7, 15, 45, 53])
def test_run_that_waited_covers_exactly_the_period_in_which_it_started(earlier, periods_waited, late):
    tick = PERIOD * periods_waited
    record = after(*earlier, (0, tick + late))
    assert record.note[LAST_SUCCESS_KEY] == ms(tick + late), "`politics status` shows the real start"
    for requested in range(-5, tick + 54):  # waiters of every tick so far, and hosts that start late
        for now in (max(requested, tick + late), tick + 3 * PERIOD):  # the command may outlast its period
            assert is_skipped(record, requested, now), (requested, now)
    assert not is_skipped(record, tick + PERIOD, tick + PERIOD)
    assert not is_skipped(record, tick + PERIOD, tick + 3 * PERIOD)


@pytest.mark.parametrize("skew", [-5, 5])
def test_host_with_another_clock_skips_this_tick_and_runs_the_next(skew):
    record = after((0, 15))
    assert is_skipped(record, 0, 16 + skew)
    assert not is_skipped(record, 60, 60 + max(skew, 0))


def test_start_just_before_the_next_tick_counts_as_its_run_on_every_host():
    record = after((0, 58))
    assert all(is_skipped(record, requested, 110) for requested in range(110))
    assert not is_skipped(record, 120, 120)


def test_late_host_that_waits_into_the_next_period_is_not_repeated_at_the_usual_time():
    record = after((-120, -120), (-60, -60), (30, 62))
    assert is_skipped(record, 60, 63)
    assert not is_skipped(record, 120, 120)


def test_prompt_run_does_not_inherit_the_due_time():
    assert is_skipped(after((0, 15), (60, 60)), 100, 100)


def test_runs_that_waited_establish_the_usual_time():
    assert not is_skipped(after((0, 15), (60, 75), (150, 150)), 180, 180)


def test_record_with_a_due_time_can_be_forgotten():
    record = after((0, 15))
    assert DUE_KEY in record.note
    assert is_unused(record, PERIOD, ms(29 * 86_400))


@pytest.mark.parametrize("options", [[], ["--hold", "0.01"]], ids=["plain", "hold"])
def test_command_runs_at_the_next_tick_after_a_wait(options, monkeypatch, request):
    name, store = request.node.name, "memory://waited"
    init = records.RunRecords.__init__

    def run(requested, wait):
        def request_earlier(self, *arguments, **options):
            init(self, *arguments, **options)
            self._started -= wait

        monkeypatch.setattr(records, "wall_ms", lambda: ms(requested + wait))
        monkeypatch.setattr(records.RunRecords, "__init__", request_earlier)
        return politics("lock", name, "--store", store, "--once-per", "1m", *options, "--", "true").status

    assert [run(0, 15), run(0, 16), run(40, 0)] == [0, 77, 77]
    with Lock(name, store=store):  # another user of the lock passes the due time on
        pass
    assert [run(60, 0), run(60, 1)] == [0, 77]
