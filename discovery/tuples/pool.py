"""A bounded, on-demand thread pool for calling renewers.

`concurrent.futures` is unsuitable, because it joins its threads at exit and a hung renewer would block shutdown.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterable

from election.runtime.django_pool import returning_pooled_connections

MAX_RENEWER_THREADS = 64
"""Maximum concurrent renewer calls per space. Further calls are queued."""
IDLE_TIMEOUT_SECONDS = 1.0
"""An idle thread exits after this long."""


class ThreadPool[T]:
    """Thread-safe pool that calls `work(item)` for each item on daemon threads.

    A call that hangs delays no other, as long as fewer than `max_threads` calls hang.
    """

    def __init__(self, work: Callable[[T], object], max_threads: int = MAX_RENEWER_THREADS) -> None:
        self._work = work
        self._max_threads = max_threads
        self._queue: deque[T] = deque()
        self._threads = 0
        self._idle = 0  # how many of the threads are not in `work`
        self._added = threading.Condition()

    def add(self, items: Iterable[T]) -> bool:
        """Queue `items`. Return False if work is queued but no thread could be started.

        In that case the queue is kept. Retry later with no items.
        """
        with self._added:
            self._queue.extend(items)
            self._added.notify(len(self._queue))
            try:
                while self._threads < self._max_threads and self._idle < len(self._queue):
                    threading.Thread(target=self._run, name="tuplespace-renewer", daemon=True).start()
                    self._threads += 1
                    self._idle += 1
            except RuntimeError:
                pass  # thread limit reached; existing threads drain the queue
            return not self._queue or self._threads > 0

    @returning_pooled_connections()
    def _run(self) -> None:
        while True:
            with self._added:
                if not self._added.wait_for(lambda: self._queue, IDLE_TIMEOUT_SECONDS):
                    self._threads -= 1
                    self._idle -= 1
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
