"""Wait until a queue may have changed. One listener thread serves all waiting threads."""

import threading

from election.clock import SystemClock
from election.errors import StoreUnavailable, StoreUnusable
from election.retries import backoff
from election.runtime.randomness import own_random
from politics.jobs.databases.database import Database
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

FALLBACK_POLL_SECONDS = 1.0
"""The longest wait while change notifications are unavailable."""


class ChangeNotifier:
    """Counts changes to a database, starting at the first call to `count`. Thread-safe."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._stop = threading.Event()
        self._changed = threading.Condition()
        self._count = 0
        self._listening = False
        self._thread: threading.Thread | None = None

    @property
    def closed(self) -> bool:
        """Whether `close` was called, after which `wait` returns immediately."""
        return self._stop.is_set()

    def count(self) -> int:
        """Return the current change count, to pass to `wait`."""
        with self._changed:
            if self._thread is None and not self.closed:
                self._thread = threading.Thread(target=self._listen, name="politics-jobs-news", daemon=True)
                self._thread.start()
            return self._count

    def wait(self, count: int, seconds: float) -> None:
        """Wait up to `seconds` for a change that happened after `count` was read."""
        with self._changed:
            longest = threading.TIMEOUT_MAX if self._listening else FALLBACK_POLL_SECONDS
            self._changed.wait_for(lambda: self._count != count or self.closed, min(seconds, longest))

    def wake(self) -> None:
        """Wake all waiting threads."""
        self._broadcast(self._listening)

    def _listen(self) -> None:
        clock = SystemClock()
        failures = 0
        while not self._stop.is_set():
            try:
                for _ in self._database.changes(self._stop):
                    failures = 0
                    self._broadcast(listening=True)
            except (StoreUnavailable, StoreUnusable) as error:
                log.debug("cannot listen for new jobs: %s", error)
            failures += 1
            self._broadcast(listening=False)
            clock.wait(self._stop, backoff(failures, own_random.random(), first=0.1, longest=5.0))

    def _broadcast(self, listening: bool) -> None:
        with self._changed:
            self._listening = listening
            self._count += 1
            self._changed.notify_all()

    def close(self) -> None:
        """Stop the listener and wake all waiting threads."""
        self._stop.set()
        self._broadcast(listening=False)
        if self._thread:
            self._thread.join()
