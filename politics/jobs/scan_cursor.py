"""Keep claims fast on PostgreSQL while a long transaction, such as `pg_dump`, holds back VACUUM.

The index of waiting jobs then keeps a dead entry for every job finished since that transaction started, and a full
scan must skip them all. After a slow full scan, claims therefore start at *marks*: the last id claimed per priority.

**Order is preserved** for new jobs, whose ids are above every mark. A scan from the marks can miss a job with a lower
id: one that was retried or released, or whose transaction committed late. `OVERLAP_IDS` covers slightly late commits.

**No job is missed for long.** A worker returns to a full scan after ten times the duration of the last one (at most ten
seconds), or when it finds nothing from the marks. The job found by that scan is the first in the queue and becomes the
mark, so the jobs behind it follow.
"""

from sqlalchemy import BigInteger, ColumnElement, Select, and_, bindparam, func

from politics.jobs.tables import jobs

OVERLAP_IDS = 100
"""How many ids before its mark a scan starts."""
SLOW_SCAN_FACTOR = 2.0
"""A scan is slow if it takes this many times as long as the fastest one so far."""
COOLDOWN_FACTOR = 10.0
"""The pause after an expensive query, as a multiple of its duration."""
MAX_COOLDOWN_SECONDS = 10.0
MAX_MARKS = 4
"""Limit on the priorities that have a mark, because each one lengthens the statement."""


def cooldown_seconds(seconds: float) -> float:
    """Return how long to wait before repeating a query that took `seconds`, so that it uses a tenth of the time."""
    return min(COOLDOWN_FACTOR * seconds, MAX_COOLDOWN_SECONDS)


class ScanCursor:
    """The id of the last job that this process claimed at each priority. Thread-safe."""

    def __init__(self) -> None:
        self._marks = dict[int, int]()
        """Replaced, never changed in place, because other threads read it without a lock."""
        self._last_full_scan_at = 0.0  # a scan from the marks that started before this must not move them
        self._next_full_scan_at = 0.0  # the marks are used until then; 0.0 while full scans are fast
        self._fastest_seconds = 0.0  # the duration of the fastest scan; 0.0 before the first

    def get(self, now: float) -> list[tuple[int, int]]:
        """Return (priority, mark) pairs, highest priority first, or an empty list if a full scan is due."""
        if now >= self._next_full_scan_at:
            return []
        return sorted(self._marks.items(), reverse=True)

    def record(self, started_at: float, finished_at: float, found: tuple[int, int] | None, *, full_scan: bool) -> None:
        """Record the result of a scan.

        Args:
            started_at, finished_at: when the scan started and finished.
            found: the priority and id of the claimed job, if any.
            full_scan: whether it was a full scan.
        """
        seconds = finished_at - started_at
        # The first scan has nothing to be compared with, and counts as slow.
        was_slow = seconds > SLOW_SCAN_FACTOR * self._fastest_seconds
        self._fastest_seconds = min(self._fastest_seconds or seconds, seconds)
        if full_scan:
            self._last_full_scan_at = finished_at
            if was_slow:
                self._next_full_scan_at = finished_at + cooldown_seconds(seconds)
            else:
                self._next_full_scan_at = 0.0
        used_obsolete_marks = not full_scan and started_at < self._last_full_scan_at
        if found and not used_obsolete_marks:
            self._set_mark(*found, full_scan=full_scan)

    def _set_mark(self, priority: int, job: int, *, full_scan: bool) -> None:
        """Make `job` the mark of its priority. Dropping a mark is safe: that priority is then scanned in full."""
        marks = dict(self._marks)
        if full_scan:
            # The scan stopped at this job, so the marks of lower priorities may still hide a retried job. Drop them.
            marks = {other: mark for other, mark in marks.items() if other > priority}
        marks[priority] = job
        if len(marks) > MAX_MARKS:  # start over, so that the statement stays short
            marks = {priority: job}
        self._marks = marks


def mark_parameters(marks: list[tuple[int, int]]) -> dict[str, int]:
    """Return the bind values for `first_after_marks`."""
    values = {}
    for at, (priority, job) in enumerate(marks):
        values[f"priority_{at}"] = priority
        values[f"after_{at}"] = job
    return values


def first_after_marks(first: Select[tuple[int]], marks: int) -> ColumnElement[int]:
    """Return an expression for the id of the first job after the marks.

    Args:
        first: the query that selects and locks the first job in the queue.
        marks: the number of marks, at least 1. They are in descending order of priority.
    """
    # Each part is an index range that PostgreSQL can seek to. COALESCE stops at the first range with a job.
    # With marks at priorities 5 and 2, the parts are: above 5, at 5, between 5 and 2, at 2, and below 2.
    parts = list[ColumnElement[bool]]()
    priorities = [bindparam(f"priority_{at}", type_=BigInteger) for at in range(marks)]
    for at, priority in enumerate(priorities):
        job = bindparam(f"after_{at}", type_=BigInteger)
        if at == 0:
            parts.append(jobs.c.priority > priority)
        else:
            parts.append(and_(jobs.c.priority > priority, jobs.c.priority < priorities[at - 1]))
        parts.append(and_(jobs.c.priority == priority, jobs.c.id > job - OVERLAP_IDS))
    parts.append(jobs.c.priority < priorities[-1])
    return func.coalesce(*(first.where(part).scalar_subquery() for part in parts))
