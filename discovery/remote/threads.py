"""Awaits blocking operations from asyncio.

Each operation gets a dedicated thread. In a pool, such as `asyncio.to_thread` uses, waiting borrowers could occupy
every thread while the holder needs one to return its loan.
"""

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import Callable
from concurrent.futures import Future

from discovery.remote.cancellation import CancelScope


class BlockingOperation[T]:
    """A function that runs on its own thread, starting now. Create it on the event loop that will await it.

    Attributes:
        outcome: the function's result or exception, for other threads.
    """

    def __init__(self, function: Callable[[], T]) -> None:
        self.outcome: Future[T] = Future()
        self._loop = asyncio.get_running_loop()
        self._finished = asyncio.Event()
        self._scope = CancelScope()
        context = contextvars.copy_context()
        threading.Thread(target=context.run, args=(self._run, function), name="awaited call", daemon=True).start()

    async def result(self) -> T:
        """Return the function's result. Cancellation interrupts the function, without waiting for it."""
        try:
            await self._finished.wait()
        except BaseException:
            self._scope.cancel()
            raise
        return self.outcome.result()

    async def shielded_result(self) -> T:
        """Return the function's result. Cancellation is deferred until the function has finished."""
        canceled: asyncio.CancelledError | None = None
        while not self._finished.is_set():
            try:
                await self._finished.wait()
            except asyncio.CancelledError as exc:
                canceled = exc
        if canceled:
            raise canceled
        return self.outcome.result()

    def _run(self, function: Callable[[], T]) -> None:
        try:
            self.outcome.set_result(self._scope.run(function))
        except BaseException as exc:  # noqa: BLE001 - re-raised in the task
            self.outcome.set_exception(exc)
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._finished.set)
