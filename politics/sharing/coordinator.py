"""What a leader does to share items, and what consumers in other processes call.

Each assignment takes a call by the consumer and a write to the store. Fewer writes would do if the record named more
items than are assigned. But then, after each failover, some items would be in doubt for two leases although nobody has
them. And an item would be done again if its consumer and the leader died just after it was done.
"""

from __future__ import annotations

import contextlib
import logging
import math
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from discovery.remote.deferred import Stream
from election.clock import Clock
from election.runtime.overrides import new_lock
from election.term import LeaseTerm
from politics.peers.peer import normalize_hostname
from politics.sharing.assignment_table import AssignmentTable, ItemAssignment, ItemOutcome, Return, Session
from politics.sharing.progress import WINDOW

log = logging.getLogger("politics")

FinishedItems = Sequence[tuple[int, int, str, str | None]]
"""Items whose work has ended: the number, the fence, the `ItemOutcome` and the result of each."""
MAX_ID = 64
"""Characters of the id of a consumer, at most."""


def shown(who: str) -> str:
    """Return the host and process that a worker says it is, made safe to be shown and logged."""
    host, _, pid = who.rpartition(":")
    return f"{normalize_hostname(host)}:{normalize_hostname(pid)}"


def _check(consumer: object, session_number: object, items: object, parts: int) -> None:
    """Check what a consumer has sent. We do this before the table changes: it would lose items if it failed half-way.

    Args:
        consumer: its id.
        session_number: how many sessions it has asked for.
        items: what it says of its items.
        parts: how many values it says of each item.

    Raises:
        ValueError: no consumer of ours sends this.
    """
    if type(consumer) is not str or len(consumer) > MAX_ID:
        raise ValueError(f"a consumer is named by {MAX_ID} characters at most")
    if type(session_number) is not int:
        raise ValueError("the sessions of a consumer are counted")
    if type(items) is not list or len(items) > WINDOW:
        raise ValueError(f"a consumer has {WINDOW} items at most, in a list")
    for item in items:
        if type(item) is not list or len(item) != parts or not type(item[0]) is type(item[1]) is int:
            raise ValueError(f"an item has {parts} parts here, and the first two are whole numbers")


