"""A crowd at a store's connection, which does not move."""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

from election.request_queue import PLACES_AT_FRONT, RequestQueue
from tests.support.waiting import until


class _BusyLock:
    """A lock that only a caller who waits can get, as when a crowd keeps passing it on."""

    def __init__(self, lock: threading.Lock) -> None:
        self._lock = lock
        self.release = lock.release
        self.__exit__ = lock.__exit__

    def acquire(self, blocking: bool, timeout: float = -1) -> bool:
        return blocking and self._lock.acquire(timeout=timeout)


@contextlib.contextmanager
def crowd_at(queue: RequestQueue) -> Iterator[None]:
    """Hold back all requests during the block, except for those that may overtake a crowd."""

    def request() -> None:
        with queue:
            pass

    size = PLACES_AT_FRONT + 1
    with ThreadPoolExecutor(size) as pool, contextlib.ExitStack() as stack:
        for _ in range(PLACES_AT_FRONT):
            stack.enter_context(next(queue._places))
        stack.enter_context(patch.object(queue, "lock", _BusyLock(queue.lock)))
        for _ in range(size):
            pool.submit(request)
        until(lambda: queue.has_crowd)
        yield
