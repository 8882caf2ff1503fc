"""A tuple space that threads share: write tuples, read or take them by template, wait for them, listen for events.

The idea is Linda's (Gelernter, 1985); the calls are those of Ruby's Rinda (Masatoshi Seki). The rules are in
`discovery.tuples.state`. This module adds the lock, the clock and the background thread.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Iterable
from math import inf
from typing import Any

from discovery.tuples.entry import Entry, Expiry, answer, first_answer, seconds_or_forever
from discovery.tuples.pool import ThreadPool
from discovery.tuples.requests import BatchRequest, EventStream, Request
from discovery.tuples.state import Batch, Item, SpaceState, TupleEventKind
from discovery.tuples.template import Fields, Template, freeze, thaw
from election.clock import uptime
from election.durations import Duration

log = logging.getLogger("discovery")
_IDLE = 10.0  # seconds without work after which the background thread ends
_AGAIN = 1.0  # seconds until the next attempt, if the machine starts no thread


class TupleSpace:
    """A thread-safe tuple space in this process.

    It promises:

    - Of several tuples that match, you get the oldest. An expired tuple is never returned.
    - All waiting reads get a new tuple, and then the take that has waited longest.
    - A literal in a template is found without a scan, whatever its field.
    - A sequence comes back as a tuple, and a mapping as a dictionary that you may change.

    Args:
        now: the clock, in seconds.
        background: False: never start a thread. Then requests expire, and renewers are asked, only when you call
            `sweep`. Expired tuples are never returned all the same.
    """

    def __init__(self, now: Callable[[], float] = uptime, *, background: bool = True) -> None:
        self.now = now
        self._background = background
        self._state: SpaceState[Request, EventStream] = SpaceState()
        self._lock = threading.Lock()
        self._done = _Done(self)
        self._wake = threading.Condition(self._lock)
        self._sweeper: threading.Thread | None = None
        self._sweeper_wakes = inf  # when the background thread runs next; -inf while it runs
        self._sweeper_missing = False  # whether it is needed and could not be started
        self._renewals = ThreadPool(self._ask)

    def write(self, fields: Fields, expires: Expiry = None) -> Entry:
        """Add a tuple that lives for `expires` seconds, for ever (None), or as long as a renewer says.

        A renewer is first asked before the tuple is written. If it raises, so does this, and nothing is written.

        Raises:
            BadTuple: `fields` is neither a sequence nor a mapping with string keys.
            BadTime: `expires` is no time.
            RequestCanceled: the space is closed.
        """
        stored = freeze(fields)
        seconds, renewer = first_answer(expires, stored)
        entry = Entry(self, stored)
        with self._done, self._lock:
            now = self._settled()
            self._state.write(entry, seconds, renewer, now)
        return entry

    def write_all(self, tuples: Iterable[Fields], expires: Duration | None = None) -> list[Entry]:
        """Write many tuples at once, in their order. If one is no tuple, or `expires` no time, none is written."""
        entries = [Entry(self, freeze(fields)) for fields in tuples]
        seconds = seconds_or_forever(expires)
        with self._done, self._lock:
            now = self._settled()
            for entry in entries:
                self._state.write(entry, seconds, None, now)
        return entries

    def read(self, template: Fields, timeout: Duration | None = None) -> Any:
        """Return the oldest tuple that matches. Wait for one up to `timeout` seconds; None: for ever.

        Raises:
            RequestExpired: no tuple matched in time.
            RequestCanceled: the space is closed.
            BadTemplate: `template` is not a template, or one of its patterns raised.
            BadTime: `timeout` is no time.
        """
        return self._answer(Request(self, Template(template), takes=False), timeout)

    def take(self, template: Fields, timeout: Duration | None = None) -> Any:
        """Return a tuple as `read` does, and remove it: no other take gets it. Ctrl-C while it waits takes nothing."""
        return self._answer(Request(self, Template(template), takes=True), timeout)

    def take_all(self, template: Fields, limit: int | None = None) -> list[Any]:
        """Remove and return the tuples that match now, oldest first, at most `limit` of them. Never wait."""
        batch = BatchRequest(self)
        try:
            self._hold_all(batch, template, limit)
            taken = batch.result()
            batch.confirm()
        except BaseException:
            batch.cancel()
            raise
        return taken

    def move(self, port: Callable[[Any], object], template: Fields, timeout: Duration | None = None) -> Any:
        """Take a tuple that cannot get lost: call `port(tuple)`, and remove the tuple only when that has returned.

        If `port` raises, the tuple stays in its place, and this raises the same.
        """
        return self._answer(Request(self, Template(template), takes=True), timeout, port)

    def read_all(self, template: Fields, limit: int | None = None) -> list[Any]:
        """Return the tuples that match now, oldest first, at most `limit` of them."""
        return self.read_page(template, -1, limit)[0]

    def read_page(self, template: Fields, after: int, limit: int | None) -> tuple[list[Any], int | None]:
        """Return at most `limit` of the tuples that match, oldest first, and the `after` for the next page.

        Begin with an `after` of -1. After the last page the second result is None.
        """
        wanted = Template(template)
        _check(limit)
        with self._done, self._lock:
            now = self._settled()
            items = self._state.find_all(wanted, now, after, None if limit is None else limit + 1)
        more = limit is not None and len(items) > limit
        page = items[:limit]
        return [thaw(item.stored) for item in page], (page[-1].number if page else after) if more else None

    def notify(
        self, kind: TupleEventKind | None, template: Fields, expires: Duration | None = None, *, limit: int = 1000
    ) -> EventStream:
        """Return a stream of the events of tuples that match, from now on.

        Every stream ends with a `close`: after `expires` seconds, or when you cancel it or close the space.

        Args:
            kind: `write`, `take`, `delete` (the tuple expired or was cancelled), `close`, or None for all of them.
            template: as for `read`.
            expires: seconds; None: for ever.
            limit: how many events may wait to be fetched. If there are more, the oldest are dropped.
        """
        if kind not in (None, "write", "take", "delete", "close"):
            raise ValueError(f"expected write, take, delete, close or None, got {kind!r}")
        seconds = seconds_or_forever(expires)
        stream = EventStream(self, kind, Template(template), limit)
        with self._done, self._lock:
            now = self._settled()
            self._state.listen(stream, seconds, now)
        return stream

    def reading(self, template: Fields, timeout: Duration | None = None) -> Request:
        """Begin a `read` and return it as a request, at once. You can wait for it, cancel it, or be called back."""
        return self._request(template, timeout, takes=False)

    def taking(self, template: Fields, timeout: Duration | None = None) -> Request:
        """Begin a `take` and return it as a request. It holds the tuple until you confirm or cancel the request."""
        return self._request(template, timeout, takes=True)

    def taking_all(self, template: Fields, limit: int | None = None) -> BatchRequest:
        """Return a `take_all` as a request. It holds the tuples until you confirm or cancel it."""
        batch = BatchRequest(self)
        self._hold_all(batch, template, limit)
        return batch

    def sweep(self) -> None:
        """Expire tuples, requests and streams, and ask renewers, as far as that is due. It happens on this thread."""
        with self._done, self._lock:
            self._settled()
            due, self._state.to_ask = self._state.to_ask, []
        for item in due:
            self._ask(item)

    def close(self) -> None:
        """Cancel all waiting requests, end all streams, and stop the background thread.

        After that, writing and waiting raise `RequestCanceled`.
        """
        with self._done, self._lock:
            self._settled()
            self._state.close()
            self._wake.notify()

    def __len__(self) -> int:
        """Return how many tuples there are, including those that a take holds."""
        with self._done, self._lock:
            self._settled()
            return len(self._state.items)

    def __enter__(self) -> TupleSpace:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        state = self._state
        waiting = len(state.readers) + len(state.takers)
        return f"<TupleSpace of {len(state.items)} tuples, {waiting} waiting, {len(state.listeners)} listening>"

    # For entries, requests and streams

    def _renew(self, entry: Entry, expires: Expiry) -> bool:
        seconds, renewer = first_answer(expires, entry.stored)
        with self._done, self._lock:
            now = self._settled()
            return self._state.renew(entry, seconds, renewer, now)

    def _withdraw(self, entry: Entry) -> bool:
        with self._done, self._lock:
            now = self._settled()
            return self._state.withdraw(entry, now)

    def _request(self, template: Fields, timeout: Duration | None, *, takes: bool) -> Request:
        request = Request(self, Template(template), takes)
        self._ask_for(request, seconds_or_forever(timeout))
        return request

    def _ask_for(self, request: Request, seconds: float) -> None:
        with self._done, self._lock:
            now = self._settled()
            self._state.ask(request, seconds, now)
            if request.state == "waiting":
                request.answered = threading.Event()

    def _answer(self, request: Request, timeout: Duration | None, port: Callable[[Any], object] | None = None) -> Any:
        """Ask, and return the answer. Wherever Ctrl-C interrupts this, no request remains that would take a tuple."""
        seconds = seconds_or_forever(timeout)
        try:
            self._ask_for(request, seconds)
            answer = request.result()
            if port is not None:
                port(answer)
            if request.takes:
                request.confirm()
        except BaseException:
            if request.state in ("waiting", "held"):
                with contextlib.suppress(AttributeError, KeyError):  # interrupted before the space had the request
                    request.cancel()
            raise
        return answer

    def _wait(self, answered: threading.Event, seconds: float | None) -> bool:
        """Wait for an answer. If the background thread could not be started, do its work here from time to time."""
        remaining = inf if seconds is None else seconds
        while self._sweeper_missing and remaining > 0 and not answered.wait(min(_AGAIN, remaining)):
            remaining -= _AGAIN
            with self._done, self._lock:
                self._settled()
        return answered.wait(None if remaining == inf else max(0.0, remaining))

    def _confirm(self, request: Request) -> None:
        with self._done, self._lock:
            self._settled()
            self._state.confirm(request)

    def _cancel(self, request: Request) -> bool:
        with self._done, self._lock:
            now = self._settled()
            return self._state.cancel(request, now)

    def _hold_all(self, batch: BatchRequest, template: Fields, limit: int | None) -> None:
        wanted = Template(template)
        _check(limit)
        with self._done, self._lock:
            now = self._settled()
            self._state.hold_all(batch, wanted, limit, now)

    def _confirm_all(self, batch: Batch) -> None:
        with self._done, self._lock:
            self._settled()
            self._state.confirm_all(batch)

    def _cancel_all(self, batch: Batch) -> bool:
        with self._done, self._lock:
            now = self._settled()
            return self._state.cancel_all(batch, now)

    def _call_back(self, request: Request, callback: Callable[[Request], object]) -> bool:
        """Keep a callback for a request that waits. Return False if the request is answered already."""
        with self._done, self._lock:
            self._settled()
            waiting = request.state == "waiting"
            if waiting:
                request.callbacks += (callback,)
            return waiting

    def _close_stream(self, stream: EventStream) -> bool:
        with self._done, self._lock:
            self._settled()
            return self._state.leave(stream)

    def _settled(self) -> float:
        """Expire what is due, and return the time. The lock is held."""
        now = self.now()
        if self._state.deadlines.next <= now:
            self._state.settle(now)
        return now

    # The background thread

    def _ask(self, item: Item) -> None:
        """Ask a renewer. No lock is held, because the renewer may be in another process."""
        renewer = item.renewer
        if renewer is None:
            return
        try:
            seconds, again = answer(renewer, item.stored)
        except Exception as exc:  # noqa: BLE001 - a renewer may raise anything
            log.warning("%.200r expires: its renewer %.200r raised %.200r", item.stored, renewer, exc)
            seconds, again = 0.0, None
        with self._done, self._lock:
            now = self._settled()
            self._state.renewed(item, renewer, seconds, again, now)

    def _deliver(self) -> None:
        """Append events to their streams. The lock is held: two threads could otherwise swap events."""
        events, self._state.events = self._state.events, []
        for stream, event in events:
            if event.kind == "close":
                stream.end(event)
            else:
                stream.put(event)

    def _wake_sweeper(self) -> None:
        """Start or wake the background thread if something is due before it would run. The lock is held.

        If the machine starts no thread, the next use of the space tries again, and so does a request that waits. So a
        limit on processes never stops a space for good.
        """
        if self._background and self._state.next_look < self._sweeper_wakes and not self._state.closed:
            if self._sweeper is None:
                sweeper = threading.Thread(target=self._keep, name="tuplespace", daemon=True)
                try:
                    sweeper.start()
                except RuntimeError as exc:
                    if not self._sweeper_missing:
                        log.warning("%r expires nothing by itself, and tries again with its next use: %s", self, exc)
                    self._sweeper_missing = True
                    return
                self._sweeper, self._sweeper_missing = sweeper, False
            self._sweeper_wakes = -inf
            self._wake.notify()

    def _keep(self) -> None:
        """Run the background thread, until it has had no work for `_IDLE` seconds."""
        while True:
            with self._done, self._lock:
                self._settled()
                due, self._state.to_ask = self._state.to_ask, []
            stuck = not self._renewals.add(due)
            with self._lock:
                wakes = self._state.next_look
                if wakes == -inf:
                    continue
                self._sweeper_wakes = wakes
                pause = _IDLE if wakes == inf else max(0.0, wakes - self.now())
                woken = self._state.closed or self._wake.wait(min(pause, _AGAIN) if stuck else pause)
                if self._state.closed or (wakes == inf and not woken and not stuck):
                    self._sweeper, self._sweeper_wakes = None, inf
                    return
                self._sweeper_wakes = -inf


def _check(limit: int | None) -> None:
    if limit is not None and (type(limit) is not int or limit < 0):
        raise ValueError(f"expected a limit of 0 or more, or None, got {limit!r}")


class _Done:
    """What follows each use of a space, when its lock is free again: others learn what has changed.

    The lock itself is taken by a `with` of its own. So Ctrl-C never leaves it taken, as it might in a method of ours.
    """

    __slots__ = ("_space",)

    def __init__(self, space: TupleSpace) -> None:
        self._space = space

    def __enter__(self) -> None:
        pass

    def __exit__(self, *exc: object) -> None:
        space, state = self._space, self._space._state
        # If another thread has the lock, it may just be passing on what we have changed.
        news = state.answered or state.failed or state.events or state.to_ask or space._lock.locked()
        if not news and state.deadlines.next >= space._sweeper_wakes:
            return
        with space._lock:
            answered, state.answered = state.answered, []
            failed, state.failed = state.failed, []
            if state.events:
                space._deliver()
            if state.to_ask or state.deadlines.next < space._sweeper_wakes:
                space._wake_sweeper()
        for request in answered:
            request._announce()
        for stream, error in failed:
            log.warning("%r is closed: %s", stream, error)
