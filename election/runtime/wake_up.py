"""An event that a signal handler's exception cannot break.

`threading.Event` takes an inner lock in Python code. An exception at the wrong moment leaks that lock, and every thread
that uses the event afterwards then blocks forever.
"""

import threading
import time
from typing import cast

from election.runtime.signals import is_from_signal_handler


class _WakeUp:
    def __init__(self) -> None:
        self._is_set = False
        self._latch = threading.Lock()
        """Released by `set`. The waiter blocks by acquiring it."""
        self._latch.acquire()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        if self._is_set:
            return
        try:
            self._is_set = True
            self._latch.release()  # Python runs no signal handler between these two lines
        except RuntimeError as exc:  # another thread has just released it
            if is_from_signal_handler(exc):
                raise

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float) -> bool:
        end = time.monotonic() + timeout
        while not self._is_set and self._latch.acquire(timeout=timeout):  # an earlier `set` may have released it
            timeout = min(timeout, max(0.0, end - time.monotonic()))
        return self._is_set


def new_wake_up() -> threading.Event:
    """Return an event that any thread may set, and for which one thread waits with `Clock.wait`."""
    return cast(threading.Event, _WakeUp())
