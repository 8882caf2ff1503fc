"""When a coordinator keeps, prolongs and ends the sessions of consumers."""

import pytest

from election import LeaseTerm
from politics.sharing.assignment_table import AssignmentTable, first_fence
from politics.sharing.coordinator import Coordinator, SessionStream
from politics.sharing.progress import Progress
from tests.support.fakes import World

TIMEOUT = 20.0


@pytest.fixture
def lead() -> LeaseTerm:
    """The lease of a leader."""
    return World().leader()


@pytest.fixture
def coordinator(lead: LeaseTerm) -> Coordinator:
    """A coordinator with four items, and no consumer yet."""
    table = AssignmentTable(Progress(), size=4, fence=first_fence(lead.fence), timeout=TIMEOUT, now=lead._clock.now())
    return Coordinator(
        lead, table, 7, "own", works=True, record=lambda: lead.valid, clock=lead._clock, returned=lambda _returns: None
    )


def items(coordinator: Coordinator) -> dict[str, list[int]]:
    """The items of each process."""
    found: dict[str, list[int]] = coordinator.look()["hands"]
    return found


def test_a_session_ends_when_its_connection_is_closed_in_order(coordinator: Coordinator) -> None:
    """Then the consumer has left. If the connection breaks, it may go on with its item."""
    for consumer, left, stays in (("a", False, True), ("b", True, False)):
        session = SessionStream(coordinator, consumer, f"host:{consumer}", 0, {})
        assert session.next_batch() == [coordinator.lead.fence, 7, []]
        (assignment,) = coordinator.exchange(consumer, [], 1) or [None]
        assert assignment
        assert session.next_batch() == []
        session.left = left
        session.cancel()
        assert items(coordinator).get(f"host:{consumer}") == ([assignment.number] if stays else None)


def test_a_consumer_cannot_end_a_session_that_it_never_knew_of(coordinator: Coordinator) -> None:
    """It got no answer in time, and closed the connection. It still works on an item of its earlier session."""
    SessionStream(coordinator, "a", "host:a", 0, {}).next_batch()
    (assignment,) = coordinator.exchange("a", [], 1) or [None]
    assert assignment
    again = SessionStream(coordinator, "a", "host:a", 7, {assignment.number: assignment.fence})
    assert again.next_batch() == [coordinator.lead.fence, 7, [0]]
    again.left = True
    again.cancel()
    assert items(coordinator) == {"host:a": [0]}


def test_what_a_consumer_asked_in_an_earlier_session_is_refused(coordinator: Coordinator) -> None:
    """It gets no item, nothing counts as done, and its old claims change nothing."""
    SessionStream(coordinator, "a", "host:a", 7, {}, 2).next_batch()
    with pytest.raises(LookupError):
        coordinator.exchange("a", [(0, 1, "done", None)], 1, 1)
    assert coordinator.look()["done"] == 0
    (assignment,) = coordinator.exchange("a", [], 1, 2) or [None]
    assert assignment
    with pytest.raises(LookupError):
        SessionStream(coordinator, "a", "host:a", 7, {}, 1).next_batch()
    assert items(coordinator) == {"host:a": [assignment.number]}


def test_a_coordinator_refuses_everything_after_its_lease(coordinator: Coordinator) -> None:
    """It neither prolongs sessions, nor begins new ones, nor assigns items."""
    session = SessionStream(coordinator, "a", "host:a", 0, {})
    session.next_batch()
    coordinator.lead.resign()
    with pytest.raises(LookupError):
        session.next_batch()
    with pytest.raises(LookupError):
        coordinator.exchange("a", [], 1)
    with pytest.raises(LookupError):
        SessionStream(coordinator, "b", "host:b", 0, {}).next_batch()


def test_a_leader_that_hands_over_assigns_nothing_more(coordinator: Coordinator) -> None:
    """The answer might not arrive, and the next leader would have to wait for two leases."""
    SessionStream(coordinator, "a", "host:a", 0, {}).next_batch()
    coordinator.lead.ask_to_stop("asked to stop")
    coordinator.run()
    with pytest.raises(LookupError):
        coordinator.exchange("a", [], 1)
    assert coordinator.progress() == Progress().note()
