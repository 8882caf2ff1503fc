"""The lifecycle of sessions on a coordinator."""

import pytest

from election import LeaseTerm
from politics.sharing.assignment_table import AssignmentTable, ItemAssignment, first_fence
from politics.sharing.coordinator import Coordinator, SessionStream
from politics.sharing.progress import Progress
from tests.support.fakes import World

pytestmark = pytest.mark.slow

TIMEOUT = 20.0
ROUND = 7
"""The round that the coordinator serves."""
NO_ROUND = 0
"""The round of a consumer that joins for the first time."""


@pytest.fixture
def lease_term() -> LeaseTerm:
    return World().leader()


@pytest.fixture
def coordinator(lease_term: LeaseTerm) -> Coordinator:
    """A coordinator with four items and no consumers."""
    table = AssignmentTable(
        Progress(), size=4, fence=first_fence(lease_term.fence), timeout=TIMEOUT, now=lease_term._clock.now()
    )
    return Coordinator(
        lease_term,
        table,
        ROUND,
        "own",
        works=True,
        record=lambda: lease_term.valid,
        clock=lease_term._clock,
        on_returned=lambda _returns: None,
    )


def items(coordinator: Coordinator) -> dict[str, list[int]]:
    found: dict[str, list[int]] = coordinator.status()["hands"]
    return found


def new_session(
    coordinator: Coordinator,
    consumer: str,
    *,
    round_number: int = NO_ROUND,
    claims: dict[int, int] | None = None,
    session_number: int = 1,
) -> SessionStream:
    """Return a session. Its first `next_batch` joins, the second confirms it, and later ones renew it."""
    return SessionStream(coordinator, consumer, f"host:{consumer}", round_number, claims or {}, session_number)


def take_one_item(coordinator: Coordinator, consumer: str, session_number: int = 1) -> ItemAssignment:
    assignments = coordinator.exchange(consumer, finished=[], wanted=1, session_number=session_number)
    assert assignments is not None
    (assignment,) = assignments
    return assignment


def disconnect(session: SessionStream, *, cleanly: bool) -> None:
    session.left = cleanly
    session.cancel()


@pytest.mark.parametrize("cleanly", [True, False], ids=["clean close", "broken connection"])
def test_session_ends_on_a_clean_close_but_not_on_a_broken_connection(coordinator: Coordinator, cleanly: bool) -> None:
    session = new_session(coordinator, "a")
    assert session.next_batch() == [coordinator.lease_term.fence, ROUND, []]
    item = take_one_item(coordinator, "a")
    assert session.next_batch() == []
    disconnect(session, cleanly=cleanly)
    if cleanly:
        assert "host:a" not in items(coordinator)
    else:
        assert items(coordinator) == {"host:a": [item.number]}


def test_closing_an_unconfirmed_session_keeps_its_items(coordinator: Coordinator) -> None:
    new_session(coordinator, "a").next_batch()
    item = take_one_item(coordinator, "a")
    again = new_session(coordinator, "a", round_number=ROUND, claims={item.number: item.fence})
    assert again.next_batch() == [coordinator.lease_term.fence, ROUND, [item.number]]
    disconnect(again, cleanly=True)
    assert items(coordinator) == {"host:a": [item.number]}


def test_requests_from_an_earlier_session_are_rejected(coordinator: Coordinator) -> None:
    earlier = 1
    current = 2
    new_session(coordinator, "a", round_number=ROUND, session_number=current).next_batch()
    first_item = 0
    its_fence = 1
    with pytest.raises(LookupError):
        coordinator.exchange("a", finished=[(first_item, its_fence, "done", None)], wanted=1, session_number=earlier)
    assert coordinator.status()["done"] == 0
    item = take_one_item(coordinator, "a", session_number=current)
    with pytest.raises(LookupError):
        new_session(coordinator, "a", round_number=ROUND, session_number=earlier).next_batch()
    assert items(coordinator) == {"host:a": [item.number]}


def test_all_requests_are_rejected_after_the_lease_ends(coordinator: Coordinator) -> None:
    session = new_session(coordinator, "a")
    session.next_batch()
    coordinator.lease_term.resign()
    with pytest.raises(LookupError):
        session.next_batch()
    with pytest.raises(LookupError):
        coordinator.exchange("a", finished=[], wanted=1)
    with pytest.raises(LookupError):
        new_session(coordinator, "b").next_batch()


def test_nothing_is_assigned_during_a_handover(coordinator: Coordinator) -> None:
    new_session(coordinator, "a").next_batch()
    coordinator.lease_term.ask_to_stop("asked to stop")
    coordinator.run()
    with pytest.raises(LookupError):
        coordinator.exchange("a", finished=[], wanted=1)
    assert coordinator.progress() == Progress().encode()
