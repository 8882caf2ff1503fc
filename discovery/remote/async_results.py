"""Runs the coroutines, generators and async generators that served methods return."""

import asyncio
import contextlib
import logging
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from concurrent.futures import wait
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from discovery.remote.deferred import Stream
from election.runtime.forks import call_after_fork

__all__ = ["RUNNING", "Loops"]

log = logging.getLogger(__name__)

OTHER_LOOP = "If it uses a client of another event loop, serve its object in a coroutine of that loop."

LATE = 5.0
"""Delay before checking whether the event loop is blocked, and the time the loop then has to respond."""

RUNNING = frozenset({CoroutineType, GeneratorType, AsyncGeneratorType})
"""Result types that must be passed to `Loops.finish`."""

_END = object()


class Loops:
    """Runs async methods in the event loop that served the object, or else in a shared background loop."""

    def __init__(self) -> None:
        self._theirs: asyncio.AbstractEventLoop | None = None

    def notice(self) -> None:
        """Use the current thread's running event loop, if any."""
        with contextlib.suppress(RuntimeError):
            self._theirs = asyncio.get_running_loop()

    def finish(self, answer: Any) -> Any:
        """Wait for a coroutine's result, and wrap a generator in a `Stream`."""
        if type(answer) is CoroutineType:
            answer = self._begin(answer).result()
        if type(answer) is GeneratorType:
            return _Yielded(answer)
        if type(answer) is AsyncGeneratorType:
            return _AsyncYielded(answer, self._begin)
        return answer

    def _begin(self, work: Coroutine[Any, Any, Any]) -> "_Task":
        theirs = self._theirs
        return _Task(work, theirs if theirs is not None and theirs.is_running() else _own_loop())


class _Task:
    """A coroutine submitted to an event loop from another thread."""

    def __init__(self, work: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> None:
        self._loop, self._future = loop, asyncio.run_coroutine_threadsafe(_outcome(work), loop)

    def cancel(self) -> None:
        self._future.cancel()

    def result(self) -> Any:
        if wait([self._future], LATE).not_done:
            self._warn_if_blocked()
        try:
            answer, exits = self._future.result()
        except RuntimeError as exc:
            if "loop" in str(exc):  # asyncio and async clients have no exception class for this
                exc.add_note(OTHER_LOOP)
            raise
        if exits is not None:
            raise exits
        return answer

    def _warn_if_blocked(self) -> None:
        moves = threading.Event()
        with contextlib.suppress(RuntimeError):  # the loop was just closed
            self._loop.call_soon_threadsafe(moves.set)
            if not moves.wait(LATE):
                log.warning(
                    "an async method cannot run because something blocks its event loop; "
                    "if that is a proxy call, use await asyncio.to_thread(…)"
                )


class _Yielded(Stream):
    """Streams a generator on demand, and closes it when the client stops reading.

    Each batch holds one value, because the next one could take arbitrarily long.
    """

    def __init__(self, generator: Generator[Any]) -> None:
        self._generator, self._thread = generator, threading.get_ident()

    def next_batch(self) -> list[Any] | None:
        value = next(self._generator, _END)
        return None if value is _END else [value]

    def cancel(self) -> None:
        """Close the generator if it runs on this thread. Otherwise its own thread closes it after the next yield."""
        if threading.get_ident() == self._thread:
            self._generator.close()


class _AsyncYielded(Stream):
    """Streams an async generator, and cancels it if the client disconnects."""

    def __init__(self, generator: AsyncGenerator[Any], begin: Callable[[Coroutine[Any, Any, Any]], _Task]) -> None:
        self._generator, self._begin, self._thread = generator, begin, threading.get_ident()
        self._next: _Task | None = None
        self._gone = False

    def next_batch(self) -> list[Any] | None:
        self._next = self._begin(_next(self._generator))
        if self._gone:
            self._next.cancel()
        value = self._next.result()
        return None if value is _END else [value]

    def cancel(self) -> None:
        """Cancel the wait for the next value. The reading thread also closes the generator."""
        self._gone = True
        if self._next is not None:
            self._next.cancel()
        if threading.get_ident() == self._thread:
            self._begin(_close(self._generator)).result()


async def _outcome(work: Coroutine[Any, Any, Any]) -> tuple[Any, BaseException | None]:
    """Return `(result, None)`, or `(None, exception)` for an exception that would stop the event loop."""
    try:
        return await work, None
    except (SystemExit, KeyboardInterrupt) as exc:
        return None, exc


async def _next(generator: AsyncGenerator[Any]) -> Any:
    return await anext(generator, _END)


async def _close(generator: AsyncGenerator[Any]) -> None:
    await generator.aclose()


_lock = threading.Lock()
_own: asyncio.AbstractEventLoop | None = None


def _own_loop() -> asyncio.AbstractEventLoop:
    global _own
    with _lock:
        if _own is None:
            _own = asyncio.new_event_loop()
            threading.Thread(target=_own.run_forever, name="served async methods", daemon=True).start()
        return _own


def _in_child() -> None:
    global _lock, _own
    _lock, _own = threading.Lock(), None


call_after_fork(_in_child)
