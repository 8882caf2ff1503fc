"""What a method answers with that takes time: a generator, a coroutine, or an async generator."""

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
"""Seconds after which we look whether something blocks the event loop, and for which it may be blocked then."""

RUNNING = frozenset({CoroutineType, GeneratorType, AsyncGeneratorType})
"""The classes of these answers."""

_END = object()


class Loops:
    """Runs what is async: in the event loop in which an object was served, or else in one for the whole process."""

    def __init__(self) -> None:
        self._theirs: asyncio.AbstractEventLoop | None = None

    def notice(self) -> None:
        """Use the event loop that is running here, if there is one."""
        with contextlib.suppress(RuntimeError):
            self._theirs = asyncio.get_running_loop()

    def finish(self, answer: Any) -> Any:
        """Return what a coroutine returns, and a generator as a `Stream`."""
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
    """A coroutine that runs in an event loop, for another thread."""

    def __init__(self, work: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> None:
        self._loop, self._future = loop, asyncio.run_coroutine_threadsafe(_outcome(work), loop)

    def cancel(self) -> None:
        """Cancel it, if it has not ended."""
        self._future.cancel()

    def result(self) -> Any:
        """Wait for its end, and return or raise what it does."""
        if wait([self._future], LATE).not_done:
            self._warn_if_blocked()
        try:
            answer, exits = self._future.result()
        except RuntimeError as exc:
            if "loop" in str(exc):  # so say asyncio, its locks, and clients
                exc.add_note(OTHER_LOOP)
            raise
        if exits is not None:
            raise exits
        return answer

    def _warn_if_blocked(self) -> None:
        moves = threading.Event()
        with contextlib.suppress(RuntimeError):  # it was closed just now
            self._loop.call_soon_threadsafe(moves.set)
            if not moves.wait(LATE):
                log.warning(
                    "the call of an async method waits, since something blocks its event loop. If that is the call of "
                    "a proxy, write await asyncio.to_thread(…)"
                )


class _Yielded(Stream):
    """The values of a generator. It runs as far as the caller reads, and is closed when the caller reads no further.

    There is one value in a batch, since nobody knows how long the next one takes.
    """

    def __init__(self, generator: Generator[Any]) -> None:
        self._generator, self._thread = generator, threading.get_ident()

    def next_batch(self) -> list[Any] | None:
        """Return the next value, or None at the end."""
        value = next(self._generator, _END)
        return None if value is _END else [value]

    def cancel(self) -> None:
        """Close the generator, unless it runs in another thread. It is closed there when it has yielded."""
        if threading.get_ident() == self._thread:
            self._generator.close()


class _AsyncYielded(Stream):
    """The same for an async generator. If the caller goes away, it is cancelled where it waits."""

    def __init__(self, generator: AsyncGenerator[Any], begin: Callable[[Coroutine[Any, Any, Any]], _Task]) -> None:
        self._generator, self._begin, self._thread = generator, begin, threading.get_ident()
        self._next: _Task | None = None
        self._gone = False

    def next_batch(self) -> list[Any] | None:
        """Return the next value, or None at the end."""
        self._next = self._begin(_next(self._generator))
        if self._gone:
            self._next.cancel()
        value = self._next.result()
        return None if value is _END else [value]

    def cancel(self) -> None:
        """End the wait for the next value. On the thread that waits, close the generator, too."""
        self._gone = True
        if self._next is not None:
            self._next.cancel()
        if threading.get_ident() == self._thread:
            self._begin(_close(self._generator)).result()


async def _outcome(work: Coroutine[Any, Any, Any]) -> tuple[Any, BaseException | None]:
    """Return what a coroutine returns, or the error that would end the event loop."""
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
