"""The threads that ask renewers: as many as there is work for, up to a limit.

`concurrent.futures` has a pool too, but a program that ends would wait there for a renewer that hangs.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

T = TypeVar("T")

MAX_RENEWER_THREADS = 64
"""How many renewers one space asks at the same time. The others wait for their turn."""
IDLE = 1.0
"""Seconds after which a thread without work ends."""


class ThreadPool(Generic[T]):
    """Call `work(item)` for each item, on daemon threads. Every method may be called from any thread.

    A call that hangs delays no other, as long as fewer than `max_threads` calls hang.
    """

    def __init__(self, work: Callable[[T], object], max_threads: int = MAX_RENEWER_THREADS) -> None:
        self._work, self._max_threads = work, max_threads
        self._queue: deque[T] = deque()
        self._threads = self._idle = 0
        self._added = threading.Condition()

    def add(self, items: Iterable[T]) -> bool:
        """Queue these items. Return False if no thread works on the queue, because the machine starts none.

        The queue is kept then: call this again after a while, without items.
        """
        with self._added:
            self._queue.extend(items)
            self._added.notify(len(self._queue))
            try:
                while self._threads < self._max_threads and self._idle < len(self._queue):
                    threading.Thread(target=self._run, name="tuplespace-renewer", daemon=True).start()
                    self._threads, self._idle = self._threads + 1, self._idle + 1
            except RuntimeError:
                pass  # the threads that exist do the work, one item after the other
            return not self._queue or self._threads > 0

    def _run(self) -> None:
        while True:
            with self._added:
                if not self._added.wait_for(lambda: self._queue, IDLE):
                    self._threads, self._idle = self._threads - 1, self._idle - 1
                    return
                self._idle -= 1
                item = self._queue.popleft()
            try:
                self._work(item)
            except BaseException:
                with self._added:
                    self._threads -= 1
                raise
            with self._added:
                self._idle += 1
