"""A bounded queue of events, for the event streams of a tuple space and the watches of a registry."""

import threading
from collections import deque
from collections.abc import Iterator
from typing import Any, Protocol, Self

from discovery.errors import BadTime, RequestCanceled, RequestExpired
from election.values.durations import Duration, total_seconds


class StreamItem(Protocol):
    """An event in a stream: a named tuple with a field `missed`."""

    @property
    def missed(self) -> int:
        """The number of preceding events that were dropped on buffer overflow."""
        ...

    def _replace(self, *, missed: int) -> Self: ...


class BoundedStream[E: StreamItem]:
    """A thread-safe, ordered stream of events. Iterate over it, or call `get`.

    It buffers up to `limit` events and then drops the oldest, so a slow consumer never blocks the producer. The next
    event's `missed` counts the dropped ones. After the stream ends, buffered events can still be read. Then iteration
    stops and `get` raises.
    """

    def __init__(self, limit: int) -> None:
        self.closed = False
        self._events: deque[E] = deque(maxlen=limit)
        self._missed = 0
        self._ready = threading.Condition()

    def get(self, timeout: Duration | None = None) -> E:
        """Return the next event, waiting up to `timeout` seconds of real time (None: forever).

        Raises:
            RequestExpired: no event came in time.
            RequestCanceled: the stream has ended, and you have fetched all events.
        """
        timeout = total_seconds(timeout, "timeout", error=BadTime)
        with self._ready:
            if not self._ready.wait_for(lambda: self._events or self.closed, timeout):
                raise RequestExpired(f"No event arrived in {timeout} s from {self!r}")
            if not self._events:
                raise RequestCanceled(f"{self!r} has ended")
            event = self._events.popleft()
            missed = self._missed
            self._missed = 0
            return event._replace(missed=missed) if missed else event

    def __iter__(self) -> Iterator[E]:
        while True:
            try:
                event = self.get()
            except RequestCanceled:
                return
            yield event

    def put(self, event: E) -> None:
        """Add an event. After the end of the stream this does nothing."""
        with self._ready:
            if not self.closed:
                self._append(event)

    def end(self, *last: E) -> None:
        """Append the `last` events, if any, and end the stream. Does nothing if it has already ended."""
        with self._ready:
            if not self.closed:
                for event in last:
                    self._append(event)
                self.closed = True
                self._ready.notify_all()

    def _append(self, event: Any) -> None:
        if len(self._events) == self._events.maxlen:
            self._missed += 1
        self._events.append(event)
        self._ready.notify_all()
