"""An event loop driven by the fake clock, for workers with an async `perform`.

The clock cannot know whether a socket is about to become readable, so it does not wait for real I/O. It does wait for
the loop's executor threads: fake time is frozen until they finish.
"""

import asyncio
import math
import selectors
import threading
from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import Context
from typing import Any

from election.clock import Clock
from politics.testing.turns import WorkerClock


class ClockSelector(selectors.DefaultSelector):
    """A selector that waits on the fake clock when no file is ready."""

    def __init__(self, clock: Clock) -> None:
        super().__init__()
        self.wakeup = threading.Event()
        """Set when another thread has called `call_soon_threadsafe`."""
        self.pending_calls = 0
        """Number of unfinished executor calls. Fake time is frozen while there are any."""
        self._clock = clock

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.wakeup.clear()
        awaits_executor = self.pending_calls > 0 and timeout != 0
        real_timeout = None if awaits_executor else 0  # the executor's thread wakes the loop when it is done
        ready = super().select(real_timeout)
        if ready or timeout == 0:
            return ready
        seconds = math.inf if timeout is None else timeout
        self._clock.wait(self.wakeup, seconds)
        return super().select(0)


class ClockLoop(asyncio.SelectorEventLoop):
    """An event loop in which `asyncio.sleep(60)` takes one minute on `clock`."""

    def __init__(self, clock: WorkerClock) -> None:
        self._clock_selector = ClockSelector(clock)
        self._clock = clock
        super().__init__(self._clock_selector)

    def time(self) -> float:
        return self._clock.now()

    def run_forever(self) -> None:
        if self._clock.closed:
            raise RuntimeError("The test has finished")
        super().run_forever()

    def call_soon_threadsafe[*Ts](
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        handle = super().call_soon_threadsafe(callback, *args, context=context)
        self._clock_selector.wakeup.set()
        return handle

    def run_in_executor[T, *Ts](
        self, executor: Executor | None, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        future = super().run_in_executor(executor, func, *args)
        self._clock_selector.pending_calls += 1
        future.add_done_callback(self._call_finished)
        return future

    async def shutdown_default_executor(self, *args: Any) -> None:
        self._clock_selector.pending_calls += 1  # asyncio starts an extra thread to join the executor's threads
        try:
            await super().shutdown_default_executor(*args)
        finally:
            self._call_finished()

    def _call_finished(self, *_: object) -> None:
        self._clock_selector.pending_calls -= 1
