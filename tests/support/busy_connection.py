"""A crowd at a store's connection, without its threads."""

import contextlib
import threading
from collections.abc import Iterator
from unittest.mock import patch

from election.request_queue import PLACES_AT_FRONT, RequestQueue


class _BusyLock:
    """A lock that only a caller who waits can get, as when a crowd keeps passing it on."""

    def __init__(self, lock: threading.Lock) -> None:
        self._lock = lock
        self.release = lock.release
        self.__exit__ = lock.__exit__

    def acquire(self, blocking: bool, timeout: float = -1) -> bool:
        return blocking and self._lock.acquire(timeout=timeout)


@contextlib.contextmanager
def full_front(queue: RequestQueue) -> Iterator[None]:
    """Hold back all requests during the block, except for those that may overtake a crowd."""
    with contextlib.ExitStack() as stack:
        for _ in range(PLACES_AT_FRONT):
            stack.enter_context(next(queue._places))
        stack.enter_context(patch.object(queue, "lock", _BusyLock(queue.lock)))
        yield
