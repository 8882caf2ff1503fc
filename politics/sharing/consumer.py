"""The worker's side of item distribution: a session with the current leader, and the items held in it.

A consumer keeps working while there is no leader. It tells the next coordinator what it holds and what it has finished,
and forgets a finished item only once that is recorded. So an item runs again only if its consumer died, was
unresponsive for two leases, failed, was asked to stop, or belonged to a leader whose lease ended.
"""

from __future__ import annotations

import logging
import math
import random
import secrets
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple, Protocol

from election import LeasePolicy
from election.clock import Clock
from election.retries import LogThrottle, backoff
from politics.sharing.assignment_table import AT_ONCE, ItemAssignment, ItemOutcome, batch
from politics.sharing.coordinator import FinishedItems
from politics.sharing.item_term import ItemTerm, Proof

log = logging.getLogger("politics")

LAST_WORD = 1.0
"""How long a stopping consumer waits for a coordinator to accept its last report."""
PATIENCE = 3
"""Warn when no coordinator has been reachable for this long. An election takes much less."""


class Notice(NamedTuple):
    """The coordinator that a lease record points to.

    Attributes:
        address: empty if the round is finished.
        fence: the leader's fencing token.
        round: the iteration or tick number.
        items: the item count, or None if the record has none.
    """

    address: str
    fence: int
    round: int
    items: object = None

    def is_later(self, other: Notice) -> bool:
        """Return whether this is more recent than `other`."""
        return (self.fence, self.round, not self.address) > (other.fence, other.round, not other.address)


LAST = Notice("", sys.maxsize, 0)
"""Newer than any real coordinator, so a closed consumer never reconnects."""


class CoordinatorLost(Exception):
    """Raised when a coordinator is unreachable or no longer leads."""


