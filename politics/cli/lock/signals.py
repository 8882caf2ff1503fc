"""The signals that `politics lock` receives while it waits for the lock, and while it holds it."""

import signal
import time
from typing import Self

from discovery.signals import SignalQueue
from election.clock import SystemClock

STOP_SIGNALS = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM")
"""The signals that ask this process to exit. The others that it forwards are only meant for the command."""
SIGNAL_CHECK_SECONDS = 0.05


class StopRequested(Exception):
    """One of `STOP_SIGNALS` has arrived."""


class LockSignals(SignalQueue):
    """A signal queue that remembers a request to stop, also after the signal was forwarded to the command."""

    stop_requested = False
    has_seen_sigint = False

    def __enter__(self) -> Self:
        super().__enter__()
        return self

    def put(self, number: int) -> None:
        if number and signal.Signals(number).name in STOP_SIGNALS:  # 0 is a plain wake-up
            self.stop_requested = True
        if number == signal.SIGINT:
            self.has_seen_sigint = True
        super().put(number)

    def sleep(self, seconds: float) -> None:
        """Sleep, but raise `StopRequested` once this process has been asked to stop.

        Unlike `pause`, this leaves signals in the queue, so that they still reach the command's background processes.
        """
        clock = SystemClock()
        end = clock.now() + seconds
        while not self.stop_requested:
            left = end - clock.now()
            if left <= 0:
                return
            time.sleep(min(left, SIGNAL_CHECK_SECONDS))
        raise StopRequested