class Coordinator:
    """Assigns the items of one table for as long as a lease lasts. All methods may be called from any thread.

    It answers only when the record says what it has assigned, and what is done. So the next leader knows it. One write
    serves all that was asked at the same time.

    Args:
        lead: the lease. The metadata in its record must contain what `progress()` returns when the record is written.
        table: the items.
        round_number: which round of work this is, such as a slot: the same for each leader that goes on with it.
        own: the id of the consumer in this process, whose items end with the lease.
        works: whether this consumer gets items.
        record: writes the record; returns False if the lease has ended first.
        clock: the clock of the lease.
        returned: called with the items that came back undone, if there are any.
    """

    def __init__(
        self,
        lead: LeaseTerm,
        table: AssignmentTable,
        round_number: int,
        own: str,
        *,
        works: bool,
        record: Callable[[], bool],
        clock: Clock,
        returned: Callable[[list[Return]], object],
    ) -> None:
        self.round, self.lead = round_number, lead
        self._table, self._own, self._record_note, self._clock = table, own, record, clock
        self._returned, self._works = returned, works
        self._lock = new_lock()  # around the table, never held while anything waits
        self._recording = new_lock()  # held by the one thread that writes
        self._changes = self._recorded = 0
        self._ends = self._closed = False  # whether nothing more is assigned, and whether nobody is answered any more
        self._news = threading.Event()
        self._waiting: dict[threading.Event, None] = {}  # of the calls that wait, the oldest first

    def progress(self) -> list[Any]:
        """Return how far the items are, for the record."""
        with self._lock:
            return self._table.progress(self._own).note()

    def run(self) -> None:
        """Return when all items are done or the lease ends.

        If the lease is to be handed over, this returns as soon as our own consumer has no item.
        """
        unsubscribe = self.lead.lost.subscribe(self._news.set)
        try:
            while not self._is_over():
                self._news.clear()
                with self._lock:
                    now = self._clock.now()
                    self._table.expire(now)
                    due = self._table.due(now)
                    if self._table.spent:
                        self.lead.ask_to_stop("its fences are used up")
                self._report_returns()
                self._judge()
                self.wake()  # an item may have become free because time has passed
                if self.lead.lost.is_set() and (not self.lead.valid or self._is_idle()):
                    break
                self._clock.wait(self._news, min(due - now, self.lead.remaining()))
            # An item that we assign now might not reach its consumer. Then the next leader would have to wait for it.
            with self._lock:
                self._ends = True
            with contextlib.suppress(LookupError):
                self._record(self._changes)
        finally:
            unsubscribe()
            with self._recording:  # no write may come later: it would replace what the leader writes next
                self._closed = True
            self.wake()

    def join(
        self, consumer: str, who: str, round_number: int, claims: Mapping[int, int], session_number: int = 1
    ) -> tuple[Session, list[int]]:
        """Give a consumer a session; return it, and which of its claims hold.

        Args:
            consumer: its id.
            who: its host and process, for people.
            round_number: the round from which its claims are. In another round the same numbers stand for other work.
            claims: the items that it has, each with its fence.
            session_number: how many sessions it has asked for.

        Raises:
            LookupError: nothing is assigned here any more, or the consumer has a later session.
        """
        with self._lock:
            if self._closed or not self.lead.valid:
                raise LookupError("nothing is assigned here any more")
            valid = claims if round_number == self.round else {}
            held = self._table.join(consumer, who, valid, self._clock.now(), session_number, own=consumer == self._own)
            made = self._table.sessions[consumer]
        self._report_returns()
        return made, held

    def renew(self, consumer: str) -> None:
        """Prolong a session. The lease is checked last, since only a leader may do this.

        Raises:
            LookupError: the session has ended, or nothing is assigned here any more.
        """
        with self._lock:
            renewed = self._table.renew(consumer, self._clock.now())
        self._report_returns()
        if not renewed or self._closed or not self.lead.valid:
            raise LookupError("no session here, or no longer")

    def leave(self, consumer: str, session: Session) -> None:
        """End a session whose consumer has stopped working. Do nothing if the consumer has a new session."""
        with self._lock:
            if self._table.sessions.get(consumer) is session and not self._closed:
                self._table.leave(consumer, self._clock.now())
        self._report_returns()
        self._news.set()

    def exchange(
        self,
        consumer: str,
        ended: FinishedItems,
        wanted: int,
        session_number: int = 1,
        given_up: Callable[[], bool] = lambda: False,
    ) -> list[ItemAssignment] | None:
        """Take note of what a consumer has done, and return the next items for it; None if all are done.

        This waits until there is an item, so that no consumer has to ask again and again.

        Args:
            consumer: its id.
            ended: the items whose work has ended since it was last answered.
            wanted: how many items it wants; 0: none, and do not wait.
            session_number: how many sessions it has asked for. A question from an earlier session may arrive late,
                after a cut of the network. We refuse it: the consumer would not learn of its items, and what it had
                done may be from an earlier round.
            given_up: whether nobody waits for the answer any more. Call `wake` when this changes.

        Raises:
            LookupError: the consumer has no session or a later one, or nothing is assigned here any more. The consumer
                must report again what has ended.
        """
        news = threading.Event()
        self._check_session(consumer, session_number)
        self._settle(consumer, ended)
        with self._lock:
            change = self._changes if ended else 0
        self._report_returns()
        if consumer == self._own:
            self._news.set()  # `run` may wait for that
        while True:
            news.clear()
            with self._lock:
                self._check_session(consumer, session_number)
                stops = self._ends or (consumer == self._own and (self.lead.lost.is_set() or not self._works))
                assignments = self._table.assign(consumer, 0 if stops else wanted, self._clock.now())
                change = self._change() if assignments else change
                over = self._table.over
                change = self._changes if over else change  # what others have done may not be in the record yet
                self._waiting[news] = None
                closed = self._closed  # read with `over`: `run` also closes when the last item is done
            try:
                if change:
                    self._record(change)
                    change = 0
                if assignments or over or not wanted:
                    return None if over else assignments
                if closed or given_up():
                    raise LookupError("nothing is assigned here any more")
                self._clock.wait(news, math.inf)  # `run` wakes us when it ends
            finally:
                self._waiting.pop(news, None)

    def look(self) -> dict[str, Any]:
        """Return how many `items` there are, how many are `done`, and in `hands` which items each process has."""
        with self._lock:
            hands: dict[str, list[int]] = {}
            for session in self._table.sessions.values():  # a process may have several consumers
                hands.setdefault(session.who, []).extend(session.fences)
            return {"items": self._table.size, "done": self._table.progress().count(), "hands": hands}

    def _check_session(self, consumer: str, session_number: int) -> None:
        session = self._table.sessions.get(consumer)
        if session is None or session.number != session_number:
            raise LookupError("no session here, or no longer")

    def _settle(self, consumer: str, ended: FinishedItems) -> None:
        """Take note of how the work on some items ended."""
        with self._lock:
            for number, fence, outcome, _ in ended:
                self._table.end(consumer, number, fence, ItemOutcome(outcome), self._clock.now())
                self._change()  # under the same lock, so that the final write in `run` includes it

    def _change(self) -> int:
        """Return the number of a change that was made just now. The lock is held."""
        self._changes += 1
        return self._changes

    def _judge(self) -> None:
        """Decide what becomes of items whose workers have died. Ctrl-C cannot interrupt this: only `run` calls it."""

    def _is_over(self) -> bool:
        with self._lock:
            return self._table.over

    def _is_idle(self) -> bool:
        with self._lock:
            session = self._table.sessions.get(self._own)
            return session is None or not session.fences

    def _record(self, change: int) -> None:
        """Return when the record has that change.

        Raises:
            LookupError: the lease has ended first.
        """
        with self._recording:
            if self._recorded >= change:
                return
            latest = self._changes
            if self._closed or not self._record_note():
                raise LookupError("this process does not lead any more")
            self._recorded = latest

    def _report_returns(self) -> None:
        """Report which items came back, and wake the calls that wait."""
        with self._lock:
            returns, self._table.returns = self._table.returns, []
            over = self._table.over
        if reasons := [each for each in returns if each.why]:
            self._returned(reasons)
        if returns or over:
            self.wake()
            self._news.set()

    def wake(self) -> None:
        """Let all calls that wait look again."""
        for news in tuple(self._waiting):
            if not news.is_set():  # which is quicker
                news.set()


