"""How a consumer handles coordinator changes and outages."""

import threading
from collections.abc import Mapping
from typing import Any

import pytest

from election import LeasePolicy
from election.clock import SystemClock
from election.testing import FakeClock
from politics.sharing.assignment_table import ItemAssignment, ItemOutcome
from politics.sharing.connections import coordinator_request
from politics.sharing.consumer import Consumer, CoordinatorInfo, CoordinatorLost
from politics.sharing.coordinator import FinishedItems
from politics.sharing.item_term import ItemTerm, Proof, SessionLease
from tests.support.waiting import SOON

pytestmark = pytest.mark.slow

TIMEOUT = 20.0


class FakeConnection:
    """A connection with scripted responses."""

    own = False

    def __init__(self, clock: FakeClock, info: CoordinatorInfo, assignments: list[ItemAssignment]) -> None:
        self.session_proof = SessionLease(clock, TIMEOUT)
        self.proof: Proof = self.session_proof
        self.clock, self.info, self.assignments = clock, info, assignments
        self.reported: list[Any] = []
        self.claims: dict[int, int] = {}
        self.closed = threading.Event()

    def join(self, _consumer: str, _session: int, _round: int, claims: Mapping[int, int]) -> tuple[int, int, list[int]]:
        self.claims = dict(claims)
        self.session_proof.extend(self.clock.now())
        return self.info.fence, self.info.round, list(claims)

    def renew(self) -> None:
        self.session_proof.extend(self.clock.now())

    def exchange(self, finished: Any, wanted: int) -> list[ItemAssignment] | None:
        self.reported += finished
        if not self.assignments and wanted:
            raise CoordinatorLost("closed")
        return [self.assignments.pop(0)] if wanted else []

    def cancel(self) -> None:
        pass

    def close(self) -> None:
        self.closed.set()


