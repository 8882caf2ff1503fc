"""`Overseer`: a thread that attends to running calls, each at the time that it names.

A `TimedCall` only gets warnings, with its current line, at doubling intervals. `WatchedCall` and `ExpiryGuard` also
stop their jobs.
"""

import math
import threading
from collections.abc import Callable

from election.clock import Clock
from politics.runtime.run.stack import describe_stack

MIN_WARNING_INTERVAL_SECONDS = 1.0
"""The shortest time between the first two warnings."""


class TimedCall:
    """A call that only gets warnings, so it needs no term. Create it on the thread that makes the call.

    Args:
        due: seconds until the first warning.
        warn: called with the elapsed seconds and the call's current line.
        now: the current time.
    """

    def __init__(self, due: float, warn: Callable[[float, str], object], now: float) -> None:
        self.started_at = now
        self._ident = threading.get_ident()
        self._warn = warn
        self._warn_at = now + due
        self._warning_interval = max(MIN_WARNING_INTERVAL_SECONDS, due)

    @property
    def next_at(self) -> float:
        """When the overseer has to act next."""
        return self._warn_at

    def where(self) -> str:
        """Describe the line that the call is executing."""
        return describe_stack(self._ident)

    def attend(self, now: float) -> None:
        """Take the steps that are due. Warn once, even if several warnings have become due."""
        if now < self._warn_at:
            return
        while now >= self._warn_at:
            self._warn_at += self._warning_interval
            self._warning_interval *= 2
        self._warn(now - self.started_at, self.where())


class Overseer:
    """One thread that watches all of a life cycle's jobs. It starts with the first job that has a deadline.

    Args:
        clock: the life cycle's clock.
        start: runs a function on a new thread.
        lingers: whether `close` leaves the thread running until all calls have returned.
    """

    def __init__(
        self,
        clock: Clock,
        start: Callable[[Callable[[], None]], threading.Thread],
        *,
        lingers: bool = False,
    ) -> None:
        self.thread: threading.Thread | None = None
        self._clock = clock
        self._start = start
        self._lingers = lingers
        self._calls = dict[TimedCall, None]()  # each dict operation is atomic
        self._wake = threading.Event()
        self._wake_at = math.inf
        """When the thread is due to wake up, so `add` wakes it only for an earlier deadline."""
        self._starting = threading.Lock()
        self._is_closed = False

    @property
    def calls(self) -> tuple[TimedCall, ...]:
        """The calls that have not returned."""
        return tuple(self._calls)

    def add(self, call: TimedCall) -> None:
        """Start watching a job.

        Raises:
            RuntimeError: the process is out of threads. The job must not run unwatched, and the next one tries again.
        """
        self._start_for(call)
        self._calls[call] = None
        self.reschedule(call)

    def reschedule(self, call: TimedCall) -> None:
        """Take note that a call's `next_at` has come closer. Raises as `add` does."""
        self._start_for(call)
        if call.next_at < self._wake_at:
            self._wake.set()

    def _start_for(self, call: TimedCall) -> None:
        if self.thread is None and call.next_at < math.inf:
            with self._starting:
                if self.thread is None:
                    self.thread = self._start(self._run)

    def discard(self, call: TimedCall) -> None:
        """Stop watching a job."""
        self._calls.pop(call, None)
        if self._is_closed:
            self._wake.set()

    def close(self) -> None:
        """Stop the thread."""
        self._is_closed = True
        self._wake.set()

    @property
    def is_done(self) -> bool:
        """Whether the thread has to end."""
        return self._is_closed and not (self._lingers and self._calls)

    def _run(self) -> None:
        while not self.is_done:
            self._wake.clear()
            self._wake_at = math.inf  # so that any call added from now on wakes this thread
            self._attend_all()
            self._wake_at = min((call.next_at for call in tuple(self._calls)), default=math.inf)
            if not self.is_done:
                self._clock.wait(self._wake, max(0.0, self._wake_at - self._clock.now()))

    def _attend_all(self) -> None:
        for call in tuple(self._calls):
            call.attend(self._clock.now())
