"""Assignment and reassignment of items."""

import math

import pytest

from politics.sharing.assignment_table import (
    FENCES_PER_LEADER,
    FIRST_RETRY_SECONDS,
    AssignmentTable,
    ItemAssignment,
    ItemOutcome,
    ReturnedItem,
    first_fence,
)
from politics.sharing.progress import WINDOW_ITEMS, Progress

pytestmark = pytest.mark.slow

TIMEOUT, FENCE = 10.0, first_fence(7)


def table(progress: Progress | None = None, size: int = 4, now: float = 0.0, reassign: bool = True) -> AssignmentTable:
    """A table with new sessions for consumers a and b."""
    made = AssignmentTable(progress or Progress(), size=size, fence=FENCE, timeout=TIMEOUT, now=now, reassign=reassign)
    for consumer in "ab":
        made.join(consumer, f"host:{consumer}", {}, now)
    return made


def numbers(assignments: list[ItemAssignment]) -> list[int]:
    return [assignment.number for assignment in assignments]


def test_items_are_assigned_once_in_order_with_increasing_fences() -> None:
    items = table()
    assignments = items.assign("a", 1, 0) + items.assign("b", 2, 0) + items.assign("a", 5, 0)
    assert numbers(assignments) == [0, 1, 2, 3]
    assert [assignment.fence for assignment in assignments] == [FENCE + n for n in (1, 2, 3, 4)]
    assert not any(assignment.takeover for assignment in assignments)
    assert items.assign("b", 1, 0) == []


def test_table_finishes_in_any_order_and_ignores_duplicate_reports() -> None:
    items = table()
    for left, (number, fence, *_) in reversed([*enumerate(items.assign("a", 4, 0))]):
        assert not items.complete
        for _ in range(2):
            items.end("a", number, fence, ItemOutcome.DONE, 0)
            assert items.progress().unfinished() == list(range(left))
    assert items.complete
    assert items.progress() == Progress(4, 4)


@pytest.mark.parametrize("silent", [False, True], ids=["left", "unresponsive"])
def test_items_of_an_ended_session_are_reassigned_as_takeovers(silent: bool) -> None:
    items = table()
    (first,) = items.assign("a", 1, 0)
    items.renew("b", 5)
    if silent:
        assert items.due(5) == TIMEOUT
        assert numbers(items.assign("b", 1, TIMEOUT - 0.1)) == [1]
        now = TIMEOUT
    else:
        items.leave("a", now := 5)
    assert items.assign("b", 1, now) == [ItemAssignment(0, first.fence + 2 - (not silent), takeover=True)]
    assert items.returns == [ReturnedItem(0, f"host:a has {'been silent' if silent else 'ended'}", reassign=True)]
    assert not items.renew("a", now)


def test_late_result_counts_unless_the_item_was_reassigned() -> None:
    items = table()
    mine = items.assign("a", 2, 0)
    items.renew("b", 5)
    assert numbers(items.assign("b", 1, TIMEOUT)) == [0]
    for number, fence, *_ in mine:
        items.end("a", number, fence, ItemOutcome.DONE, TIMEOUT)
    assert items.progress().unfinished() == [0]


def test_failed_item_backs_off_and_goes_to_other_consumers_first() -> None:
    items = table(size=1)
    (assignment,) = items.assign("a", 1, 0)
    items.end("a", 0, assignment.fence, ItemOutcome.FAILED, 0)
    assert (items.assign("b", 1, 0), items.due(0)) == ([], FIRST_RETRY_SECONDS)
    assert items.assign("a", 1, FIRST_RETRY_SECONDS) == []
    (assignment,) = items.assign("b", 1, FIRST_RETRY_SECONDS)
    assert assignment.takeover
    items.end("b", 0, assignment.fence, ItemOutcome.FAILED, FIRST_RETRY_SECONDS)
    assert items.assign("a", 1, 2.9 * FIRST_RETRY_SECONDS) == []
    assert items.assign("a", 1, 3 * FIRST_RETRY_SECONDS)


