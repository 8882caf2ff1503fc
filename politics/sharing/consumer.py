"""What each process does to get items: a session with the present leader, and the items that it works on.

A consumer goes on with its items while there is no leader. It tells the next coordinator what it has and what it has
done, and forgets the latter only when the record says it. So an item is done again only if its consumer has died, was
silent for two leases, failed, was told to stop, or belongs to a leader whose lease has ended.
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
"""Seconds for which a consumer that stops waits for a coordinator, to report what is done."""
PATIENCE = 3
"""Leases after which we log that no coordinator is reached. A new one is elected long before."""


class Notice(NamedTuple):
    """Where the coordinator is, as a record says it.

    `address`: empty if nothing is left to do in this round. `fence`: that of the leader. `round`: the slot, say.
    `items`: how many there are; None if the record does not say it.
    """

    address: str
    fence: int
    round: int
    items: object = None

    def is_later(self, other: Notice) -> bool:
        """Return whether this became true after the other notice."""
        return (self.fence, self.round, not self.address) > (other.fence, other.round, not other.address)


LAST = Notice("", sys.maxsize, 0)
"""A closed consumer has heard this. No notice is later."""


class CoordinatorLost(Exception):
    """A coordinator does not answer, or does not lead any more."""


class Connection(Protocol):
    """How a consumer talks to one coordinator.

    `join`, `renew` and `exchange` wait for an answer, and raise `CoordinatorLost` if none comes. `cancel` and `close`
    do not wait, and may be called from any thread.
    """

    proof: Proof
    own: bool
    """Whether the coordinator is in this process."""

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """Begin a session. It replaces the one that this consumer has with the coordinator, if any.

        Args:
            consumer: its id.
            session_number: how many sessions it has asked for, this one included.
            round_number: the round from which its claims are.
            claims: the items that it has, each with its fence.

        Returns:
            The leader's fence, its round, and which claims hold.
        """
        ...

    def renew(self) -> None:
        """Prolong the session."""
        ...

    def exchange(self, ended: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        """Report what has ended, and wait for the next items. None: nothing is left to do in this round."""
        ...

    def cancel(self) -> None:
        """End an `exchange` that waits. The session remains."""
        ...

    def close(self) -> None:
        """End the session, and an `exchange` that waits."""
        ...


class Consumer:
    """Takes items one by one from the present coordinator, and keeps them while another leader is elected.

    With `most`, quick items come several at a time: as many as make `AT_ONCE` seconds of work, judged by the last ones.
    If they take twice as long, we give back those that have not begun. If one item takes very long, the thread that
    keeps the session does that. So no item waits behind a slow one, and little work is done again if this process dies.

    One thread calls `keep`, and another one `take` and `end`. All other methods may be called from any thread.

    Args:
        name: the name of the group or feed, for the log.
        connect: returns a connection to a coordinator, without waiting.
        policy: the timings of the lease.
        clock: the clock for sessions.
        most: how many items to take at a time, if they are quick.
        once: whether there is one round only. Then `take` returns None at its end.
        rng: returns a random number, at least 0 and less than 1, for the jitter of retries.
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
        self._lock = threading.Lock()  # never held while anything waits
        self._news, self._ready = threading.Event(), threading.Event()  # for `keep`, and for `take`
        self._notice = Notice("", 0, -1)
        self._connection: Connection | None = None
        self._previous: Connection | None = None  # open until there is a new one, since closing it ends our session
        self._items: dict[int, ItemTerm] = {}  # those that we have, or whose end the coordinator does not know
        self._next: deque[ItemTerm] = deque()  # those of them whose work has not begun
        self._most, self._once, self._begun = most, once, clock.now()
        self._batch = 0  # how many items came together, the last time
        self._round, self._sessions = -1, 0  # the present round, none yet, and how many sessions we have asked for
        self._failures, self._failing_since, self._retry_at = 0, 0.0, 0.0
        self._trouble = LogThrottle(log, clock)
        self._stop_reason, self._closed = "", False

    def hear(self, notice: Notice) -> None:
        """Take note of what a record says.

        If the notice is later than what we know, another leader was elected, or the round is over. Then we close our
        session. Otherwise the record says nothing new: the coordinator has told us as much, or more. Only its machine
        may have another address now. Then we go on there with the same session.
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
        """Report what has ended, and wait for the next item. None: this consumer was told to stop."""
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
        """Return the next item, if we have one; otherwise the connection, if any, and the items that have ended."""
        with self._lock:
            late = len(self._next) < self._batch and self._clock.now() - self._begun > 2 * AT_ONCE
            if self._stop_reason or late:  # these items are slower than the last ones, so we report now
                self._let_go()
            while self._next:
                item = self._next.popleft()
                if item.held:
                    return item, None, []
                item.outcome = ItemOutcome.UNTOUCHED  # too late for us, but the coordinator may not know that yet
            ended = [item for item in self._items.values() if item.outcome]
            if self._connection:  # in this round the numbers of earlier items stand for other work
                for item in [item for item in ended if item.round != self._round]:
                    ended.remove(item)
                    del self._items[item.assignment.number]
            return None, self._connection, ended

    def _receive(
        self, connection: Connection, reported: list[ItemTerm], assignments: list[ItemAssignment] | None
    ) -> None:
        """Take note of an answer: the coordinator knows what we have `reported`, and has these items for us."""
        self._succeed()
        with self._lock:
            self._forget(reported)
            if self._connection is not connection:
                return  # we have lost that session, and did not claim these items in a new one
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
        """Give up the items whose work has not begun, and return them. The lock is held."""
        waiting, self._next = [*self._next], deque()
        for item in waiting:
            item.outcome = ItemOutcome.UNTOUCHED
        return waiting

    def _forget(self, known: Iterable[ItemTerm]) -> None:
        """Forget items whose end the coordinator knows. The lock is held."""
        for item in known:
            if self._items.get(item.assignment.number) is item:
                del self._items[item.assignment.number]

    def end(self, item: ItemTerm, outcome: ItemOutcome) -> None:
        """Take note that the work on an item has ended. The next `take` reports it."""
        item.outcome = outcome

    def wake(self) -> None:
        """Let the work check whether it must stop."""
        for item in tuple(self._items.values()):
            item.lost.wake()

    def ask_to_stop(self, reason: str) -> None:
        """Set `lost` for the work, and let `take` return None when the coordinator knows how the work has ended."""
        self._stop_reason = reason
        for item in tuple(self._items.values()):
            item.ask_to_stop(reason)
        for connection in (self._connection, self._previous):  # `take` may still wait for the previous one
            if connection:
                connection.cancel()
        self._ready.set()

    def close(self) -> None:
        """Give up the items that we still have, and end `keep`."""
        self._closed = True
        self.ask_to_stop(reason := "its worker has ended")
        for item in tuple(self._items.values()):
            item.drop(reason)
        self.hear(LAST)

    def keep(self) -> None:
        """Keep a session with the present coordinator, until `close`."""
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
                    self._join(notice)  # and renew at once: so the coordinator learns that we know of this session
            except CoordinatorLost as exc:
                self._lose(connection, exc)
                continue
            self._clock.wait(self._news, next_at - self._clock.now())

    def _join(self, notice: Notice) -> None:
        """Begin a session, and claim the items that we have."""
        connection = self._connect(notice)
        with self._lock:
            held = [item for item in self._items.values() if item.held]
        if connection.own:  # even before it answers, since the next leader does not wait for items of this process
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
        """Give back the items that wait behind one that takes long, so that others get them."""
        with self._lock:
            waiting = self._let_go() if self._clock.now() - self._begun > self._policy.renew_every else []
        if waiting:
            connection.exchange([each.report for each in waiting], 0)
            with self._lock:
                self._forget(waiting)

    def _succeed(self) -> None:
        """Take note that the coordinator answers, so that the next failure counts as the first."""
        self._failures = 0
        self._trouble.over()

    def _lose(self, connection: Connection | None, why: CoordinatorLost) -> None:
        """Take note that a connection has failed, or that none could be made (None).

        We try again at once, and after pauses if that fails too. The session may still be ours, so we do not end it.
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
            text = "%s: we have got no answer from the leader at %s for %.0f s: %s"
            log.warning(text, self._name, self._notice.address, lasts, why)
