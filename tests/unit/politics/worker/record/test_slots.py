"""The slot rules, with examples and property tests."""

import math
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from election import LeasePolicy
from election.record import Record, State
from election.rules import View
from politics.worker.record.slots import Slot, Turn, learn, may_be_lost, merge, next_turn, read_note

LENGTH = 10.0
RUNNING, DONE = Slot(7, 100.0), Slot(7, 100.0, done=True)


@pytest.mark.parametrize(
    ("known", "now", "rerun", "turn"),
    [
        (None, 50.0, True, Turn(Slot(1, 60.0), run=True)),
        (None, 50.0, False, Turn(Slot(1, 60.0), run=True)),
        (RUNNING, 95.0, True, Turn(RUNNING, run=True, takeover=True)),
        (RUNNING, 195.0, True, Turn(RUNNING, run=True, takeover=True)),
        (RUNNING, 95.0, False, Turn(DONE, run=False, given_up=(7,))),
        (RUNNING, 100.0, False, Turn(Slot(8, 110.0), run=True, given_up=(7,))),
        (DONE, 95.0, True, Turn(DONE, run=False)),
        (DONE, 99.9, False, Turn(DONE, run=False)),
        (DONE, 100.0, True, Turn(Slot(8, 110.0), run=True)),
        (DONE, 109.9, True, Turn(Slot(8, 110.0), run=True)),
        (DONE, 110.0, True, Turn(Slot(9, 120.0), run=True, skipped=1)),
        (DONE, 135.0, True, Turn(Slot(11, 140.0), run=True, skipped=3)),
        (RUNNING, 135.0, False, Turn(Slot(11, 140.0), run=True, skipped=3, given_up=(7,))),
    ],
)
def test_next_turn(known: Slot | None, now: float, rerun: bool, turn: Turn) -> None:
    assert next_turn(known, LENGTH, now, rerun=rerun) == turn


@pytest.mark.parametrize(
    ("known", "now", "rerun", "turn"),
    [
        (None, 50.0, True, Turn(Slot(1, 60.0), run=True, takeover=True)),
        (None, 50.0, False, Turn(Slot(1, 60.0), run=True, takeover=True)),
        (RUNNING, 95.0, True, Turn(RUNNING, run=True, takeover=True)),
        (DONE, 95.0, True, Turn(DONE, run=False)),
        (DONE, 135.0, True, Turn(Slot(11, 140.0), run=True, takeover=True, skipped=3)),
        (DONE, 100.0, False, Turn(Slot(8, 110.0, done=True), run=False, given_up=(8,))),
        (RUNNING, 100.0, False, Turn(Slot(8, 110.0, done=True), run=False, given_up=(7, 8))),
    ],
)
def test_next_turn_after_losing_the_record_and_the_leader(
    known: Slot | None, now: float, rerun: bool, turn: Turn
) -> None:
    assert next_turn(known, LENGTH, now, rerun=rerun, lost=True) == turn


@pytest.mark.parametrize(
    ("known", "seen", "merged"),
    [
        (None, None, None),
        (None, RUNNING, RUNNING),
        (RUNNING, None, RUNNING),
        (RUNNING, DONE, DONE),
        (DONE, RUNNING, DONE),
        (Slot(7, 100.0), Slot(7, 99.0), Slot(7, 99.0)),
        (Slot(7, 99.0), Slot(7, 100.0), Slot(7, 99.0)),
        (DONE, Slot(8, 110.0), Slot(8, 110.0)),
        (DONE, Slot(1, 10.0), Slot(1, 10.0)),
    ],
)
def test_merge(known: Slot | None, seen: Slot | None, merged: Slot | None) -> None:
    assert merge(known, seen) == merged


@pytest.mark.parametrize(
    "note",
    [
        {},
        {"slot": 7, "work": "running"},
        {"slot": 7, "left_ms": 10},
        {"work": "done", "left_ms": 10},
        {"slot": "7", "work": "done", "left_ms": 10},
        {"slot": True, "work": "done", "left_ms": 10},
        {"slot": 7, "work": "asleep", "left_ms": 10},
        {"slot": 7, "work": ["done"], "left_ms": 10},
        {"slot": 7, "work": "done", "left_ms": 1.5},
        {"slot": 7, "work": "done", "left_ms": None},
        {"slot": 7, "work": "done", "left_ms": 10**400},
        {"slot": 7, "work": "done", "left_ms": -(10**400)},
        {"slot": 10**400, "work": "done", "left_ms": 10},
        {"slot": -1, "work": "done", "left_ms": 10},
    ],
)
def test_metadata_without_a_slot_is_ignored(note: dict[str, Any]) -> None:
    assert read_note(note, 50.0, LENGTH) is None