class Endpoint:
    """What consumers in other processes call. It has one address for as long as this process lives.

    Workers of other versions call these methods by their names, and pass the arguments in this order.
    """

    def __init__(self) -> None:
        self.coordinator: Coordinator | None = None

    def join(
        self, consumer: str, who: str, round_number: int, claims: list[tuple[int, int]], session_number: int = 1
    ) -> SessionStream:
        """Return the session as a stream. Its first batch has our fence, our round, and which claims hold.

        The consumer asks for the next batch to renew the session. That one is empty.

        Raises:
            LookupError: this process does not lead.
        """
        _check(consumer, session_number, claims, 2)
        return SessionStream(self._current(), consumer, shown(who), round_number, dict(claims), session_number)

    def exchange(
        self, consumer: str, ended: FinishedItems, wanted: int, session_number: int = 1
    ) -> list[list[Any]] | None:
        """See `Coordinator.exchange`."""
        _check(consumer, session_number, ended, 4)
        assignments = self._current().exchange(consumer, ended, wanted, session_number)
        return None if assignments is None else [*map(list, assignments)]

    def look(self) -> dict[str, Any]:
        """See `Coordinator.look`."""
        return self._current().look()

    def _current(self) -> Coordinator:
        if self.coordinator is None:
            raise LookupError("nothing is assigned here")
        return self.coordinator


class SessionStream(Stream):
    """The session of a consumer, which renews it on a connection of its own.

    A connection that breaks says nothing of the process at its other end. The network may have failed, and the consumer
    may go on with its items. So the session lasts until it was not renewed in time. It ends early only if the consumer
    has closed the connection, as the system does for a process that dies.
    """

    def __init__(self, coordinator: Coordinator, *asked: Any) -> None:
        self._coordinator, self._consumer, self._asked = coordinator, asked[0], asked
        self._session: Session | None = None
        self._known = False

    def next_batch(self) -> list[Any]:
        """Begin the session the first time, then prolong it."""
        if self._session:
            self._known = True
            self._coordinator.renew(self._consumer)
            return []
        self._session, held = self._coordinator.join(*self._asked)
        return [self._coordinator.lead.fence, self._coordinator.round, held]

    def cancel(self) -> None:
        """End the session if the consumer has left.

        A consumer that has never renewed this session may not know of it: the answer was late, and it closed the
        connection. Then it may still work on an item of an earlier session. So each consumer renews a new session at
        once.
        """
        if self.left and self._known and self._session:
            self._coordinator.leave(self._consumer, self._session)