class Connection(Protocol):
    """A consumer's connection to one coordinator.

    `join`, `renew` and `exchange` block, and raise `CoordinatorLost` if there is no response. `cancel` and `close`
    never block and are thread-safe.
    """

    proof: Proof
    own: bool
    """Whether the coordinator is in this process."""

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """Start a session, replacing any that this consumer has with the coordinator.

        Args:
            consumer: the consumer's ID.
            session_number: how many sessions it has requested, including this one.
            round_number: the round that its claims belong to.
            claims: the fencing token of each item that it holds.

        Returns:
            The leader's fencing token, its round, and the accepted claims.
        """
        ...

    def renew(self) -> None:
        """Extend the session."""
        ...

    def exchange(self, ended: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        """Report finished items and wait for more. Return None when the round is complete."""
        ...

    def cancel(self) -> None:
        """Interrupt a blocked `exchange`, but keep the session."""
        ...

    def close(self) -> None:
        """End the session and interrupt a blocked `exchange`."""
        ...


class Consumer:
    """Takes items from the current coordinator, and keeps them across a failover.

    With `max_batch` above 1, fast items are fetched in batches of about `AT_ONCE` of work. If a batch
    takes twice that long, its unstarted items are returned; the session thread does this if one item blocks. So no
    item waits behind a slow one, and little work is repeated if this process dies.

    One thread calls `keep_session`, and another calls `take` and `end`. The other methods are thread-safe.

    Args:
        name: the group or feed, for logging.
        connect: returns a connection to a coordinator without blocking.
        policy: the lease timings.
        clock: the clock for sessions.
        rng: returns a random number in [0, 1), for retry jitter.
        max_batch: the most items to fetch at a time.
        once: whether there is only one round, after which `take` returns None.
    """

    def __init__(
        self,
        name: str,
        connect: Callable[[Notice], Connection],
        policy: LeasePolicy,
        clock: Clock,
        rng: Callable[[], float] = random.random,
        *,
        most: int = 1,
        once: bool = False,
    ) -> None:
        self.id = secrets.token_urlsafe(12)
        self._name, self._connect, self._policy, self._clock, self._rng = name, connect, policy, clock, rng
        self._lock = threading.Lock()  # never held while blocking
        self._news, self._ready = threading.Event(), threading.Event()  # wake `keep_session` and `take`
        self._notice = Notice("", 0, -1)
        self._connection: Connection | None = None
        self._previous: Connection | None = None  # kept open until replaced, because closing it ends the session
        self._items: dict[int, ItemTerm] = {}  # held, or finished but not yet reported
        self._next: deque[ItemTerm] = deque()  # held but not started
        self._most, self._once, self._begun = most, once, clock.now()
        self._batch = 0  # size of the last batch
        self._round, self._sessions = -1, 0
        self._failures, self._failing_since, self._retry_at = 0, 0.0, 0.0
        self._trouble = LogThrottle(log, clock)
        self._stop_reason, self._closed = "", False

    def hear(self, notice: Notice) -> None:
        """Follow the coordinator in a lease record.

        Newer information means a new leader or a finished round, and closes the current session. Otherwise only the
        coordinator's address can have changed, and the same session continues at the new address.
        """
        with self._lock:
            if not notice.is_later(self._notice):
                known = self._notice.address
                if notice.fence == self._notice.fence and known and notice.address not in ("", known):
                    self._notice, self._retry_at = self._notice._replace(address=notice.address), 0.0
                    self._connection, self._previous = None, self._connection or self._previous
                    self._news.set()
                return
            self._notice, self._retry_at = notice, 0.0
            connections, self._connection, self._previous = [self._connection, self._previous], None, None
        for connection in connections:
            if connection:
                connection.close()
        self._news.set()

    def take(self) -> ItemTerm | None:
        """Report finished items and wait for the next one. Return None once this consumer has to stop."""
        end = math.inf
        while True:
            if not self._next:
                self._ready.clear()
            item, connection, ended = self._look()
            if item:
                return item
            if self._stop_reason:
                end = min(end, self._clock.now() + LAST_WORD)
                if not ended or self._closed or self._clock.now() >= end:
                    return None
            if connection is None:
                self._clock.wait(self._ready, end - self._clock.now())
                continue
            wanted = batch(len(ended), self._clock.now() - self._begun, self._most)
            try:
                assignments = connection.exchange([each.report for each in ended], 0 if self._stop_reason else wanted)
            except CoordinatorLost as exc:
                self._lose(connection, exc)
                continue
            self._receive(connection, ended, assignments)

    def _look(self) -> tuple[ItemTerm | None, Connection | None, list[ItemTerm]]:
        """Return the next local item, or else the connection and the finished items to report."""
        with self._lock:
            late = len(self._next) < self._batch and self._clock.now() - self._begun > 2 * AT_ONCE
            if self._stop_reason or late:  # a slow batch is cut short and reported now
                self._let_go()
            while self._next:
                item = self._next.popleft()
                if item.held:
                    return item, None, []
                item.outcome = ItemOutcome.UNTOUCHED  # expired here, but the coordinator may not know yet
            ended = [item for item in self._items.values() if item.outcome]
            if self._connection:  # drop results of earlier rounds, where the numbers meant different work
                for item in [item for item in ended if item.round != self._round]:
                    ended.remove(item)
                    del self._items[item.assignment.number]
            return None, self._connection, ended

    def _receive(
        self, connection: Connection, reported: list[ItemTerm], assignments: list[ItemAssignment] | None
    ) -> None:
        """Handle a response, which acknowledges `reported` and carries new `assignments`."""
        self._succeed()
        with self._lock:
            self._forget(reported)
            if self._connection is not connection:
                return  # that session is gone, and the new one did not claim these items
            if assignments is None:
                self._notice, self._connection = self._notice._replace(address=""), None
            for assignment in assignments or ():
                item = self._items[assignment.number] = ItemTerm(assignment, self._round, connection.proof, self._clock)
                self._next.append(item)
            self._batch, self._begun = len(self._next), self._clock.now()
        if assignments is None:
            connection.close()
            if self._once:
                self.close()

    def _let_go(self) -> list[ItemTerm]:
        """Give up the unstarted items and return them. The caller holds the lock."""
        waiting, self._next = [*self._next], deque()
        for item in waiting:
            item.outcome = ItemOutcome.UNTOUCHED
        return waiting

    def _forget(self, known: Iterable[ItemTerm]) -> None:
        """Forget items whose outcome was acknowledged. The caller holds the lock."""
        for item in known:
            if self._items.get(item.assignment.number) is item:
                del self._items[item.assignment.number]

    def end(self, item: ItemTerm, outcome: ItemOutcome) -> None:
        """Record an item's outcome, which the next `take` reports."""
        item.outcome = outcome

    def wake(self) -> None:
        """Wake running jobs so that they recheck `lost`."""
        for item in tuple(self._items.values()):
            item.lost.wake()

    def ask_to_stop(self, reason: str) -> None:
        """Set `lost` on all items. `take` returns None once their outcomes are reported."""
        self._stop_reason = reason
        for item in tuple(self._items.values()):
            item.ask_to_stop(reason)
        for connection in (self._connection, self._previous):  # `take` may still be blocked on the previous one
            if connection:
                connection.cancel()
        self._ready.set()

    def close(self) -> None:
        """Drop all remaining items and end `keep_session`."""
        self._closed = True
        self.ask_to_stop(reason := "its worker has ended")
        for item in tuple(self._items.values()):
            item.drop(reason)
        self.hear(LAST)

    def keep(self) -> None:
        """Maintain a session with the current coordinator until `close`."""
        proven: Connection | None = None
        while not self._closed:
            self._news.clear()
            with self._lock:
                connection, notice, now = self._connection, self._notice, self._clock.now()
                next_at = max(now, self._retry_at)
            try:
                if connection:
                    connection.renew()
                    if connection is proven:
                        self._succeed()
                    self._share(connection)
                    proven, next_at = connection, now + self._policy.renew_every
                elif not notice.address:
                    next_at = math.inf
                elif now >= next_at:
                    self._join(notice)  # the immediate renewal that follows confirms the session
            except CoordinatorLost as exc:
                self._lose(connection, exc)
                continue
            self._clock.wait(self._news, next_at - self._clock.now())

    def _join(self, notice: Notice) -> None:
        """Start a session and claim the items still held."""
        connection = self._connect(notice)
        with self._lock:
            held = [item for item in self._items.values() if item.held]
        if connection.own:  # before the response: the next leader does not wait for this process's items
            for item in held:
                item.proof = connection.proof
        claims = {item.assignment.number: item.fence for item in held if item.round == self._round}
        self._sessions += 1
        try:
            fence, current, kept = connection.join(self.id, self._sessions, self._round, claims)
        except CoordinatorLost:
            connection.close()
            raise
        found = notice._replace(fence=fence, round=current)
        with self._lock:
            before: Connection | None = connection
            if not self._notice.is_later(found):
                for item in held:
                    if item.assignment.number not in kept:
                        item.drop("somebody else may have it")
                    elif item.held:
                        item.proof = connection.proof
                before, self._previous, self._connection = self._previous, None, connection
                self._notice, self._round = found, current
        if before:
            before.close()
        self._ready.set()

    def _share(self, connection: Connection) -> None:
        """Return the items queued behind a slow one, so that other consumers get them."""
        with self._lock:
            waiting = self._let_go() if self._clock.now() - self._begun > self._policy.renew_every else []
        if waiting:
            connection.exchange([each.report for each in waiting], 0)
            with self._lock:
                self._forget(waiting)

    def _succeed(self) -> None:
        self._failures = 0
        self._trouble.over()

    def _lose(self, connection: Connection | None, why: CoordinatorLost) -> None:
        """Handle a failed connection, or a failure to connect if `connection` is None.

        The first retry is immediate, and later ones back off. The session may still be valid, so it stays open.
        """
        with self._lock:
            if self._connection is not connection:
                return
            self._connection, self._previous = None, connection or self._previous
            now, most = self._clock.now(), self._policy.renew_every
            if self._failures:
                pause = backoff(self._failures, self._rng(), first=self._policy.poll, longest=most)
                self._retry_at = now + pause
            else:
                self._failing_since = now
            self._failures += 1
            lasts = now - self._failing_since
        self._news.set()
        if lasts > PATIENCE * self._policy.ttl and self._trouble.due("no coordinator"):
            text = "%s: no response from the leader at %s for %.0f s: %s"
            log.warning(text, self._name, self._notice.address, lasts, why)
