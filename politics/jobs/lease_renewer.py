"""Renew the leases of running jobs, with one thread per queue and process."""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Iterable

from election.clock import SystemClock
from election.errors import StoreUnavailable, StoreUnusable
from election.retries import LogThrottle
from politics.jobs.transitions import Claimed, JobTable, Name

log = logging.getLogger("politics")


class JobHold:
    """The lease on a claimed job. Thread-safe.

    Args:
        job: the claimed job.
        until: the expiry on this process's clock. It counts from before the request was sent, so it is never later
            than the expiry in the database.
    """

    def __init__(self, job: Claimed, until: float) -> None:
        self.job, self.until = job, until

    @property
    def name(self) -> Name:
        """The job's id and attempt number."""
        return self.job.id, self.job.attempt


class Holds:
    """Renews this process's leases in one queue. References are weak, so a dropped job's lease expires.

    Args:
        table: the queue.
        lease: the lease duration in seconds. Leases are renewed every third of it.
    """

    def __init__(self, table: JobTable, lease: float) -> None:
        self._table, self._lease, self._now = table, lease, SystemClock().now
        self._lock, self._stop = threading.Lock(), threading.Event()
        self._held = weakref.WeakValueDictionary[Name, JobHold]()
        self._silence = LogThrottle(log, SystemClock())
        self._thread: threading.Thread | None = None

    def add(self, hold: JobHold) -> None:
        """Start renewing a lease."""
        with self._lock:
            self._held[hold.name] = hold
            if self._thread is None:
                self._thread = threading.Thread(target=self._keep, name="politics-jobs-holds", daemon=True)
                self._thread.start()

    def remove(self, hold: JobHold) -> None:
        """Stop renewing a lease."""
        with self._lock:
            self._held.pop(hold.name, None)

    def renew(self, holds: Iterable[JobHold]) -> None:
        """Renew these leases now, and expire any that were lost.

        Raises:
            StoreUnavailable: the database is unreachable.
        """
        holds, until = tuple(holds), self._now() + self._lease
        with self._table.hurrying(self._lease / 3):
            renewed, lost = self._table.renew([hold.name for hold in holds])
        for hold in holds:
            if hold.name in renewed:
                hold.until = until
            elif hold.name in lost:
                hold.until = 0.0

    def _keep(self) -> None:
        pause = self._lease / 3
        while not self._stop.wait(pause):
            pause = self._lease / 3
            with self._lock:
                holds = [hold for hold in self._held.values() if hold.until]
            if not holds:
                continue
            try:
                self.renew(holds)
                self._silence.clear()
            except (StoreUnavailable, StoreUnusable) as error:
                pause = min(1.0, self._lease / 10)  # the database may recover before the leases expire
                if self._silence.due("silent"):
                    log.warning("cannot renew the leases of running jobs, which may soon also run elsewhere: %s", error)
            del holds  # do not keep dropped jobs alive during the wait

    def close(self) -> None:
        """Stop the thread and let the leases expire."""
        self._stop.set()
        if self._thread:
            self._thread.join()
