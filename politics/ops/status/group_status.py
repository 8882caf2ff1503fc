"""`GroupStatus`: the rows of a group or a scheduler, summarized for `Group.status`."""

from dataclasses import dataclass
from datetime import UTC, datetime

from election import Register, StoreUnavailable
from politics.health.status import JobKind, LeaseStatus
from politics.health.verdict import Problem, worst_first
from politics.ops.status.polling.groups import GroupPoller, no_discovery
from politics.ops.status.row import Row
from politics.peers.directory import is_shared
from politics.peers.roster import RosterReader


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """A group, a job, or all jobs of a `Scheduler`, at one moment.

    Attributes:
        name: the name that was asked for.
        problems: what is wrong, most severe first. Each has a `reason`, a `text`, and its job's name in `about`.
        leases: the details of each job or shard, such as its `name`, `leader`, `running` and `paused`.
            Its `progress` has the `done` and `total` items of a `resumable` job's unfinished run, or is None.
    """

    name: str
    problems: tuple[Problem, ...]
    leases: tuple[LeaseStatus, ...]

    @property
    def ok(self) -> bool:
        """Whether there is no problem. A pause counts as one, as it does for `politics status --check`."""
        return not self.problems

    @property
    def paused(self) -> bool:
        """Whether every job is paused."""
        jobs = [lease for lease in self.leases if lease.kind is not JobKind.LOCK]  # a lock may have a scheduler's name
        return all(lease.paused for lease in jobs or self.leases)

    @property
    def running(self) -> bool:
        """Whether any job is running now."""
        return any(lease.running for lease in self.leases)

    @property
    def next_run(self) -> datetime | None:
        """When the earliest run or retry is due, in UTC; None if none is planned. It is in the past if it is late."""
        due = [lease.next_run for lease in self.leases if lease.next_run is not None]
        return datetime.fromtimestamp(min(due), UTC) if due else None


def read_group_status(register: Register, name: str) -> GroupStatus:
    """Read the status of a group or a scheduler from the store alone.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    rows = read_rows(register, name)
    problems = worst_first(problem for row in rows for problem in row.problems)
    leases = tuple(lease for row in rows for lease in row.shards or [row.lease])
    return GroupStatus(name, problems, leases)


def read_rows(register: Register, name: str) -> list[Row]:
    """Read the rows that `read_group_status` summarizes, and raise as it does."""
    discover = RosterReader(register).read if is_shared(register) else no_discovery
    rows = GroupPoller(register, "", [name], discover, asks_leaders=False).poll()
    for row in rows:
        if row.store_error:
            raise StoreUnavailable(row.store_error)
    return rows
