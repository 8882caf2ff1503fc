"""Permits for a few threads at a time, which are given in the order in which they were asked for."""

import threading
from collections import deque


class Permits:
    """A semaphore that is fair.

    With that of Python, a thread that gives a permit back and asks for the next one gets it before those that wait have
    begun to run. If more threads are busy than there are permits, some of them never get one.
    """

    def __init__(self, count: int) -> None:
        self._free, self._lock, self._waiting = count, threading.Lock(), deque[threading.Event]()

    def acquire(self, timeout: float) -> bool:
        """Wait for a permit, for so many seconds at most. Return whether there was one."""
        with self._lock:
            if self._free:
                self._free -= 1
                return True
            self._waiting.append(turn := threading.Event())
        try:
            turn.wait(timeout)
        except BaseException:  # such as Ctrl-C
            if not self._withdraw(turn):
                self.release()
            raise
        return not self._withdraw(turn)

    def _withdraw(self, turn: threading.Event) -> bool:
        """Wait no longer. Return False if the permit was given before."""
        with self._lock:
            if waits := turn in self._waiting:
                self._waiting.remove(turn)
            return waits

    def release(self) -> None:
        """Give a permit back, which goes to the thread that has waited for the longest time."""
        with self._lock:
            if self._waiting:
                self._waiting.popleft().set()
            else:
                self._free += 1
