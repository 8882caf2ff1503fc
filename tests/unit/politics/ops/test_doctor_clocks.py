"""Findings about clock skew between leaders and this host."""

from typing import Any

import pytest

from election.record import Record, State
from politics.ops.doctor.clocks import ClockSkew, TimedRead, check_clocks, compare
from politics.ops.doctor.findings import Level

TICK = {"tick": 1000, "work": "ran"}


def timed_read(started: float, at: float, *, seq: int = 1, state: State = State.HELD, note: Any = None) -> TimedRead:
    """A 0.1 s read, started at local time `started`, of a record written at `at` on the leader's clock."""
    record = Record(7, "me", seq, 10_000, state, "web-1", 4711, at_ms=round(at * 1000), note=note or {})
    return TimedRead("bills", record, started, started + 0.1)


@pytest.mark.parametrize(
    ("before", "after", "ahead"),
    [
        ([timed_read(100.0, 98.0)], [timed_read(104.0, 102.0, seq=2)], [0.0]),  # written between the two reads
        ([timed_read(100.0, 138.0)], [timed_read(104.0, 142.1, seq=2)], [38.0]),  # ahead of the second
        ([timed_read(100.0, 68.0)], [timed_read(104.0, 72.0, seq=2)], [-28.0]),  # behind the first
        ([timed_read(100.0, 98.0)], [timed_read(104.0, 98.0)], []),  # not renewed meanwhile: inconclusive
        ([timed_read(100.0, 142.1)], [timed_read(104.0, 142.1)], [38.0]),  # not renewed, but written in our future
        ([], [timed_read(104.0, 20.0)], []),  # its leader may be dead
        ([timed_read(100.0, 98.0)], [timed_read(104.0, 142.1, seq=2, state=State.OPEN)], []),  # no leader
    ],
)
def test_only_provable_skew_is_measured(before: list[TimedRead], after: list[TimedRead], ahead: list[float]) -> None:
    assert [skew.ahead for skew in compare(before, after)] == pytest.approx(ahead)


def test_schedule_is_detected_from_the_record() -> None:
    before = [timed_read(100.0, 98.0)]
    assert [skew.scheduled for skew in compare(before, [timed_read(104.0, 102.0, seq=2, note=TICK)])] == [True]
    assert [skew.scheduled for skew in compare(before, [timed_read(104.0, 102.0, seq=2)])] == [False]


@pytest.mark.parametrize(
    ("ahead", "scheduled", "level", "text"),
    [
        (1.9, True, Level.FINE, "within 2 s"),
        (-1.9, True, Level.FINE, "within 2 s"),
        (30.0, True, Level.ADVICE, "web-1:4711 is 30 s ahead"),
        (-30.0, False, Level.ADVICE, "web-1:4711 is 30 s behind"),
        (-90.0, False, Level.ADVICE, "web-1:4711 is 90 s behind"),
        (
            -90.0,
            True,
            Level.DANGER,
            "90 s behind this host: ticks",
        ),
    ],
)
def test_large_skew_is_advice_and_a_danger_with_a_schedule(
    ahead: float, scheduled: bool, level: Level, text: str
) -> None:
    (finding,) = check_clocks([ClockSkew("bills", "web-1:4711", ahead, scheduled)])
    assert (finding.level, text in finding.text) == (level, True), finding
    assert bool(finding.remedy) == (level is not Level.FINE)
