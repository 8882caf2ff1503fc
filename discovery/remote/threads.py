"""Awaits blocking operations from asyncio.

An operation never waits for a thread. In a bounded pool, such as `asyncio.to_thread` uses, waiting borrowers could
occupy every thread while the holder needs one to return its loan. A `ThreadPoolExecutor` would also delay the exit.
"""

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from queue import Empty, SimpleQueue

from discovery.remote.cancellation import CancelScope
from election.runtime.forks import ProcessLocal
from election.runtime.greenlets import real_threads

THREAD_IDLE_SECONDS = 1.0
"""How long a thread waits for another operation. Starting one costs more than a remote call."""

_Inbox = SimpleQueue[Callable[[], object]]
_idle_threads = ProcessLocal(list[_Inbox])
"""The inbox of each idle thread. Any other thread that removes one must put work into it."""


def _start(work: Callable[[], object]) -> None:
    """Call `work`, which must not raise, on an idle thread or else on a new one."""
    if real_threads():  # an idle greenlet would block on the inbox, or belong to an OS thread that no longer runs it
        threading.Thread(target=work, name="awaited call", daemon=True).start()
        return
    try:
        inbox = _idle_threads.get().pop()
    except IndexError:
        inbox = _Inbox()
        threading.Thread(target=_serve, args=(inbox,), name="awaited call", daemon=True).start()
    inbox.put(work)


def _serve(inbox: _Inbox) -> None:
    idle = _idle_threads.get()
    while True:
        try:
            inbox.get(timeout=THREAD_IDLE_SECONDS)()  # without a variable, which would keep the result alive
        except Empty:
            with contextlib.suppress(ValueError):  # an operation has just chosen this thread
                idle.remove(inbox)
                return
        else:
            idle.append(inbox)


class BlockingOperation[T]:
    """A function that runs on another thread, starting now. Create it on the event loop that will await it.

    Attributes:
        outcome: the function's result or exception, for other threads.
    """

    def __init__(self, function: Callable[[], T]) -> None:
        self.outcome: Future[T] = Future()
        self._loop = asyncio.get_running_loop()
        self._finished = asyncio.Event()
        self._scope = CancelScope()
        context = contextvars.copy_context()
        _start(partial(context.run, self._run, function))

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
