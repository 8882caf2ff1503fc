"""Finds the entries of each `Scheduler.each` among the rows, and decides which of them a screen folds away. Pure.

No record says that it is an entry's. An entry is a job whose name lies under that of a source's job.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from politics.health.each import WAITING, is_source_job, summarize
from politics.health.status import JobKind
from politics.health.verdict import Reason
from politics.ops.overview.row import Row
from politics.worker.cron.each import announced_names, possible_source_jobs

MAX_UNFOLDED = 20
"""If an `each` has more idle entries than this, they are only counted."""
_SHARED = frozenset({Reason.SPLIT, Reason.STOPPED, Reason.ELSEWHERE, Reason.ORPHANED, Reason.IMPAIRED, Reason.PAUSED})
"""The reasons that a source's job has for the same cause as its entries, so that its row can stand for theirs."""


def with_each(rows: Sequence[Row], names: Collection[str] = (), siblings: Iterable[Row] = ()) -> list[Row]:
    """Set `each` in the rows of entries and of their sources' jobs, and mark the entries that screens only count.

    Args:
        rows: the rows to return, in this order.
        names: the names that the user has given. An `each` among them is not folded.
        siblings: further jobs of the same `each`, if the user has named only some of its entries.
    """
    by_name = {row.group: row for row in (*siblings, *rows)}
    entries: dict[str, list[Row]] = {name: [] for name, row in by_name.items() if is_source_job(row.lease)}
    if not entries:
        return list(rows)
    for name, row in by_name.items():
        source_job = next((job for job in reversed(possible_source_jobs(name)) if job in entries), None)
        if source_job and name not in entries and _may_be_entry(row, by_name[source_job]):
            entries[source_job].append(row)
    for source_job, its_entries in entries.items():
        by_name |= {row.group: row for row in _as_each(by_name[source_job], its_entries, names)}
    return [by_name[row.group] for row in rows]


def _may_be_entry(row: Row, source: Row) -> bool:
    """Return False for a lock, a worker or another scheduler's job that is only named like an entry."""
    has_other_scheduler = row.scheduler and source.scheduler and row.scheduler != source.scheduler
    return _is_like_a_job(row) and not has_other_scheduler and not row.retired


def _is_like_a_job(row: Row) -> bool:
    """Return whether a row may be a `Scheduler`'s job."""
    is_worker = bool(row.members or row.shards) or row.lease.is_held_between_runs
    return row.lease.kind in (JobKind.SCHEDULE, JobKind.UNKNOWN) and not is_worker


def _as_each(source: Row, entries: list[Row], names: Collection[str]) -> list[Row]:
    """Return the rows of one `each`: that of its source's job, and those of its entries."""
    entries = [_with_pause_of(source, entry) for entry in entries]
    each = summarize(source.lease, [entry.lease for entry in entries])
    source = replace(source, each=each)
    entries = [replace(entry, each=each) for entry in entries]
    idle = {entry.group for entry in entries if _adds_nothing(entry, source)}
    if len(idle) > MAX_UNFOLDED and each.name not in names:
        source = replace(source, folded_entries=len(idle))
        entries = [replace(entry, folded=True) if entry.group in idle else entry for entry in entries]
    return [source, *entries]


def _with_pause_of(source: Row, entry: Row) -> Row:
    """An entry that was added during a pause is held by the source's job, and its own record does not say so."""
    if not source.lease.paused or entry.lease.paused:
        return entry
    return replace(entry, lease=replace(entry.lease, paused=True, paused_since=source.lease.paused_since))


def _adds_nothing(entry: Row, source: Row) -> bool:
    """Return whether an entry is idle, and has no problem besides those that the source's job reports for it."""
    if entry.named or entry.lease.running or entry.lease.trigger:
        return False
    return entry.reasons <= source.reasons & _SHARED


def sources_of_waiting(rows: Sequence[Row]) -> set[str]:
    """Return the names that the source's job may have, for each named job that is late or has no leader."""
    waiting = [row for row in rows if row.named and row.reasons & WAITING and _is_like_a_job(row)]
    return {name for row in waiting for name in announced_names(row.scheduler, row.group) if name != row.group}


def fixed_jobs_first(rows: Iterable[Row]) -> list[Row]:
    """Move each `each` to the end, with its source's job before its entries. The order is otherwise kept."""
    return sorted(rows, key=lambda row: (row.each.name if row.each else "", row.is_entry))
