"""Matches the announced processes of a `Scheduler` with the rows of its jobs. Pure.

An idle job holds no lease, so only announcements show whether a process is left to run it. A missing announcement
proves nothing about a process with `announce=False`. Each record therefore says whether its writer announces itself
(`Tick.owner`). For a record that has such an owner, `lease.announces` is true. A scheduler is reported as stopped only
if its most recently written record has an owner.

A process that does not announce itself removes the owner from the records of all its jobs. So if a job's record has an
owner, and each announced process says that it lacks the job, no process has it: the job is `orphaned`. The entries
of `Scheduler.each` are not announced: a process has them if it has the job of their source.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from politics.health.status import JobKind, LeaseState
from politics.ops.status.row import Row
from politics.peers.peer import Peer, lacks_job, normalize_hostname
from politics.worker.cron.each import announced_names


def with_processes(rows: Sequence[Row], processes: Mapping[str, Sequence[Peer]], *, sees_workers: bool) -> list[Row]:
    """Set `scheduler` and `processes` in the rows of jobs, and `stopped` or `orphaned` if no process can run one.

    Args:
        rows: the rows of all groups.
        processes: the live processes of each scheduler that uses this store.
        sees_workers: whether a live `TokenWorker` would be among the `members` of its row.
    """
    names = {row.scheduler for row in rows if row.scheduler} | processes.keys()
    rows = [_with_scheduler(row, names) for row in rows]

    # Decide for each scheduler whether its processes announce themselves, and if so, whether none is left.
    jobs: dict[str, list[Row]] = {}
    for row in rows:
        if row.scheduler:
            jobs.setdefault(row.scheduler, []).append(row)
    announced = {name for name, its_jobs in jobs.items() if _last_writer_announces(its_jobs)}
    stopped = {name for name in announced if not processes.get(name) and not _is_any_running(jobs[name])}

    # `_with_orphaned` reads the `processes` that `_with_liveness` sets.
    rows = [_with_liveness(row, processes.get(row.scheduler, ()), stopped, sees_workers=sees_workers) for row in rows]
    return [_with_orphaned(row) if row.scheduler in announced else row for row in rows]


def _with_scheduler(row: Row, names: set[str]) -> Row:
    """Set `scheduler` in the row of a job whose record has no owner: the longest of `names` that is its prefix."""
    may_be_job = row.is_unknown or (row.has_record and row.lease.kind in (JobKind.SCHEDULE, JobKind.UNKNOWN))
    has_owner = row.lease.announces
    if not may_be_job or has_owner or row.members:
        return row
    name = max((name for name in names if row.group.startswith(f"{name}/")), key=len, default="")
    return replace(row, scheduler=name)


def _last_writer_announces(jobs: Sequence[Row]) -> bool:
    return max(jobs, key=lambda row: row.lease.written).lease.announces


def _is_any_running(jobs: Sequence[Row]) -> bool:
    return any(row.lease.leader for row in jobs)


def _with_orphaned(row: Row) -> Row:
    may_have_unseen_process = row.lease.leader or row.members or not row.lease.announces
    if may_have_unseen_process or not row.processes:
        return row
    names = announced_names(row.scheduler, row.group)
    return replace(row, orphaned=all(lacks_job(peer, name) for peer in row.processes for name in names))


def _with_liveness(row: Row, processes: Sequence[Peer], stopped: set[str], *, sees_workers: bool) -> Row:
    """Mark a row as `stopped` if no process is left to take its free lease. Otherwise add its scheduler's `processes`.

    A scheduled `TokenWorker` has no scheduler. Its row is stopped if none of its workers was discovered.
    """
    has_no_worker = sees_workers and row.lease.is_held_between_runs and not row.members
    has_no_process = has_no_worker or row.scheduler in stopped
    if has_no_process and row.lease.state is LeaseState.OPEN and not row.lease.retired:
        return replace(row, stopped=True)
    if not processes:
        return row
    return replace(row, processes=tuple(_with_fence(peer, row) for peer in processes))


def _with_fence(peer: Peer, row: Row) -> Peer:
    """Mark the process that is running this job as its leader."""
    leader = row.lease.leader
    if leader and (normalize_hostname(leader.host), leader.pid) == (peer.host, peer.pid):
        return replace(peer, fence=row.lease.fence)
    return peer
