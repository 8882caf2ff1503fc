"""The handles of a tuple space: a request for one tuple, a batch of tuples, and a stream of events.

They are the records of `discovery.tuples.state`, with methods added. See `discovery.tuples.entry` for the reason.
"""

from __future__ import annotations

import abc
import logging
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Any, Protocol

from discovery.errors import RequestCanceled
from discovery.tuples.state import Batch, EventListener, RequestState, TupleEvent, TupleEventKind, Waiter
from discovery.tuples.stream import BoundedStream
from discovery.tuples.template import Template, thaw
from election.durations import Duration, total_seconds

__all__ = ["BatchRequest", "EventStream", "Holding", "Request", "RequestState", "TupleEvent", "TupleEventKind"]

log = logging.getLogger("discovery")


class RequestOwner(Protocol):
    """The part of a space that requests and streams need."""

    def _wait(self, answered: threading.Event, seconds: float | None) -> bool: ...
    def _confirm(self, request: Request) -> None: ...
    def _cancel(self, request: Request) -> bool: ...
    def _call_back(self, request: Request, callback: Callable[[Request], object]) -> bool: ...
    def _close_stream(self, stream: EventStream) -> bool: ...


class BatchOwner(Protocol):
    """The part of a space that a batch needs."""

    def _confirm_all(self, batch: Batch) -> None: ...
    def _cancel_all(self, batch: Batch) -> bool: ...


class Holding(abc.ABC):
    """A request that holds tuples for you. As a context manager it confirms at the end of the block, and cancels if the
    block raises.
    """

    __slots__ = ()

    @abc.abstractmethod
    def result(self) -> Any:
        """Wait for the tuples, and return them."""

    @abc.abstractmethod
    def confirm(self) -> None:
        """Remove the tuples from the space. Raises `RequestCanceled` if they were put back."""

    @abc.abstractmethod
    def cancel(self) -> bool:
        """Put the tuples back. Return False if it is too late."""

    def __enter__(self) -> Any:
        return self.result()

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        if kind is None:
            self.confirm()
        else:
            self.cancel()


class Request(Waiter, Holding):
    """One `read` or `take` that may have to wait, made by `TupleSpace.reading` and `taking`.

    A take has two steps. First the tuple is *held*, which hides it from everybody else. Then `confirm` removes it, or
    `cancel` puts it back into its place. As a context manager the request confirms at the end of the block, and cancels
    if the block raises:

        with space.taking(("job", None)) as job:
            work(job)  # if this raises, the next take gets the job

    To wait without blocking a thread, use `add_done_callback`.
    """

    __slots__ = ("_space", "answered", "callbacks")

    def __init__(self, space: RequestOwner, template: Template, takes: bool) -> None:
        super().__init__(template, takes)
        self.answered: threading.Event | None = None  # None: answered at once, as most are; an event takes time to make
        self.callbacks: tuple[Callable[[Request], object], ...] = ()
        self._space = space

    def wait(self, seconds: Duration | None = None) -> bool:
        """Wait up to `seconds` of real time. Return whether the request is answered, with a tuple or with an error.

        If it is not, it goes on waiting in the space.
        """
        return self.answered is None or self._space._wait(self.answered, total_seconds(seconds))

    def result(self) -> Any:
        """Wait for the tuple and return it. Raises `RequestExpired`, `RequestCanceled` or `BadTemplate`."""
        try:
            self.wait()
        except BaseException:  # Ctrl-C: the request may just have been given a tuple, which must go back
            self.cancel()
            raise
        if self.error is not None:
            raise self.error.with_traceback(None)
        return self.answer

    def confirm(self) -> None:
        """Remove the tuple that is held. Raises `RequestCanceled` if it was put back."""
        self._space._confirm(self)
        if self.error is not None:
            raise self.error.with_traceback(None)

    def cancel(self) -> bool:
        """Stop waiting, or put back the tuple that is held. Return False if it is too late for either."""
        return self._space._cancel(self)

    def add_done_callback(self, callback: Callable[[Request], object]) -> None:
        """Call `callback(self)` once, as soon as the request is answered.

        If it is answered already, the callback runs at once. Otherwise it runs on the thread that answers the request:
        one that writes or cancels, or the space's own. No lock is held meanwhile. An exception is logged.
        """
        if not self._space._call_back(self, callback):
            self._call(callback)

    def _announce(self) -> None:
        if self.answered is not None:
            self.answered.set()
        callbacks, self.callbacks = self.callbacks, ()
        for callback in callbacks:
            self._call(callback)

    def _call(self, callback: Callable[[Request], object]) -> None:
        try:
            callback(self)
        except Exception:
            log.exception("the callback of %r raised", self)

    def __repr__(self) -> str:
        return f"<Request to {'take' if self.takes else 'read'} {self.template.pattern!r}, {self.state}>"


class BatchRequest(Batch, Holding):
    """One `take_all`, made by `TupleSpace.taking_all`: tuples that are held together. It never waits.

    `confirm` removes them, and `cancel` puts each back into its place. As a context manager it confirms at the end of
    the block, and cancels if the block raises.
    """

    __slots__ = ("_space",)

    def __init__(self, space: BatchOwner) -> None:
        super().__init__()
        self._space = space

    def result(self) -> list[Any]:
        """Return the tuples, oldest first, or an empty list if none matched."""
        return [thaw(item.stored) for item in self.items]

    def confirm(self) -> None:
        """Remove the tuples. Raises `RequestCanceled` if they were put back."""
        self._space._confirm_all(self)
        if self.state == "failed":
            raise RequestCanceled(f"{self!r} was canceled")

    def cancel(self) -> bool:
        """Put the tuples back. Return False if it is too late."""
        return self._space._cancel_all(self)

    def __repr__(self) -> str:
        return f"<BatchRequest of {len(self.items)} tuples, {self.state}>"


class EventStream(BoundedStream[TupleEvent], EventListener):
    """The events that match a template, made by `TupleSpace.notify`. The last one is `close`.

    `BoundedStream` says how to fetch them, and what happens if you do not.
    """

    def __init__(self, space: RequestOwner, kind: TupleEventKind | None, template: Template, limit: int) -> None:
        BoundedStream.__init__(self, limit)
        EventListener.__init__(self, kind, template)
        self._space = space

    def cancel(self) -> bool:
        """End the stream with `close`. Return False if it had ended."""
        return self._space._close_stream(self)

    def __repr__(self) -> str:
        what = self.kind or "every event"
        return f"<EventStream of {what} for {self.template.pattern!r}, {'closed' if self.closed else 'open'}>"
