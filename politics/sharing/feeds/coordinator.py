"""The elected feeder: reads a source from where the previous feeder stopped, and assigns its items.

A failure is stored before its item is retried or dead-lettered; see `GrowingTable` and `FailureStore`.

An item that cannot be serialized would fail in any feeder, so it ends the feed with an error for all workers once the
earlier items are done. So does a permanent source error (see `is_hopeless`). Any other source error may be local
or transient: the feeder releases the lease and backs off before it campaigns again.
"""

from __future__ import annotations

import contextlib
import json
import logging
import math
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from discovery.errors import CannotTravel
from election import LeaseTerm, StoreUnavailable
from election.clock import Clock
from politics.runtime.user_code import user_code_failed
from politics.sharing.assignment_table import ItemAssignment, ItemOutcome, Return, Session, first_fence
from politics.sharing.coordinator import Coordinator, FinishedItems
from politics.sharing.feeds.attempts import ATTEMPTS, MOST_ASIDE, AttemptState, ItemAttempts, told
from politics.sharing.feeds.encoding import keep, packed, unpack
from politics.sharing.feeds.failure_store import FailureStore
from politics.sharing.feeds.sources import POLL, Changed, Found, Source, is_hopeless
from politics.sharing.feeds.state import FeedState
from politics.sharing.feeds.streaming_table import GrowingTable
from politics.sharing.progress import WINDOW

log = logging.getLogger("politics")

MAX_POSITION, MAX_REASON = 112, 200
"""Limits on what the record stores: a source position, and the error that stopped the feed."""
MAX_BATCH = 4_000_000
AHEAD, MAX_AHEAD = WINDOW, 64_000_000
"""Limits on read-ahead: the number of unassigned items, and the total size of all unfinished items."""


