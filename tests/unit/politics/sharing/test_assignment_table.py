"""Assignment and reassignment of items."""

import math

import pytest

from politics.sharing.assignment_table import (
    FENCES,
    FIRST_PAUSE,
    AssignmentTable,
    ItemAssignment,
    ItemOutcome,
    Return,
    first_fence,
)
from politics.sharing.progress import WINDOW, Progress

TIMEOUT, FENCE = 10.0, first_fence(7)


def table(progress: Progress | None = None, size: int = 4, now: float = 0.0, again: bool = True) -> AssignmentTable:
    """A table with new sessions for consumers a and b."""
    made = AssignmentTable(progress or Progress(), size=size, fence=FENCE, timeout=TIMEOUT, now=now, again=again)
    for consumer in "ab":
        made.join(consumer, f"host:{consumer}", {}, now)
    return made


def numbers(assignments: list[ItemAssignment]) -> list[int]:
    return [assignment.number for assignment in assignments]


def test_items_are_assigned_once_in_order_with_increasing_fences() -> None:
    shared = table()
    assignments = shared.assign("a", 1, 0) + shared.assign("b", 2, 0) + shared.assign("a", 5, 0)
    assert numbers(assignments) == [0, 1, 2, 3]
    assert [assignment.fence for assignment in assignments] == [FENCE + n for n in (1, 2, 3, 4)]
    assert not any(assignment.takeover for assignment in assignments)
    assert shared.assign("b", 1, 0) == []


def test_table_finishes_in_any_order_and_ignores_duplicate_reports() -> None:
    shared = table()
    for left, (number, fence, *_) in reversed([*enumerate(shared.assign("a", 4, 0))]):
        assert not shared.over
        for _ in range(2):
            shared.end("a", number, fence, ItemOutcome.DONE, 0)
            assert shared.progress().unfinished() == list(range(left))
    assert shared.over
    assert shared.progress() == Progress(4, 4)


@pytest.mark.parametrize("silent", [False, True], ids=["left", "unresponsive"])
def test_items_of_an_ended_session_are_reassigned_as_takeovers(silent: bool) -> None:
    shared = table()
    (first,) = shared.assign("a", 1, 0)
    shared.renew("b", 5)
    if silent:
        assert shared.due(5) == TIMEOUT
        assert numbers(shared.assign("b", 1, TIMEOUT - 0.1)) == [1]
        now = TIMEOUT
    else:
        shared.leave("a", now := 5)
    assert shared.assign("b", 1, now) == [ItemAssignment(0, first.fence + 2 - (not silent), takeover=True)]
    assert shared.returns == [Return(0, f"host:a has {'been silent' if silent else 'ended'}", again=True)]
    assert not shared.renew("a", now)


def test_late_result_counts_unless_the_item_was_reassigned() -> None:
    shared = table()
    mine = shared.assign("a", 2, 0)
    shared.renew("b", 5)
    assert numbers(shared.assign("b", 1, TIMEOUT)) == [0]
    for number, fence, *_ in mine:
        shared.end("a", number, fence, ItemOutcome.DONE, TIMEOUT)
    assert shared.progress().unfinished() == [0]


def test_failed_item_backs_off_and_goes_to_other_consumers_first() -> None:
    shared = table(size=1)
    (assignment,) = shared.assign("a", 1, 0)
    shared.end("a", 0, assignment.fence, ItemOutcome.FAILED, 0)
    assert (shared.assign("b", 1, 0), shared.due(0)) == ([], FIRST_PAUSE)
    assert shared.assign("a", 1, FIRST_PAUSE) == []
    (assignment,) = shared.assign("b", 1, FIRST_PAUSE)
    assert assignment.takeover
    shared.end("b", 0, assignment.fence, ItemOutcome.FAILED, FIRST_PAUSE)
    assert shared.assign("a", 1, 2.9 * FIRST_PAUSE) == []
    assert shared.assign("a", 1, 3 * FIRST_PAUSE)