NOTE = {"slot": 8, "work": "running", "left_ms": 10_000}
SEEN = Record(fence=1, holder="other", seq=3, ttl_ms=10_000, state=State.HELD, note=NOTE)
MINE = replace(SEEN, holder="me")


@pytest.mark.parametrize(
    ("known", "seen", "attempt", "learned"),
    [
        (None, None, None, None),
        (DONE, None, None, DONE),
        (None, SEEN, None, Slot(8, 110.0)),
        (DONE, SEEN, None, Slot(8, 110.0)),
        (DONE, replace(SEEN, state=State.VACANT), None, Slot(8, 110.0)),
        (DONE, replace(SEEN, note={}), None, DONE),
        (DONE, MINE, (3, 95.0), DONE),
        (None, MINE, (3, 95.0), None),
        (DONE, MINE, (4, 95.0), Slot(8, 110.0)),
        (DONE, SEEN, (3, 95.0), Slot(8, 110.0)),
    ],
)
def test_learn_ignores_our_unconfirmed_takeover(
    known: Slot | None, seen: Record | None, attempt: tuple[int, float] | None, learned: Slot | None
) -> None:
    view = View(attempt=attempt).see(seen, "version", 100.0)
    assert learn(known, view, "me", LENGTH) == learned


@pytest.mark.parametrize(
    ("known", "state", "now", "lost"),
    [
        (None, None, 100.0, False),
        (DONE, None, 100.0, True),
        (None, State.VACANT, 100.0, False),
        (None, State.VACANT, 109.8, False),
        (None, State.VACANT, 109.9, True),
        (DONE, State.VACANT, 100.0, True),
        (DONE, State.HELD, 200.0, False),
        (DONE, State.OPEN, 200.0, False),
    ],
)
def test_may_be_lost(known: Slot | None, state: State | None, now: float, lost: bool) -> None:
    record = None if state is None else replace(SEEN, state=state)
    view = View().see(record, "version", 100.0)
    assert may_be_lost(known is not None, view, LeasePolicy(10.0, drift=0.01), now) is lost


slots = st.builds(Slot, st.integers(1, 1000), st.floats(0, 1e6), st.booleans())
times = st.floats(0, 1e6)
lengths = st.floats(0.1, 1e5)


@given(slots, times, times)
def test_metadata_round_trips_across_clocks(slot: Slot, written: float, received: float) -> None:
    read = read_note(slot.note(written), received, math.inf)
    assert read is not None
    assert (read.number, read.done) == (slot.number, slot.done)
    assert read.ends - received == pytest.approx(slot.ends - written, abs=0.001)


@given(slots, slots, slots)
def test_merge_keeps_done_and_the_earliest_end_in_any_order(a: Slot, b: Slot, c: Slot) -> None:
    looks = [Slot(a.number, look.ends, look.done) for look in (a, b, c)]
    known: Slot | None = None
    for look in looks:
        known = merge(known, look)
    assert known == Slot(a.number, min(look.ends for look in looks), any(look.done for look in looks))


@given(st.none() | slots, lengths, times, st.booleans(), st.booleans())
def test_slot_reruns_only_as_a_takeover(known: Slot | None, length: float, now: float, rerun: bool, lost: bool) -> None:
    turn = next_turn(known, length, now, rerun=rerun, lost=lost)
    assert turn.takeover or not turn.run or not lost
    if known is None:
        assert turn.run
        return
    assert turn.slot.number >= known.number
    if turn.run and turn.slot.number == known.number:
        assert turn.takeover
        assert rerun
        assert not known.done
    assert not (known.done and turn.slot.number == known.number and not turn.slot.done)
    assert turn.skipped == max(0, turn.slot.number - known.number - 1)


@given(lengths, times, st.lists(st.tuples(st.floats(0, 5), st.booleans(), st.booleans()), max_size=30))
def test_slot_grid_never_drifts(length: float, start: float, leaders: list[tuple[float, bool, bool]]) -> None:
    first = next_turn(None, length, start, rerun=True).slot
    slot, now = first, start
    for late, done, rerun in leaders:
        now += late * length
        known = Slot(slot.number, slot.ends, slot.done or done)
        turn = next_turn(known, length, now, rerun=rerun)
        slot = turn.slot
        assert slot.ends == pytest.approx(first.ends + (slot.number - 1) * length, rel=1e-9)
        # A new slot is always the current one.
        if turn.run and not turn.takeover:
            assert slot.ends - length == pytest.approx(now, abs=length * 1.001)
            assert slot.ends >= now - 1e-6 * max(now, 1)