class FeedCoordinator(Coordinator):
    """A `Coordinator` for the items of a source.

    A dedicated thread reads the source, because a generator may block for hours and cannot be interrupted. The thread
    is never joined; it exits when the source next yields.

    Args:
        state: where to resume. Items above the mark are read again, and those not done are assigned.
        source: yields the items.
        reduce: called with each result.
        timeout: seconds until an unrenewed session expires.
        local_timeout: seconds after the election during which loops in the previous feeder's process may claim items.
        failure_store: persists the history of failed items.
        attempts: attempts before an item is dead-lettered.
        failing: when each source error first occurred in this process. Updated in place.

    Raises:
        StoreUnavailable: the failed items could not be read.
    """

    def __init__(
        self,
        lead: LeaseTerm,
        state: FeedState,
        source: Source,
        *,
        reduce: Callable[[Any], object] | None,
        record: Callable[[], bool],
        clock: Clock,
        timeout: float,
        near_timeout: float,
        shelf: FailureStore,
        attempts: int = ATTEMPTS,
        failing: dict[str, float] | None = None,
    ) -> None:
        mark, trials = state.progress.mark, shelf.read()
        table = GrowingTable(
            state.progress,
            size=mark,
            fence=first_fence(lead.fence),
            timeout=timeout,
            now=clock.now(),
            trials=trials,
            attempts=attempts,
            near=state.near,
            near_timeout=near_timeout,
        )
        super().__init__(lead, table, 0, "", works=True, record=record, clock=clock, returned=self._report)
        self._table: GrowingTable = table
        self.error: BaseException | None = None
        """The error that stopped the source, if any."""
        self._source, self._reduce, self._shelf, self._order = source, reduce, shelf, state.order
        self._failing = {} if failing is None else failing
        is_new = state.position is None and not state.progress.assigned
        # The source position before each item, starting at the first unfinished one.
        self._positions, self._first = {mark: source.start if is_new else state.position}, mark
        self._newest, self._ended = state.newest, state.ended
        self._bytes = self._longest = 0
        self._grows_at = clock.now() + timeout if state.lost else 0.0  # see `FeedState.lost`
        self._room = threading.Event()
        self._near = set[str]()  # consumers in this process
        self._again = list[str]()  # failed items that the changed source will yield a second time
        self._reducing = threading.Lock()  # serializes calls of `reduce`

    def state(self) -> FeedState:
        """Return the state to record."""
        with self._lock:
            progress = self._table.progress()
            if progress.mark > self._table.size:  # workers finished items that this feeder has not reread yet
                progress = progress.since(self._table.size)
            while self._first < progress.mark:
                del self._positions[self._first]
                self._first += 1
            over: bool | str = self._table.over
            if isinstance(self.error, CannotTravel) and self._table.all_done:
                over = str(self.error)[:MAX_REASON]
            sessions = [self._table.sessions[consumer] for consumer in self._near & self._table.sessions.keys()]
            return FeedState(
                progress,
                self._positions[progress.mark],
                over,
                aside=self._table.aside,
                order=self._order,
                ended=self._ended and not over,
                newest=self._positions[self._table.size] if self._table.size >= progress.assigned else self._newest,
                near=tuple(number for session in sessions for number in session.fences),
            )

    def look(self) -> dict[str, Any]:
        """See `Coordinator.status`. `items` is None until the source is exhausted."""
        return {**super().look(), "items": None if self._table.more else self._table.size}

    def join(
        self, consumer: str, who: str, round_number: int, claims: Mapping[int, int], session_number: int = 1
    ) -> tuple[Session, list[int]]:
        """See `Coordinator.join`. A feed has only round 0; a loop that never had a session sends -1."""
        if round_number < 0:
            with self._lock:
                self._table.began(consumer, self._clock.now())
        return super().join(consumer, who, round_number, claims, session_number)

    def renew_near(self, consumer: str) -> None:
        """Extend the session of a loop in this process, which by now has dropped its previous session."""
        self.renew(consumer)
        with self._lock:
            self._near.add(consumer)

    def run(self) -> None:
        """Block until the lease ends or all readable items are done."""
        threading.Thread(target=self._read, name=f"politics-{self.lead.name}-source", daemon=True).start()
        try:
            super().run()
        finally:
            self._room.set()

    def exchange(
        self,
        consumer: str,
        ended: FinishedItems,
        wanted: int,
        session_number: int = 1,
        given_up: Callable[[], bool] = lambda: False,
    ) -> list[ItemAssignment] | None:
        """See `Coordinator.exchange`. Each assignment carries its serialized item."""
        assignments = self.deal(consumer, ended, wanted, session_number, given_up)
        return assignments and [each._replace(data=packed(each.data)) for each in assignments]

    def deal(
        self, consumer: str, ended: FinishedItems, wanted: int, session_number: int, given_up: Callable[[], bool]
    ) -> list[ItemAssignment] | None:
        """Like `exchange`, for a loop in this process: items stay in their buffered form (see `keep`)."""
        wanted = min(wanted, max(1, MAX_BATCH // max(1, self._longest)))
        assignments = super().exchange(consumer, ended, wanted, session_number, given_up)
        self._room.set()
        return assignments

    def _is_over(self) -> bool:
        with self._lock:
            return self._table.over or (self.error is not None and self._table.all_done)

    def _settle(self, consumer: str, ended: FinishedItems) -> None:
        plain, using = [], None
        try:
            for each in ended:
                number, fence, outcome, result = each
                if outcome == ItemOutcome.FAILED or (outcome == ItemOutcome.DONE and result is not None):
                    with self._lock:
                        if not self._table.accept(consumer, number, fence):
                            continue
                    using = number
                    error = (
                        (result or "it failed")
                        if outcome == ItemOutcome.FAILED
                        else self._use(number, result or "null")
                    )
                    if error:
                        self._fail(number, consumer, error)
                    using = None
                    if error:
                        continue
                plain.append(each)
        except BaseException:
            # Ctrl-C or a SIGTERM handler interrupted a loop in this process, which will resend the result.
            if using is not None:
                with self._lock:
                    self._table.fail(using, "the use of its result was interrupted", self._clock.now())
            raise
        finally:
            self._end(consumer, plain)

    def _end(self, consumer: str, ended: FinishedItems) -> None:
        """Record the outcomes of items whose results, if any, have been reduced."""
        tried = []
        with self._lock:
            now = self._clock.now()
            for number, fence, outcome, _ in ended:
                self._table.end(consumer, number, fence, ItemOutcome(outcome), now)
                self._change()
                if self._table.is_done(number):
                    self._drop(number)
                    if self._table.trials.pop(number, None):
                        tried.append(number)
        self._room.set()
        for number in tried:
            with self._writing_down(number):
                self._shelf.clear(number)
        if self.error:
            self._news.set()

    def _use(self, number: int, result: str) -> str:
        """Call `reduce` with an item's result. Return the error, or an empty string.

        The item is recorded as done only afterwards. A crash in between makes the next feeder call `reduce` again,
        whereas the opposite order would lose the result.
        """
        try:
            if self._reduce:
                with self._reducing:
                    self._reduce(unpack(result))
        except BaseException as exc:
            user_code_failed()
            if not isinstance(exc, Exception) and threading.current_thread() is threading.main_thread():
                raise
            log.exception("%s: reduce() failed for the result of item %d", self.lead.name, number)
            return f"reduce() failed: {told(exc)}"
        return ""

    def _fail(self, number: int, consumer: str, error: str, who: str = "") -> None:
        """Count a failed attempt, then retry or dead-letter the item."""
        with self._lock:
            session = self._table.sessions.get(consumer)
            who = session.who if session else who
            known = min(number, self._table.size)  # after a failover, the source may not be this far yet
            position = self._positions.get(known)
            trial = self._table.tried(number, consumer, who, error, position, skip=number - known)
        self._conclude(trial)

    def _conclude(self, trial: ItemAttempts) -> None:
        """Store an item's failure history, then retry or dead-letter the item."""
        trial = replace(trial, order=self._order)
        with self._writing_down(trial.number):
            self._shelf.keep(trial)
        with self._lock:
            self._table.settle(trial, self._clock.now())
            self._change()
            if self._table.is_done(trial.number):
                self._drop(trial.number)
        if trial.state is AttemptState.ASIDE:
            times = "1 attempt" if trial.attempts == 1 else f"{trial.attempts} attempts"
            where = f" (last on {trial.who})" if trial.who else ""
            message = "%s: item %d dead-lettered after %s%s: %s"
            log.error(message, self.lead.name, trial.number, times, where, trial.error)
            if self._table.aside == MOST_ASIDE:
                message = "%s: limit of %d dead-lettered items reached; further failures are retried until they succeed"
                log.error(message, self.lead.name, MOST_ASIDE)
        self._room.set()
        self._news.set()

    @contextlib.contextmanager
    def _writing_down(self, number: int) -> Iterator[None]:
        """Log and suppress a store outage while saving an item's history, which the next feeder will then lack."""
        try:
            yield
        except StoreUnavailable as exc:
            log.warning("%s: could not store the failure history of item %d: %s", self.lead.name, number, exc)

    def _drop(self, number: int) -> None:
        """Release the payload of a finished item. The caller holds the lock."""
        if found := self._table.data.pop(number, None):
            self._bytes -= found[1]

    def _judge(self) -> None:
        with self._lock:
            deaths, self._table.deaths = self._table.deaths, []
            hopeless = self._table.hopeless(self._clock.now())
        for number, who in deaths:
            self._fail(number, "", "its worker has died", who)
        for trial in hopeless:
            self._conclude(trial)

    def _report(self, returns: list[Return]) -> None:
        for why, count in Counter(each.why for each in returns).items():
            log.info("%s: reassigning %d item(s): %s", self.lead.name, count, why)

    # Source thread.

    def _read(self) -> None:
        try:
            self._read_again()
            for found in self._read_on():
                if self._closed or (found and not self._add(*found)):
                    return
        except SystemExit as exc:
            self.error = CannotTravel(f"The source called sys.exit({exc}) before item {self._table.size}")
        except BaseException as exc:  # noqa: BLE001 - re-raised by the caller of `run`
            self.error = exc
            text, now = f"The source failed before item {self._table.size}: {told(exc)}", self._clock.now()
            since = self._failing.setdefault(text, now)
            if not isinstance(exc, CannotTravel) and is_hopeless(exc, self._table.size, now - since):
                self.error = CannotTravel(text)
                self.error.__cause__ = exc
        with self._lock:
            self._table.more = self.error is not None
        self._news.set()
        self.wake()

    def _read_on(self) -> Found:
        """Yield the source's items, starting at the first unfinished one.

        If the source has changed, the old item numbers are meaningless. Wait until no worker holds one, then renumber.
        """
        position, waits = self._positions[self._first], False
        while not self._closed and not self._ended:
            with self._lock:
                are_free = self._table.are_free
            try:
                yield from self._source.resumed(position, self._newest)
                return
            except Changed as exc:
                if are_free and self._number_anew(exc.position):
                    position = exc.position
                    continue
            if not waits:
                text = "%s: the source has changed; pausing until all items in progress are finished or returned"
                log.info(text, self.lead.name)
            waits = True
            self._clock.wait(self._room, POLL)
            self._room.clear()

    def _number_anew(self, position: Any) -> bool:
        """Give new numbers to the items after `position`. Return False if a worker still holds an item.

        Failed items keep their numbers, which identify them in the failure store.
        """
        found = dict[int, tuple[str, int]]()
        for trial in [*self._table.trials.values()]:
            if trial.state is AttemptState.TRIED:
                with contextlib.suppress(Exception):  # the item is gone, or will be read with the rest
                    item = self._source.found_again(trial.position, trial.skip, self._newest)
                    found[trial.number] = keep(item)
        with self._lock:
            if (trials := self._table.number_anew()) is None:
                return False
            self._first, self._newest = self._table.size, None
            self._positions = {self._first: position}
        for number, trial in trials.items():
            with self._writing_down(number):
                if number in found:
                    self._shelf.keep(replace(trial, state=AttemptState.AGAIN))
                else:
                    self._shelf.clear(number)
        with self._lock:
            for number in found.keys() & trials.keys():
                data, size = found[number]
                self._table.trials[number] = replace(trials[number], state=AttemptState.AGAIN)
                self._table.reopen(number)
                self._table.data[number] = data, size
                self._bytes += size
                self._again.append(data)
        return True

    def _read_again(self) -> None:
        """Read the requeued items, which the feed's progress already counts as done."""
        for trial in [*self._table.trials.values()]:
            if trial.state is AttemptState.ASIDE and self._order not in ("", trial.order):
                trial = replace(trial, state=AttemptState.AGAIN, attempts=0, consumer="", order=self._order)
                self._shelf.keep(trial)
                with self._lock:
                    self._table.trials[trial.number] = trial
                    self._table.reopen(trial.number)
            if trial.state is AttemptState.AGAIN:
                try:
                    data, size = keep(self._source.found_again(trial.position, trial.skip, self._newest))
                except Exception as exc:  # noqa: BLE001 - one unreadable item must not stop the feed
                    error = f"it cannot be read again: {told(exc)}"
                    self._conclude(replace(trial, state=AttemptState.ASIDE, error=error))
                    continue
                with self._lock:
                    self._table.data[trial.number] = data, size
                    self._bytes += size
                self.wake()

    def _add(self, item: Any, position: Any) -> bool:
        """Buffer an item and the source position after it, waiting for room. Return False if the lease has ended."""
        number = self._table.size
        try:
            data, size = keep(item)
        except CannotTravel as exc:
            raise CannotTravel(f"Item {number} cannot be serialized: {exc}") from None
        if data in self._again:  # already queued under its old number
            self._again.remove(data)
            return True
        if not _is_short(position):
            raise ValueError(f"The position after item {number} exceeds {MAX_POSITION} bytes: {position!r:.200}")
        while not self._closed:
            early = self._grows_at - self._clock.now() if self._grows_at else 0.0
            with self._lock:
                if early <= 0 and (self._bytes < MAX_AHEAD or not self._table.data) and self._table.grow(AHEAD):
                    self._positions[number + 1] = position
                    if not self._table.is_done(number) and number not in self._table.data:
                        self._table.data[number] = data, size
                        self._bytes, self._longest = self._bytes + size, max(self._longest, size)
                    break
                self._room.clear()  # under the lock, so that no wake-up is missed
            if not self._closed:
                self._clock.wait(self._room, early if early > 0 else math.inf)
        if self._waiting:
            self.wake()
        return not self._closed


def _is_short(position: Any) -> bool:
    """Return whether a position fits the record. Tries `repr` first: it is faster, and at least half as long."""
    text = repr(position)
    return (len(text) <= MAX_POSITION // 2 and text.isascii()) or len(json.dumps(position)) <= MAX_POSITION