class Fixture:
    """A consumer and its connections, driven by the test instead of by threads."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.connections: dict[str, FakeConnection] = {}
        self.consumer = Consumer("group", lambda info: self.connections[info.address], LeasePolicy(10.0), self.clock)

    def join(self, info: CoordinatorInfo, *assignments: ItemAssignment) -> FakeConnection:
        """Join a coordinator that will hand out these assignments."""
        connection = self.connections[info.address] = FakeConnection(self.clock, info, [*assignments])
        self.consumer.follow(info)
        self.consumer._join(info)
        return connection

    def take(self) -> ItemTerm:
        item = self.consumer.take()
        assert item
        return item


def test_item_is_claimed_from_the_next_coordinator() -> None:
    fixture = Fixture()
    first = fixture.join(CoordinatorInfo("one", 5, 7), ItemAssignment(3, 55, False))
    item = fixture.take()
    fixture.clock.advance(TIMEOUT - 1)
    second = fixture.join(CoordinatorInfo("two", 6, 7))
    assert (first.closed.is_set(), second.claims) == (True, {3: 55})
    fixture.clock.advance(TIMEOUT - 1)
    assert item.valid
    fixture.clock.advance(1)
    assert not item.valid


def test_item_is_lost_permanently_when_its_session_expires() -> None:
    fixture = Fixture()
    fixture.join(CoordinatorInfo("one", 5, 7), ItemAssignment(3, 55, False))
    item = fixture.take()
    fixture.clock.advance(TIMEOUT)
    second = fixture.join(CoordinatorInfo("two", 6, 7))
    assert (second.claims, item.valid, item.lost.is_set()) == ({}, False, True)


def test_stale_record_does_not_close_the_session() -> None:
    fixture = Fixture()
    connection = fixture.join(CoordinatorInfo("one", 5, 7), ItemAssignment(3, 55, False))
    connection.info = CoordinatorInfo("one", 5, 8)
    fixture.consumer._join(CoordinatorInfo("one", 5, 7))
    connection.closed.clear()
    fixture.take()
    for old in (CoordinatorInfo("one", 5, 7), CoordinatorInfo("", 5, 7), CoordinatorInfo("one", 5, 8)):
        fixture.consumer.follow(old)
        assert not connection.closed.is_set()
    fixture.consumer.follow(CoordinatorInfo("", 5, 8))
    assert connection.closed.is_set()


def test_item_is_kept_when_the_coordinator_changes_address() -> None:
    fixture = Fixture()
    before = fixture.join(CoordinatorInfo("one", 5, 7), ItemAssignment(3, 55, False))
    item = fixture.take()
    fixture.consumer.follow(CoordinatorInfo("two", 5, 7))
    assert not before.closed.is_set()
    after = fixture.join(CoordinatorInfo("two", 5, 7))
    assert (before.closed.is_set(), after.claims, item.proof) == (True, {3: 55}, after.session_proof)


def test_results_are_not_reported_in_the_next_round() -> None:
    fixture = Fixture()
    fixture.join(CoordinatorInfo("one", 5, 7), ItemAssignment(3, 55, False))
    fixture.consumer.end(fixture.take(), ItemOutcome.DONE)
    connection = fixture.join(CoordinatorInfo("two", 6, 8), ItemAssignment(0, 66, False))
    fixture.take()
    assert connection.reported == []


class HungConnection:
    """A connection whose coordinator hangs at the first `exchange`."""

    own = False

    def __init__(self) -> None:
        self.proof = SessionLease(SystemClock(), 1.0)
        self.waited_for, self.cancelled = threading.Event(), threading.Event()

    def join(
        self, _consumer: str, _session: int, _number: int, _claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        return 1, 1, []

    def renew(self) -> None:
        self.waited_for.wait()
        raise CoordinatorLost("silent")

    def exchange(self, _ended: FinishedItems, _wanted: int) -> list[ItemAssignment]:
        self.waited_for.set()
        self.cancelled.wait()
        raise CoordinatorLost("cancelled")

    def cancel(self) -> None:
        self.cancelled.set()

    close = cancel


def test_stop_interrupts_a_request_to_a_hung_coordinator() -> None:
    hung, reconnected = HungConnection(), threading.Event()
    connections = [hung]

    def connect(_notice: CoordinatorInfo) -> HungConnection:
        if connections:
            return connections.pop()
        reconnected.set()
        raise CoordinatorLost("nobody answers")

    consumer = Consumer("mailer", connect, LeasePolicy(ttl=1.0), SystemClock())
    work = threading.Thread(target=consumer.take, daemon=True)
    threads = [work, threading.Thread(target=consumer.keep_session, daemon=True)]
    for thread in threads:
        thread.start()
    consumer.follow(CoordinatorInfo("somewhere", 1, 1))
    assert reconnected.wait(SOON)
    consumer.ask_to_stop("SIGTERM")
    work.join(SOON)
    stopped = not work.is_alive()
    consumer.close()
    for thread in threads:
        thread.join(SOON)
    assert stopped


@pytest.mark.parametrize(
    ("errors", "warns"),
    [
        ([TimeoutError, TimeoutError], True),
        ([LookupError, LookupError], False),
        ([LookupError, TimeoutError], False),
        ([TimeoutError, LookupError, TimeoutError], False),
        ([LookupError, TimeoutError, TimeoutError], True),
    ],
)
def test_warning_needs_a_leader_that_has_not_responded(
    caplog: pytest.LogCaptureFixture, errors: list[type[Exception]], warns: bool
) -> None:
    """A leader responds with `LookupError` if the round has just ended."""
    fixture = Fixture()
    for number, error in enumerate(errors):
        fixture.consumer.follow(CoordinatorInfo("one", 5, number))
        with pytest.raises(CoordinatorLost) as lost, coordinator_request():
            raise error
        fixture.consumer._on_connection_lost(None, lost.value)
        fixture.clock.advance(60)
    assert ("no response" in caplog.text) is warns
