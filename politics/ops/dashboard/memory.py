"""`GroupMemory`: what earlier polls have shown of a group, for when the store no longer shows it. Pure."""

from dataclasses import replace

from politics.health.status import NO_LEADER_ON_RECORD, JobKind, LeaseState
from politics.health.verdict import Problem, Reason, forget_advice
from politics.ops.status.row import Row
from politics.ops.status.wording import LastRun, last_run


class GroupMemory:
    """Remembers a group that the page has shown, starting with its `first` row.

    A poll that finds no record cannot tell a dead job from a misspelled name, and a restored record has no history.
    The page has seen more. It knows that the group should have a leader, since when it has had none, and how its last
    run ended.
    """

    def __init__(self, first: Row) -> None:
        self.found_at = first.now
        """The Unix time of the last poll that found the group in the store, or else of the first poll."""
        self.last_run: LastRun | None = None
        self._recorded: Row | None = None  # the last row in which leaders had written all records
        self._epoch = ""

    @property
    def had_leader(self) -> bool:
        """Whether a poll has found that leaders wrote all the group's records."""
        return self._recorded is not None

    @property
    def names(self) -> set[str]:
        """The names of the group's scheduler and `@jobs.each` job, which its row lacks once the record is lost."""
        if self._recorded is None:
            return set()
        each = self._recorded.each
        return {self._recorded.scheduler, each.name if each else ""} - {""}

    def remember(self, row: Row) -> None:
        """Add the row of a successful poll."""
        if not row.is_unknown:
            self.found_at = row.now
        if all(lease.state not in (LeaseState.MISSING, LeaseState.VACANT) for lease in row.shards or [row.lease]):
            self._recorded = row
        run = last_run(row)
        if run or row.lease.kind is JobKind.LOCK:  # `politics forget` deletes a lock's runs, and keeps its row
            self.last_run = run

    def is_new_epoch(self, epoch: str) -> bool:
        """Remember the store's epoch, and return whether it has replaced another. An empty one is unknown."""
        has_changed = bool(epoch and self._epoch) and epoch != self._epoch
        self._epoch = epoch or self._epoch
        return has_changed

    def is_missed(self, row: Row) -> bool:
        """Return whether the store has lost the records of a group that should have a leader."""
        return self._recorded is not None and _needs_leader(self._recorded) and lacks_records(row)

    def lease_seconds(self, row: Row) -> float:
        """Return the group's lease duration, which its workers wait out after a restart of the store."""
        rows = [row, self._recorded] if self._recorded else [row]
        return max(lease.ttl for known in rows for lease in known.shards or [known.lease])

    def problems(self, row: Row) -> list[Problem]:
        """Return each of the row's problems. If the group `is_missed`, "not found" becomes "no leader"."""
        if not (self._recorded and self.is_missed(row) and row.is_unknown):
            return [*row.problems]
        text = (
            "No leader: the store has lost its record, and no process has taken the lease since. Start a worker. "
            f"{forget_advice(row.group, row.store_options, retired=False)}"
        )
        leaderless = Problem(Reason.LEADERLESS, text, _unled_since(self._recorded), row.group)
        return [leaderless if problem.reason is Reason.NEWBORN else problem for problem in row.problems]

    def recall(self, row: Row) -> Row:
        """Return the row as `politics status --check NAME` judges it, if the group `is_missed`."""
        return replace(row, required=True) if self.is_missed(row) else row


def lacks_records(row: Row) -> bool:
    """Return whether the store has responded, and no leader has written the group's records since it started."""
    leases = row.shards or [row.lease]
    return not row.record_error and all(lease.state in NO_LEADER_ON_RECORD for lease in leases)


def _needs_leader(row: Row) -> bool:
    """Return False for a lock, a `lead` block or a feed, which end, and for an entry, which its source may remove."""
    is_job = row.lease.has_runs or row.lease.long_running or bool(row.shards)
    return is_job and not row.is_entry and not row.unused


def _unled_since(recorded: Row) -> float:
    """Return since when a group has needed a leader, given its last row with a record."""
    lease = recorded.lease
    has_stopped = lease.state is LeaseState.OPEN and lease.kind is not JobKind.SCHEDULE  # that is free between ticks
    return lease.written if has_stopped else recorded.now
