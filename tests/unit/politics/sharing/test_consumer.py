"""What a consumer does with its items when coordinators change, or do not answer."""

import threading
from collections.abc import Mapping
from typing import Any

from election import LeasePolicy
from election.clock import SystemClock
from election.testing import FakeClock
from politics.sharing.assignment_table import ItemAssignment, ItemOutcome
from politics.sharing.consumer import Consumer, CoordinatorLost, Notice
from politics.sharing.coordinator import FinishedItems
from politics.sharing.item_term import ItemTerm, Proof, SessionLease
from tests.support.waiting import SOON

TIMEOUT = 20.0


class FakeConnection:
    """A connection to a coordinator that answers as the test says."""

    own = False

    def __init__(self, clock: FakeClock, notice: Notice, assignments: list[ItemAssignment]) -> None:
        self.session_proof = SessionLease(clock, TIMEOUT)
        self.proof: Proof = self.session_proof
        self.clock, self.notice, self.assignments = clock, notice, assignments
        self.reported: list[Any] = []
        self.claims: dict[int, int] = {}
        self.closed = threading.Event()

    def join(self, _consumer: str, _session: int, _round: int, claims: Mapping[int, int]) -> tuple[int, int, list[int]]:
        self.claims = dict(claims)
        self.session_proof.prolong(self.clock.now())
        return self.notice.fence, self.notice.round, list(claims)

    def renew(self) -> None:
        self.session_proof.prolong(self.clock.now())

    def exchange(self, ended: Any, wanted: int) -> list[ItemAssignment] | None:
        self.reported += ended
        if not self.assignments and wanted:
            raise CoordinatorLost("closed")
        return [self.assignments.pop(0)] if wanted else []

    def cancel(self) -> None:
        """Nothing waits."""

    def close(self) -> None:
        self.closed.set()


class Scene:
    """A consumer and its connections. The test does what its two threads do."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.connections: dict[str, FakeConnection] = {}
        self.consumer = Consumer(
            "group", lambda notice: self.connections[notice.address], LeasePolicy(10.0), self.clock
        )

    def join(self, notice: Notice, *assignments: ItemAssignment) -> FakeConnection:
        """Let the consumer join a coordinator that has these items for it."""
        connection = self.connections[notice.address] = FakeConnection(self.clock, notice, [*assignments])
        self.consumer.hear(notice)
        self.consumer._join(notice)
        return connection

    def take(self) -> ItemTerm:
        """Return the next item, which must be there."""
        item = self.consumer.take()
        assert item
        return item


def test_a_consumer_keeps_its_item_when_its_coordinator_dies() -> None:
    """It claims the item from the next coordinator. Then the session with that one counts."""
    scene = Scene()
    first = scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    item = scene.take()
    scene.clock.advance(TIMEOUT - 1)
    second = scene.join(Notice("two", 6, 7))
    assert (first.closed.is_set(), second.claims) == (True, {3: 55})
    scene.clock.advance(TIMEOUT - 1)
    assert item.valid
    scene.clock.advance(1)
    assert not item.valid


def test_an_item_whose_session_has_run_out_is_never_ours_again() -> None:
    """We do not claim it, and its work is told to stop."""
    scene = Scene()
    scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    item = scene.take()
    scene.clock.advance(TIMEOUT)
    second = scene.join(Notice("two", 6, 7))
    assert (second.claims, item.valid, item.lost.is_set()) == ({}, False, True)


def test_a_session_is_kept_when_the_record_says_nothing_new() -> None:
    """The coordinator may have told us of the next round before the record did."""
    scene = Scene()
    connection = scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    connection.notice = Notice("one", 5, 8)
    scene.consumer._join(Notice("one", 5, 7))
    connection.closed.clear()
    scene.take()
    for old in (Notice("one", 5, 7), Notice("", 5, 7), Notice("one", 5, 8)):
        scene.consumer.hear(old)
        assert not connection.closed.is_set()
    scene.consumer.hear(Notice("", 5, 8))
    assert connection.closed.is_set()


def test_an_item_is_kept_when_the_machine_of_its_coordinator_gets_another_address() -> None:
    """The consumer claims it at the new address, and only then ends the connection to the old one."""
    scene = Scene()
    before = scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    item = scene.take()
    scene.consumer.hear(Notice("two", 5, 7))
    assert not before.closed.is_set()
    after = scene.join(Notice("two", 5, 7))
    assert (before.closed.is_set(), after.claims, item.proof) == (True, {3: 55}, after.session_proof)


def test_the_results_of_one_round_are_not_reported_in_the_next() -> None:
    """There the same numbers stand for other work."""
    scene = Scene()
    scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    scene.consumer.end(scene.take(), ItemOutcome.DONE)
    connection = scene.join(Notice("two", 6, 8), ItemAssignment(0, 66, False))
    scene.take()
    assert connection.reported == []


class Silent:
    """A connection to a coordinator that hangs as soon as somebody waits for an item."""

    own = False

    def __init__(self) -> None:
        self.proof = SessionLease(SystemClock(), 1.0)
        self.waited_for, self.cancelled = threading.Event(), threading.Event()

    def join(
        self, _consumer: str, _session: int, _number: int, _claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """Begin a session while the coordinator still answers."""
        return 1, 1, []

    def renew(self) -> None:
        """Get no answer."""
        self.waited_for.wait()
        raise CoordinatorLost("silent")

    def exchange(self, _ended: FinishedItems, _wanted: int) -> list[ItemAssignment]:
        """Wait for an answer that does not come."""
        self.waited_for.set()
        self.cancelled.wait()
        raise CoordinatorLost("cancelled")

    def cancel(self) -> None:
        """End the wait."""
        self.cancelled.set()

    close = cancel


def test_a_consumer_stops_at_once_while_it_waits_for_a_coordinator_that_hangs() -> None:
    """Also when it knows that its session is lost, and there is no other coordinator."""
    silent, looked_again = Silent(), threading.Event()
    connections = [silent]

    def connect(_notice: Notice) -> Silent:
        if connections:
            return connections.pop()
        looked_again.set()
        raise CoordinatorLost("nobody answers")

    consumer = Consumer("mailer", connect, LeasePolicy(ttl=1.0), SystemClock())
    work = threading.Thread(target=consumer.take, daemon=True)
    threads = [work, threading.Thread(target=consumer.keep, daemon=True)]
    for thread in threads:
        thread.start()
    consumer.hear(Notice("somewhere", 1, 1))
    assert looked_again.wait(SOON)
    consumer.ask_to_stop("SIGTERM")
    work.join(SOON)
    stopped = not work.is_alive()
    consumer.close()
    for thread in threads:
        thread.join(SOON)
    assert stopped
