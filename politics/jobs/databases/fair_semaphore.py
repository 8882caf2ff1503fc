"""A semaphore that serves waiting threads in FIFO order."""

import threading
from collections import deque


class FairSemaphore:
    """A FIFO semaphore.

    With `threading.Semaphore`, a thread that releases and immediately reacquires overtakes the waiters, which can
    starve under load.
    """

    def __init__(self, count: int) -> None:
        self._free = count
        self._lock = threading.Lock()
        self._waiting = deque[threading.Event]()

    def acquire(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds for a permit. Return whether one was acquired."""
        with self._lock:
            if self._free:
                self._free -= 1
                return True
            turn = threading.Event()
            self._waiting.append(turn)
        try:
            turn.wait(timeout)
        except BaseException:  # such as Ctrl-C
            if not self._withdraw(turn):
                self.release()
            raise
        # `release` may grant the permit just after a timeout, so the queue decides, not the result of `wait`.
        return not self._withdraw(turn)

    def _withdraw(self, turn: threading.Event) -> bool:
        """Leave the queue. Return False if a permit has already been granted."""
        with self._lock:
            if turn not in self._waiting:
                return False
            self._waiting.remove(turn)
            return True

    def release(self) -> None:
        """Release a permit to the thread that has waited longest."""
        with self._lock:
            if self._waiting:
                self._waiting.popleft().set()
            else:
                self._free += 1
