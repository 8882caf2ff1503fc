"""Handles returned by a tuple space: requests, batches and event streams.

Like `Entry`, they subclass the records of `discovery.tuples.state` instead of wrapping them.
"""

import abc
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Any, Protocol

from discovery.errors import BadTime, RequestCanceled
from discovery.loggers import guarded_logger
from discovery.tuples.state import Batch, EventListener, RequestState, TupleEvent, TupleEventKind, Waiter
from discovery.tuples.stream import BoundedStream
from discovery.tuples.template import Template, thaw
from election.runtime.sizes import short_repr
from election.values.durations import Duration, total_seconds

__all__ = ["BatchRequest", "EventStream", "Holding", "Request", "RequestState", "TupleEvent", "TupleEventKind"]

log = guarded_logger("discovery")


class RequestOwner(Protocol):
    """The part of a space that requests and streams need."""

    def _wait(self, answered: threading.Event, seconds: float | None) -> bool: ...
    def _confirm(self, request: Request) -> None: ...
    def _cancel(self, request: Request) -> bool: ...
    def _add_callback(self, request: Request, callback: Callable[[Request], object]) -> bool: ...
    def _is_on_sweeper(self) -> bool: ...
    def _close_stream(self, stream: EventStream) -> bool: ...


class BatchOwner(Protocol):
    """The part of a space that a batch needs."""

    def _confirm_all(self, batch: Batch) -> None: ...
    def _cancel_all(self, batch: Batch) -> bool: ...


class Holding(abc.ABC):
    """A request that holds tuples. As a context manager it confirms on success and cancels on an exception."""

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
    """A pending `read` or `take`, returned by `TupleSpace.reading` and `taking`.

    A take has two phases. The tuple is first *held*, which hides it from other requests. Then `confirm` removes it, or
    `cancel` restores it to its original position. As a context manager it confirms on success and cancels on an
    exception:

        with space.taking(("job", None)) as job:
            work(job)  # if this raises, the next take gets the job

    To wait without blocking a thread, use `add_done_callback`.
    """

    __slots__ = ("_space", "answered", "callbacks")

    def __init__(self, space: RequestOwner, template: Template, takes: bool) -> None:
        super().__init__(template, takes)
        self.answered: threading.Event | None = None  # created only if the request has to wait, which most do not
        self.callbacks: tuple[Callable[[Request], object], ...] = ()
        self._space = space

    def wait(self, seconds: Duration | None = None) -> bool:
        """Wait up to `seconds` of real time, and return whether the request has succeeded or failed.

        A request that is still pending stays active.
        """
        timeout = total_seconds(seconds, "seconds", error=BadTime)
        if self.answered is None:  # it never had to wait
            return True
        return self._space._wait(self.answered, timeout)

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
        """Call `callback(self)` once, when the request succeeds or fails.

        If it already has, the callback runs immediately. Otherwise it runs on the thread that completes the request: a
        writer, a canceller or the space's background thread. No lock is held, and exceptions are logged.
        """
        if not self._space._add_callback(self, callback):
            self._call(callback)

    def _notify_done(self) -> None:
        if self.answered is not None:
            self.answered.set()
        callbacks = self.callbacks
        self.callbacks = ()
        for callback in callbacks:
            self._call(callback)

    def _call(self, callback: Callable[[Request], object]) -> None:
        try:
            callback(self)
        except BaseException as exc:
            # `sys.exit()` may end the application's thread, but not the one that expires all other requests.
            if not isinstance(exc, Exception) and not self._space._is_on_sweeper():
                raise
            log.exception("the callback of %r raised", self)

    def __repr__(self) -> str:
        verb = "take" if self.takes else "read"
        return f"<Request to {verb} {short_repr(self.template.pattern)}, {self.state}>"


class BatchRequest(Batch, Holding):
    """Tuples held together, returned by `TupleSpace.taking_all`. It never waits.

    `confirm` removes them, and `cancel` restores them to their original positions. As a context manager it confirms on
    success and cancels on an exception.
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
    """The events that match a template, returned by `TupleSpace.notify`. The last event is `close`.

    See `BoundedStream` for reading and overflow.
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
        status = "closed" if self.closed else "open"
        return f"<EventStream of {what} for {short_repr(self.template.pattern)}, {status}>"
