"""`PoolCalls`: lets a stopped run wait for its calls in the application's thread pools, as for `asyncio.to_thread`.

Django's `sync_to_async` uses such a pool. Only a call whose await was canceled after the stop counts. A job may give up
a call that hangs, through a timeout of its own, and a task that is meant to stay may have a call that never returns.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any

RunInExecutor = Callable[..., asyncio.Future[Any]]


class PoolCalls:
    """The calls of one run."""

    def __init__(self) -> None:
        self.is_stopped = False
        """Whether the run has been canceled."""
        self._abandoned = list[threading.Event]()

    def start(self, run_in_executor: RunInExecutor, executor: Executor | None, *call: object) -> asyncio.Future[Any]:
        """Return `run_in_executor(executor, *call)`. Call it in the loop."""
        if not isinstance(executor, ThreadPoolExecutor):
            return run_in_executor(executor, *call)
        watched = _OneCall(executor)

        def note_end(future: asyncio.Future[Any]) -> None:
            if future.cancelled() and self.is_stopped:
                self._abandoned.append(watched.ended)

        future = run_in_executor(watched, *call)
        future.add_done_callback(note_end)
        return future

    def wait(self) -> None:
        """Wait until the calls that the stop has abandoned have returned."""
        for ended in self._abandoned:
            ended.wait()


class _OneCall(Executor):
    """Passes one call on to a pool. asyncio's future does not tell when a canceled call really ends."""

    def __init__(self, pool: Executor) -> None:
        self._pool = pool
        self.ended = threading.Event()

    def submit[T](self, call: Callable[..., T], /, *args: Any, **options: Any) -> Future[T]:
        future = self._pool.submit(call, *args, **options)
        future.add_done_callback(lambda _: self.ended.set())
        return future
