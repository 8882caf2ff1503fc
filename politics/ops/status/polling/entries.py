"""Finds the entries of each `Scheduler.each` among the rows, so that they are judged together. Pure.

No record says that it is an entry's. An entry is a job that is named like a source's job, but with a key.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from politics.health.each import WAITING, summarize
from politics.health.status import JobKind, LeaseStatus
from politics.ops.status.row import Row
from politics.worker.cron.each import announced_names, possible_source_jobs


def with_each(rows: Sequence[Row], siblings: Iterable[Row] = ()) -> list[Row]:
    """Set `each` in the rows of entries and of their sources' jobs.

    Args:
        rows: the rows to return, in this order.
        siblings: further jobs of the same `@jobs.each` job, if the user has named only some of its entries.
    """
    by_name = {row.group: row for row in (*siblings, *rows)}
    entries: dict[str, list[LeaseStatus]] = {name: [] for name, row in by_name.items() if row.is_source}
    for name, row in by_name.items():
        source_job = next((job for job in reversed(possible_source_jobs(name)) if job in entries), None)
        if source_job and not row.is_source and _may_be_entry(row, by_name[source_job]):
            entries[source_job].append(_with_pause_of(by_name[source_job].lease, row.lease))
    for source_job, its_entries in entries.items():
        source = by_name[source_job].lease
        each = summarize(source, its_entries)
        for lease in (source, *its_entries):
            by_name[lease.name] = replace(by_name[lease.name], lease=lease, each=each)
    return [by_name[row.group] for row in rows]


def sources_of_waiting(rows: Sequence[Row]) -> set[str]:
    """Return the names that the source's job may have, for each named job that is late or has no leader."""
    waiting = [row for row in rows if row.named and row.reasons & WAITING and _is_like_a_job(row)]
    return {name for row in waiting for name in announced_names(row.scheduler, row.group) if name != row.group}


def _may_be_entry(row: Row, source: Row) -> bool:
    """Return False for a removed entry, and for a lock, a worker or another scheduler's job that is named like one."""
    has_other_scheduler = row.scheduler and source.scheduler and row.scheduler != source.scheduler
    return _is_like_a_job(row) and not has_other_scheduler and not row.lease.retired


def _is_like_a_job(row: Row) -> bool:
    """Return whether a row may be a `Scheduler`'s job."""
    is_worker = bool(row.members or row.shards) or row.lease.is_held_between_runs
    return row.lease.kind in (JobKind.SCHEDULE, JobKind.UNKNOWN) and not is_worker


def _with_pause_of(source: LeaseStatus, entry: LeaseStatus) -> LeaseStatus:
    """An entry that was added during a pause is held by the source's job, and its own record does not say so."""
    if source.paused:
        return replace(entry, paused=True, paused_since=source.paused_since)
    return entry
