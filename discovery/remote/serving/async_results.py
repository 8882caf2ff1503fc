"""Runs the coroutines, generators and async generators that served methods return."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from concurrent.futures import wait
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from discovery.loggers import guarded_logger
from discovery.remote.per_process import once_per_process
from discovery.remote.serving.deferred import Stream
from discovery.remote.serving.django import close_broken_connections_soon

__all__ = ["ASYNC_RESULT_TYPES", "AsyncRunner"]

log = guarded_logger(__name__)

WRONG_LOOP_HINT = "If it uses a client of another event loop, serve its object in a coroutine of that loop."

BLOCKED_LOOP_SECONDS = 5.0
"""Delay before checking whether the event loop is blocked, and the time the loop then has to respond."""

ASYNC_RESULT_TYPES = frozenset({CoroutineType, GeneratorType, AsyncGeneratorType})
"""Result types that must be passed to `AsyncRunner.finish`."""

_END = object()


class AsyncRunner:
    """Runs async methods in the event loop that served the object, or else in a shared background loop."""

    def __init__(self) -> None:
        self._app_loop: asyncio.AbstractEventLoop | None = None

    def use_running_loop(self) -> None:
        """Use the current thread's running event loop, if any."""
        with contextlib.suppress(RuntimeError):
            self._app_loop = asyncio.get_running_loop()

    def finish(self, result: Any) -> Any:
        """Wait for a coroutine's result, and wrap a generator in a `Stream`."""
        if type(result) is CoroutineType:
            result = self._submit(result).result()
        if type(result) is GeneratorType:
            return _GeneratorStream(result)
        if type(result) is AsyncGeneratorType:
            return _AsyncGeneratorStream(result, self._submit)
        return result

    def _submit(self, coroutine: Coroutine[Any, Any, Any]) -> "_Task":
        app_loop = self._app_loop
        if app_loop is not None and app_loop.is_running():
            return _Task(coroutine, app_loop)
        return _Task(coroutine, _shared_loop())


class _Task:
    """A coroutine submitted to an event loop from another thread."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._future = asyncio.run_coroutine_threadsafe(_capture_exit(coroutine), loop)

    def cancel(self) -> None:
        self._future.cancel()

    def result(self) -> Any:
        if wait([self._future], BLOCKED_LOOP_SECONDS).not_done:
            self._warn_if_blocked()
        try:
            result, exit_error = self._future.result()
        except RuntimeError as exc:
            if "loop" in str(exc):  # asyncio and async clients have no exception class for this
                exc.add_note(WRONG_LOOP_HINT)
            raise
        if exit_error is not None:
            raise exit_error
        return result

    def _warn_if_blocked(self) -> None:
        responded = threading.Event()
        with contextlib.suppress(RuntimeError):  # the loop was just closed
            self._loop.call_soon_threadsafe(responded.set)
            if not responded.wait(BLOCKED_LOOP_SECONDS):
                log.warning(
                    "an async method cannot run because something blocks its event loop; "
                    "if that is a proxy call, use await asyncio.to_thread(…)"
                )


class _GeneratorStream(Stream):
    """Streams a generator on demand, and closes it when the client stops reading.

    Each batch holds one value, because the next one could take arbitrarily long.
    """

    def __init__(self, generator: Generator[Any]) -> None:
        self._generator = generator
        self._thread = threading.get_ident()  # the connection's thread, which calls `cancel` when the stream ends

    def next_batch(self) -> list[Any] | None:
        value = next(self._generator, _END)
        return None if value is _END else [value]

    def cancel(self) -> None:
        """Close the generator, but only on the connection's thread, because it may be running there.

        A call from another thread does nothing. The handler always calls this again when the stream ends.
        """
        if threading.get_ident() == self._thread:
            self._generator.close()


class _AsyncGeneratorStream(Stream):
    """Streams an async generator, and cancels it if the client disconnects."""

    def __init__(self, generator: AsyncGenerator[Any], submit: Callable[[Coroutine[Any, Any, Any]], _Task]) -> None:
        self._generator = generator
        self._submit = submit
        self._thread = threading.get_ident()  # the connection's thread, which reads the stream
        self._next: _Task | None = None  # the latest wait for a value
        self._cancelled = False

    def next_batch(self) -> list[Any] | None:
        self._next = self._submit(_next(self._generator))
        if self._cancelled:  # `cancel` may have run on another thread before this task existed
            self._next.cancel()
        value = self._next.result()
        return None if value is _END else [value]

    def cancel(self) -> None:
        """Cancel the wait for the next value. On the connection's thread, also close the generator.

        After a call from another thread, the handler calls this again on the connection's thread.
        """
        self._cancelled = True
        if self._next is not None:
            self._next.cancel()
        if threading.get_ident() == self._thread:
            self._submit(_close(self._generator)).result()


async def _capture_exit(coroutine: Coroutine[Any, Any, Any]) -> tuple[Any, BaseException | None]:
    """Return `(result, None)`, or `(None, exception)` for an exception that would stop the event loop."""
    try:
        return await coroutine, None
    except (SystemExit, KeyboardInterrupt) as exc:
        return None, exc
    finally:
        close_broken_connections_soon()


async def _next(generator: AsyncGenerator[Any]) -> Any:
    return await anext(generator, _END)


async def _close(generator: AsyncGenerator[Any]) -> None:
    await generator.aclose()


@once_per_process
def _shared_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=_run_forever, args=(loop,), name="served async methods", daemon=True).start()
    return loop


def _run_forever(loop: asyncio.AbstractEventLoop) -> None:
    while True:
        try:
            return loop.run_forever()
        except SystemExit, KeyboardInterrupt:  # asyncio stops the loop, but the task still gets its result
            log.exception("a task or callback of a served async method tried to exit; the other methods carry on")
