"""What an elected feeder does: it reads a source, and assigns its items from where the last feeder was.

What is known of an item whose work has failed is written down before the item is dealt again or counts as done: see
`GrowingTable` and `FailureStore`.

An item that cannot travel ends the feed with an error for all, when all items before it are done: no other process
could send it either. So does an error of a source that is certainly a mistake in its program: see `is_hopeless`. Any
other one may come from this machine, or from this moment. Then the lease is handed over, and this process pauses before
it campaigns again.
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
from politics.runtime.user_code import close_stale_django_connections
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
"""Bytes of a position in the record, and characters of the reason why an item cannot travel, at most."""
MAX_BATCH = 4_000_000
"""Bytes of the items that are sent together, at most."""
AHEAD, MAX_AHEAD = WINDOW, 64_000_000
"""How many items are read ahead, at most, and how many bytes all items have that are not done."""


class FeedCoordinator(Coordinator):
    """Assigns the items of a source while a lease lasts. See `Coordinator` for the arguments that are not here.

    A thread of its own reads the source: a generator may wait for hours, and nothing can interrupt it. We do not wait
    for this thread at the end. It ends when the source gives the next item.

    Args:
        state: from where to go on. The items above the mark are read again. Those that are done are skipped, and the
            others are assigned when they have been read.
        source: gives the items.
        reduce: called with each result.
        timeout: seconds after which a session ends that is not renewed.
        near_timeout: seconds after the election in which loops in the process of the earlier feeder may claim items.
        shelf: has the items whose work has failed.
        attempts: how often an item is tried.
        failing: how the source has failed in this process, and since when.

    Raises:
        StoreUnavailable: the store does not say which items have failed.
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
        """Why the source cannot be read any further; None while it can."""
        self._source, self._reduce, self._shelf, self._order = source, reduce, shelf, state.order
        self._failing = {} if failing is None else failing
        is_new = state.position is None and not state.progress.assigned
        # Where items begin, from the first unfinished one.
        self._positions, self._first = {mark: source.start if is_new else state.position}, mark
        self._newest, self._ended = state.newest, state.ended
        self._bytes = self._longest = 0
        self._grows_at = clock.now() + timeout if state.lost else 0.0  # see `FeedState.lost`
        self._room = threading.Event()
        self._near = set[str]()  # the loops in this process
        self._again = list[str]()  # items that have failed, and come once more
        self._reducing = threading.Lock()  # held by the one thread that calls `reduce`

    def state(self) -> FeedState:
        """Return how far the feed is, for the record."""
        with self._lock:
            progress = self._table.progress()
            if progress.mark > self._table.size:  # others have ended what we have not read again yet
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
        """See `Coordinator.look`. `items` is None until the source has ended."""
        return {**super().look(), "items": None if self._table.more else self._table.size}

    def join(
        self, consumer: str, who: str, round_number: int, claims: Mapping[int, int], session_number: int = 1
    ) -> tuple[Session, list[int]]:
        """See `Coordinator.join`. There is one round, 0; a loop that has had no session yet names none, -1."""
        if round_number < 0:
            with self._lock:
                self._table.began(consumer, self._clock.now())
        return super().join(consumer, who, round_number, claims, session_number)

    def renew_near(self, consumer: str) -> None:
        """Prolong the session of a loop in this process, which has given up what proved its items before."""
        self.renew(consumer)
        with self._lock:
            self._near.add(consumer)

    def run(self) -> None:
        """Return when all items are done, or all before one that cannot be read, or when the lease ends."""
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
        """See `Coordinator.exchange`. Each assignment has its item, as text."""
        assignments = self.deal(consumer, ended, wanted, session_number, given_up)
        return assignments and [each._replace(data=packed(each.data)) for each in assignments]

    def deal(
        self, consumer: str, ended: FinishedItems, wanted: int, session_number: int, given_up: Callable[[], bool]
    ) -> list[ItemAssignment] | None:
        """Do what `exchange` does, for a loop in this process. Each assignment has what `keep` has made of its item."""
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
            # Ctrl-C, or a handler of SIGTERM, ends the loop in this process, which then sends the result once more.
            if using is not None:
                with self._lock:
                    self._table.fail(using, "the use of its result was interrupted", self._clock.now())
            raise
        finally:
            self._end(consumer, plain)

    def _end(self, consumer: str, ended: FinishedItems) -> None:
        """Take note of how the work on some items ended, whose results are used."""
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
        """Call `reduce` with the result of an item; return the error if it fails.

        The record says that the item is done only after this. If we die in between, the next feeder calls `reduce` a
        second time. In the other order the result would be lost.
        """
        try:
            if self._reduce:
                with self._reducing:
                    self._reduce(unpack(result))
        except BaseException as exc:
            close_stale_django_connections(shared=True)
            if not isinstance(exc, Exception) and threading.current_thread() is threading.main_thread():
                raise
            log.exception("%s: reduce() failed with the result of item %d", self.lead.name, number)
            return f"reduce() failed: {told(exc)}"
        return ""

    def _fail(self, number: int, consumer: str, error: str, who: str = "") -> None:
        """Let an item be dealt again whose work has failed, or set it aside if it was tried often enough."""
        with self._lock:
            session = self._table.sessions.get(consumer)
            who = session.who if session else who
            known = min(number, self._table.size)  # after a failover we may not have read so far
            position = self._positions.get(known)
            trial = self._table.tried(number, consumer, who, error, position, skip=number - known)
        self._conclude(trial)

    def _conclude(self, trial: ItemAttempts) -> None:
        """Write down what is known of an item, and then let it be dealt again or set it aside."""
        trial = replace(trial, order=self._order)
        with self._writing_down(trial.number):
            self._shelf.keep(trial)
        with self._lock:
            self._table.settle(trial, self._clock.now())
            self._change()
            if self._table.is_done(trial.number):
                self._drop(trial.number)
        if trial.state is AttemptState.ASIDE:
            text = "%s: item %d is set aside, since its work has failed %s%s: %s"
            times, last = ("once", "") if trial.attempts == 1 else (f"{trial.attempts} times", ", the last time")
            where = f"{last} on {trial.who}" if trial.who else ""
            log.error(text, self.lead.name, trial.number, times, where, trial.error)
            if self._table.aside == MOST_ASIDE:
                text = "%s: no more than %d items are set aside. Others that fail are tried on: correct the program"
                log.error(text, self.lead.name, MOST_ASIDE)
        self._room.set()
        self._news.set()

    @contextlib.contextmanager
    def _writing_down(self, number: int) -> Iterator[None]:
        """Go on if the store does not answer in this block. The log says what the next feeder will not know."""
        try:
            yield
        except StoreUnavailable as exc:
            log.warning("%s: what became of item %d is not in the store: %s", self.lead.name, number, exc)

    def _drop(self, number: int) -> None:
        """Forget what is in an item that is done. The lock is held."""
        if found := self._table.data.pop(number, None):
            self._bytes -= found[1]

    def _judge(self) -> None:
        """See `Coordinator._judge`."""
        with self._lock:
            deaths, self._table.deaths = self._table.deaths, []
            hopeless = self._table.hopeless(self._clock.now())
        for number, who in deaths:
            self._fail(number, "", "its worker has died", who)
        for trial in hopeless:
            self._conclude(trial)

    def _report(self, returns: list[Return]) -> None:
        """Log how many items came back undone, and why."""
        for why, count in Counter(each.why for each in returns).items():
            log.info("%s: items that are dealt again: %d, since %s", self.lead.name, count, why)

    # What follows is called on the thread that reads the source.

    def _read(self) -> None:
        try:
            self._read_again()
            for found in self._read_on():
                if self._closed or (found and not self._add(*found)):
                    return
        except SystemExit as exc:
            self.error = CannotTravel(f"the source has ended the feed before item {self._table.size}: sys.exit({exc})")
        except BaseException as exc:  # noqa: BLE001 - `run` ends, and its caller raises this
            self.error = exc
            text, now = f"the source fails before item {self._table.size}: {told(exc)}", self._clock.now()
            since = self._failing.setdefault(text, now)
            if not isinstance(exc, CannotTravel) and is_hopeless(exc, self._table.size, now - since):
                self.error = CannotTravel(text)
                self.error.__cause__ = exc
        with self._lock:
            self._table.more = self.error is not None
        self._news.set()
        self.wake()

    def _read_on(self) -> Found:
        """Yield what the source gives from the first item on that is not done.

        If it gives others than before, nobody knows which of them the workers have. So we wait until they have none.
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
                text = "%s: the source does not give the same items again, so nobody gets one until all others are free"
                log.info(text, self.lead.name)
            waits = True
            self._clock.wait(self._room, POLL)
            self._room.clear()

    def _number_anew(self, position: Any) -> bool:
        """Let what comes after a position have new numbers; return False if somebody has an item.

        What has failed keeps its number, by which it is known.
        """
        found = dict[int, tuple[str, int]]()
        for trial in [*self._table.trials.values()]:
            if trial.state is AttemptState.TRIED:
                with contextlib.suppress(Exception):  # it is gone, or comes with the others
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
        """Read the items that are to be dealt again although they count as done."""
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
                except Exception as exc:  # noqa: BLE001 - the rest of the feed must not suffer from it
                    error = f"it cannot be read again: {told(exc)}"
                    self._conclude(replace(trial, state=AttemptState.ASIDE, error=error))
                    continue
                with self._lock:
                    self._table.data[trial.number] = data, size
                    self._bytes += size
                self.wake()

    def _add(self, item: Any, position: Any) -> bool:
        """Add an item as soon as there is room; return False if the lease has ended.

        Args:
            item: what the source has yielded.
            position: the position of the source after it.
        """
        number = self._table.size
        try:
            data, size = keep(item)
        except CannotTravel as exc:
            raise CannotTravel(f"item {number} cannot travel: {exc}") from None
        if data in self._again:  # it has its old number
            self._again.remove(data)
            return True
        if not _is_short(position):
            raise ValueError(f"the position after item {number} has more than {MAX_POSITION} bytes: {position!r:.200}")
        while not self._closed:
            early = self._grows_at - self._clock.now() if self._grows_at else 0.0
            with self._lock:
                if early <= 0 and (self._bytes < MAX_AHEAD or not self._table.data) and self._table.grow(AHEAD):
                    self._positions[number + 1] = position
                    if not self._table.is_done(number) and number not in self._table.data:
                        self._table.data[number] = data, size
                        self._bytes, self._longest = self._bytes + size, max(self._longest, size)
                    break
                self._room.clear()  # under the lock, so that no room is made unseen
            if not self._closed:
                self._clock.wait(self._room, early if early > 0 else math.inf)
        if self._waiting:
            self.wake()
        return not self._closed


def _is_short(position: Any) -> bool:
    """Return whether a position fits into the record. `repr` is faster than JSON, which is twice as long at most."""
    text = repr(position)
    return (len(text) <= MAX_POSITION // 2 and text.isascii()) or len(json.dumps(position)) <= MAX_POSITION
