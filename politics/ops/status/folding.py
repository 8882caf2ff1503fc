"""Keeps thousands of entries of `Scheduler.each` from burying the other groups on a screen. Pure.

The row of a source's job stands for its idle entries, and counts them.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from politics.health.verdict import Reason
from politics.ops.status.row import Row

MAX_UNFOLDED = 20
"""If a `@jobs.each` job has more idle entries than this, they are only counted."""
_SHARED = frozenset({Reason.SPLIT, Reason.STOPPED, Reason.ELSEWHERE, Reason.ORPHANED, Reason.IMPAIRED, Reason.PAUSED})
"""The reasons that a source's job has for the same cause as its entries, so that its row can stand for theirs."""


def with_folding(rows: Sequence[Row], names: Collection[str]) -> list[Row]:
    """Set `folded` and `folded_entries`. Entries are not folded if `names` has them or their `@jobs.each` job."""
    sources = {row.each: row for row in rows if row.each and row.is_source and row.each.name not in names}
    idle = {
        row.group: row.each
        for row in rows
        if row.each and row.each in sources and row.is_entry and _adds_nothing(row, sources[row.each])
    }
    counts = Counter(idle.values())
    result = []
    for row in rows:
        count = counts[row.each] if row.each else 0
        if count > MAX_UNFOLDED and row.is_source:
            result.append(replace(row, folded_entries=count))
        elif count > MAX_UNFOLDED and row.group in idle:
            result.append(replace(row, folded=True))
        else:
            result.append(row)
    return result


def _adds_nothing(entry: Row, source: Row) -> bool:
    """Return whether an entry is idle, and has no problem besides those that the source's job reports for it."""
    if entry.named or entry.lease.running or entry.lease.trigger:
        return False
    return entry.reasons <= source.reasons & _SHARED


def folded_label(source: Row) -> str:
    """Describe the folded entries of a source's job. It is empty if there are none."""
    if not source.folded_entries:
        return ""
    if source.reasons & _SHARED:
        return f"{source.folded_entries:,} idle entries have no other problem"
    return f"{source.folded_entries:,} entries are healthy and idle"


def fixed_jobs_first(rows: Iterable[Row]) -> list[Row]:
    """Move every source's job to the end, followed by its entries. The order is otherwise kept."""
    return sorted(rows, key=lambda row: (row.each.name if row.each else "", row.is_entry))