def test_interrupted_item_counts_as_done_without_reassignment() -> None:
    items = table(reassign=False, size=2)
    items.assign("a", 1, 0)
    items.leave("a", 0)
    assert items.returns == [ReturnedItem(0, "host:a has ended", reassign=False)]
    assert numbers(items.assign("b", 2, 0)) == [1]


OLD = Progress(mark=1, assigned=5, done=0b100, free=(4,))
"""From a previous leader: 0 and 3 are done, 4 is free, and 1 and 2 are in doubt."""


def test_new_leader_waits_only_for_items_in_doubt() -> None:
    items = table(OLD, size=7)
    assert [assignment[::2] for assignment in items.assign("a", 9, 0)] == [(4, True), (5, False), (6, False)]
    assert items.assign("b", 9, TIMEOUT - 0.1) == []
    items.renew("b", TIMEOUT - 0.1)
    assert [assignment[::2] for assignment in items.assign("b", 2, TIMEOUT)] == [(1, True), (2, True)]


def test_result_for_an_item_in_doubt_counts_only_if_unclaimed() -> None:
    items = table(Progress(assigned=2), size=2)
    for number in (0, 1):
        items.end("a", number, 55, ItemOutcome.DONE, 1.0)
    assert items.join("b", "host:b", {1: 56}, 2.0) == [1]
    assert items.progress().unfinished() == [0, 1]
    items.renew("b", 9.0)
    items.expire(TIMEOUT)
    assert (items.progress().unfinished(), items.returns) == ([1], [])


def test_only_items_in_doubt_can_be_claimed() -> None:
    items = table(OLD, size=7)
    assert items.join("c", "host:c", {1: 55, 3: 56, 4: 57}, 1.0) == [1]
    assert items.join("d", "host:d", {1: 55, 2: 58}, 1.0) == [2]
    items.end("c", 1, 55, ItemOutcome.DONE, 2.0)
    assert items.progress().mark == 2
    items.renew("b", 9.0)
    assert numbers(items.assign("b", 9, TIMEOUT)) == [4, 5, 6]


def test_expired_session_gets_no_items() -> None:
    items = table(size=1)
    with pytest.raises(LookupError):
        items.assign("a", 1, TIMEOUT)
    items.join("a", "host:a", {}, TIMEOUT)
    assert numbers(items.assign("a", 1, TIMEOUT)) == [0]


def test_new_session_keeps_only_claimed_items() -> None:
    items = table()
    (known,), _lost = items.assign("a", 1, 0), items.assign("a", 1, 0)
    assert items.join("a", "host:a", {0: known.fence, 3: 1}, 1.0) == [0]
    assert numbers(items.assign("b", 1, 1.0)) == [1]


def test_leaders_own_session_never_expires_and_its_items_are_recorded_as_free() -> None:
    items = table()
    items.join("me", "host:me", {}, 0, own=True)
    assert numbers(items.assign("me", 1, 0) + items.assign("a", 1, 0)) == [0, 1]
    assert items.progress("me") == Progress(0, 2, 0, (0,))
    items.expire(1000 * TIMEOUT)
    assert list(items.sessions) == ["me"]
    assert items.due(1000 * TIMEOUT) == math.inf


def test_assignments_stay_within_the_window() -> None:
    items = table(size=3 * WINDOW_ITEMS)
    first, *_ = items.assign("a", 3 * WINDOW_ITEMS, 0)
    assert items.progress().assigned == WINDOW_ITEMS
    items.end("a", 0, first.fence, ItemOutcome.DONE, 0)
    assert numbers(items.assign("a", 9, 0)) == [WINDOW_ITEMS]


def test_leader_stops_assigning_when_out_of_fencing_tokens() -> None:
    items = table(size=FENCES_PER_LEADER)
    items.fence += FENCES_PER_LEADER - 2
    assert (numbers(items.assign("a", 5, 0)), items.out_of_fences) == ([0], True)
    assert items.assign("a", 1, 0) == []
    assert first_fence(8) > items.fence
    assert first_fence(2**43 - 1) < 2**63
