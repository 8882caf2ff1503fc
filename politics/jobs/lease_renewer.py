"""Renewing the holds of jobs that run: one thread does so for all jobs that this process has claimed from a queue."""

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
    """A claimed job, and until when we hold it. Any thread may use this.

    Args:
        job: the job.
        until: when the hold runs out, on this process's clock. It counts from before the database was asked, so it
            never outlasts the hold in the database.
    """

    def __init__(self, job: Claimed, until: float) -> None:
        self.job, self.until = job, until

    @property
    def name(self) -> Name:
        """The job's id and the attempt."""
        return self.job.id, self.job.attempt


class Holds:
    """The jobs of one queue that this process holds. A job that the program has dropped is not renewed any more.

    Args:
        table: the queue.
        lease: the seconds for which a job is held. Its hold is renewed after a third of them.
    """

    def __init__(self, table: JobTable, lease: float) -> None:
        self._table, self._lease, self._now = table, lease, SystemClock().now
        self._lock, self._stop = threading.Lock(), threading.Event()
        self._held = weakref.WeakValueDictionary[Name, JobHold]()
        self._silence = LogThrottle(log, SystemClock())
        self._thread: threading.Thread | None = None

    def add(self, hold: JobHold) -> None:
        """Renew this hold from now on."""
        with self._lock:
            self._held[hold.name] = hold
            if self._thread is None:
                self._thread = threading.Thread(target=self._keep, name="politics-jobs-holds", daemon=True)
                self._thread.start()

    def remove(self, hold: JobHold) -> None:
        """Stop renewing this hold."""
        with self._lock:
            self._held.pop(hold.name, None)

    def renew(self, holds: Iterable[JobHold]) -> None:
        """Renew these holds now. If a job is not ours any more, its hold ends at once.

        Raises:
            StoreUnavailable: the database has not answered.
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
                pause = min(1.0, self._lease / 10)  # it may be back before they have run out
                if self._silence.due("silent"):
                    log.warning("jobs that run here cannot be renewed, and may soon run elsewhere too: %s", error)
            del holds  # otherwise we would keep jobs alive that the program drops while we wait

    def close(self) -> None:
        """End the thread. The holds run out."""
        self._stop.set()
        if self._thread:
            self._thread.join()