def test_interrupted_item_counts_as_done_without_reassignment() -> None:
    shared = table(again=False, size=2)
    shared.assign("a", 1, 0)
    shared.leave("a", 0)
    assert shared.returns == [Return(0, "host:a has ended", again=False)]
    assert numbers(shared.assign("b", 2, 0)) == [1]


OLD = Progress(mark=1, assigned=5, done=0b100, free=(4,))
"""From a previous leader: 0 and 3 are done, 4 is free, and 1 and 2 are in doubt."""


def test_new_leader_waits_only_for_items_in_doubt() -> None:
    shared = table(OLD, size=7)
    assert [assignment[::2] for assignment in shared.assign("a", 9, 0)] == [(4, True), (5, False), (6, False)]
    assert shared.assign("b", 9, TIMEOUT - 0.1) == []
    shared.renew("b", TIMEOUT - 0.1)
    assert [assignment[::2] for assignment in shared.assign("b", 2, TIMEOUT)] == [(1, True), (2, True)]


def test_result_for_an_item_in_doubt_counts_only_if_unclaimed() -> None:
    shared = table(Progress(assigned=2), size=2)
    for number in (0, 1):
        shared.end("a", number, 55, ItemOutcome.DONE, 1.0)
    assert shared.join("b", "host:b", {1: 56}, 2.0) == [1]
    assert shared.progress().unfinished() == [0, 1]
    shared.renew("b", 9.0)
    shared.expire(TIMEOUT)
    assert (shared.progress().unfinished(), shared.returns) == ([1], [])


def test_only_items_in_doubt_can_be_claimed() -> None:
    shared = table(OLD, size=7)
    assert shared.join("c", "host:c", {1: 55, 3: 56, 4: 57}, 1.0) == [1]
    assert shared.join("d", "host:d", {1: 55, 2: 58}, 1.0) == [2]
    shared.end("c", 1, 55, ItemOutcome.DONE, 2.0)
    assert shared.progress().mark == 2
    shared.renew("b", 9.0)
    assert numbers(shared.assign("b", 9, TIMEOUT)) == [4, 5, 6]


def test_expired_session_gets_no_items() -> None:
    shared = table(size=1)
    with pytest.raises(LookupError):
        shared.assign("a", 1, TIMEOUT)
    shared.join("a", "host:a", {}, TIMEOUT)
    assert numbers(shared.assign("a", 1, TIMEOUT)) == [0]


def test_new_session_keeps_only_claimed_items() -> None:
    shared = table()
    (known,), _lost = shared.assign("a", 1, 0), shared.assign("a", 1, 0)
    assert shared.join("a", "host:a", {0: known.fence, 3: 1}, 1.0) == [0]
    assert numbers(shared.assign("b", 1, 1.0)) == [1]


def test_leaders_own_session_never_expires_and_its_items_are_recorded_as_free() -> None:
    shared = table()
    shared.join("me", "host:me", {}, 0, own=True)
    assert numbers(shared.assign("me", 1, 0) + shared.assign("a", 1, 0)) == [0, 1]
    assert shared.progress("me") == Progress(0, 2, 0, (0,))
    shared.expire(1000 * TIMEOUT)
    assert list(shared.sessions) == ["me"]
    assert shared.due(1000 * TIMEOUT) == math.inf


def test_assignments_stay_within_the_window() -> None:
    shared = table(size=3 * WINDOW)
    first, *_ = shared.assign("a", 3 * WINDOW, 0)
    assert shared.progress().assigned == WINDOW
    shared.end("a", 0, first.fence, ItemOutcome.DONE, 0)
    assert numbers(shared.assign("a", 9, 0)) == [WINDOW]


def test_leader_stops_assigning_when_out_of_fencing_tokens() -> None:
    shared = table(size=FENCES)
    shared.fence += FENCES - 2
    assert (numbers(shared.assign("a", 5, 0)), shared.spent) == ([0], True)
    assert shared.assign("a", 1, 0) == []
    assert first_fence(8) > shared.fence
    assert first_fence(2**43 - 1) < 2**63
