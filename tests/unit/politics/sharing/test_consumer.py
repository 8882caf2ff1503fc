"""How a consumer handles coordinator changes and outages."""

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
    """A connection with scripted responses."""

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
        pass

    def close(self) -> None:
        self.closed.set()


class Scene:
    """A consumer and its connections, driven by the test instead of by threads."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.connections: dict[str, FakeConnection] = {}
        self.consumer = Consumer(
            "group", lambda notice: self.connections[notice.address], LeasePolicy(10.0), self.clock
        )

    def join(self, notice: Notice, *assignments: ItemAssignment) -> FakeConnection:
        """Join a coordinator that will hand out these assignments."""
        connection = self.connections[notice.address] = FakeConnection(self.clock, notice, [*assignments])
        self.consumer.hear(notice)
        self.consumer._join(notice)
        return connection

    def take(self) -> ItemTerm:
        item = self.consumer.take()
        assert item
        return item


def test_item_is_claimed_from_the_next_coordinator() -> None:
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


def test_item_is_lost_permanently_when_its_session_expires() -> None:
    scene = Scene()
    scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    item = scene.take()
    scene.clock.advance(TIMEOUT)
    second = scene.join(Notice("two", 6, 7))
    assert (second.claims, item.valid, item.lost.is_set()) == ({}, False, True)


def test_stale_record_does_not_close_the_session() -> None:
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


def test_item_is_kept_when_the_coordinator_changes_address() -> None:
    scene = Scene()
    before = scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    item = scene.take()
    scene.consumer.hear(Notice("two", 5, 7))
    assert not before.closed.is_set()
    after = scene.join(Notice("two", 5, 7))
    assert (before.closed.is_set(), after.claims, item.proof) == (True, {3: 55}, after.session_proof)


def test_results_are_not_reported_in_the_next_round() -> None:
    scene = Scene()
    scene.join(Notice("one", 5, 7), ItemAssignment(3, 55, False))
    scene.consumer.end(scene.take(), ItemOutcome.DONE)
    connection = scene.join(Notice("two", 6, 8), ItemAssignment(0, 66, False))
    scene.take()
    assert connection.reported == []


class Silent:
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
