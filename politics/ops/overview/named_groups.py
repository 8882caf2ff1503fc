"""Selects the groups to read when the user has named groups or schedulers."""

import contextlib
from collections.abc import Sequence

from election import Register, StoreUnavailable
from election.clock import SystemClock
from election.errors import BadRecord
from election.record import check_name, is_retired
from politics.health.status import JobKind
from politics.ops.overview.add_ons import is_sharded
from politics.ops.overview.processes import LiveProcesses
from politics.ops.overview.row import Row
from politics.ops.overview.snapshot import PollCache
from politics.worker.cron.job_list import read_job_list
from politics.worker.cron.scheduler_jobs import scheduler_jobs

LIST_JOBS_SECONDS = 10.0
"""How often to look for new jobs of a named scheduler."""

clock = SystemClock()


class NamedGroups:
    """The named groups and the jobs of the named schedulers. Finding them does not get slower as the store grows.

    Args:
        register: The store.
        names: The groups and schedulers.
        strict: A named lock or feed needs a leader too, like any other named group. A name that is not found
            otherwise is tried as a prefix of scheduled workers, which does take a scan of the store.
    """

    def __init__(self, register: Register, names: Sequence[str], *, strict: bool) -> None:
        self.names = [*map(check_name, names)]
        self._register = register
        self._strict = strict
        self._jobs: dict[str, list[str]] = {}
        self._jobs_read_at: dict[str, float] = {}
        self._scanned: set[str] = set()

    def choose(self, snapshot: PollCache, live: LiveProcesses) -> list[str]:
        """Return the names, with each scheduler replaced by its jobs."""
        snapshot.fetch(self.names)
        without_record = [name for name in self.names if name in snapshot.cells and not snapshot.cells[name]]
        with contextlib.suppress(StoreUnavailable):  # the rows report it
            for name in without_record:
                if name not in self._jobs or clock.now() - self._jobs_read_at[name] >= LIST_JOBS_SECONDS:
                    self._read_jobs(name, snapshot, live)
        return [group for name in self.names for group in self._jobs.get(name) or [name]]

    def is_required(self, row: Row) -> bool:
        """Return whether a group needs a leader because it was named, even if it looks unused."""
        if row.group not in self.names:
            # Its scheduler was named. If that is alive, an idle job may have been removed from it.
            return row.stopped or row.lease.kind is JobKind.UNKNOWN
        may_be_free = row.lease.kind is JobKind.LOCK or (row.items is not None and row.items.is_feed)
        return self._strict or not may_be_free

    def _read_jobs(self, name: str, snapshot: PollCache, live: LiveProcesses) -> None:
        if listed := read_job_list(self._register, name):
            snapshot.fetch(listed)
            self._jobs[name] = sorted(job for job in listed if not _is_retired(snapshot, job))
        elif live.is_scheduler(name):
            # A 0.4.0 scheduler announces itself but writes no list, so only a scan finds its jobs.
            self._jobs[name] = scheduler_jobs(self._register, name)
        elif self._strict and name not in self._scanned and not _is_group(name, snapshot, live):
            # Scheduled workers named `NAME/…` have no list either.
            if jobs := scheduler_jobs(self._register, name):
                self._jobs[name] = jobs
            self._scanned.add(name)
        self._jobs_read_at[name] = clock.now()


def _is_group(name: str, snapshot: PollCache, live: LiveProcesses) -> bool:
    """Return whether a name without a record has members or shards."""
    return name in live.members or is_sharded(snapshot.look, name)


def _is_retired(snapshot: PollCache, job: str) -> bool:
    try:
        record = snapshot.look(job)
    except (BadRecord, StoreUnavailable):  # its row reports that
        return False
    return record is not None and is_retired(record)
