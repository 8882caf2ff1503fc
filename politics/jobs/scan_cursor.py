"""Where a worker begins its search for the next job in PostgreSQL.

While any transaction is open, such as that of `pg_dump`, VACUUM must not remove what has changed since it began. So the
index of the waiting jobs keeps an entry for each job that was done since then, and a search from its beginning passes
them all. When such a search was slow, the next ones begin at marks: the last job that was claimed of each priority.

**What a search from the marks finds** is the first job in the same order: a job that is put now has a larger number
than all marks. It may leave out a job that waits with a smaller one, since it is tried again or was given back, or
since the transaction that has put it was committed late. `OVERLAP` allows for those that come a little late.

**No job is left out for long.** After ten times as long as the last search from the beginning took, and after ten
seconds at most, a worker that wants a job searches from the beginning again, and so it does if it finds none from the
marks. The job that it finds there is the first of all, and becomes the mark. So the jobs behind it follow.
"""

from __future__ import annotations

from sqlalchemy import BigInteger, ColumnElement, Select, and_, bindparam, func

from politics.jobs.tables import jobs

OVERLAP = 100
"""How many numbers before its mark a search begins."""
SLOW = 2.0
"""A search is slow if it takes so many times as long as the quickest one here."""
RATIO = 10.0
"""For how many times as long the marks are used then."""
LONGEST = 10.0
"""Seconds for which they are used at most."""
MOST = 4
"""How many priorities have a mark at most: each makes the statement longer."""


def rest(seconds: float) -> float:
    """Return for how many seconds not to repeat what took so long: it may take a tenth of the time."""
    return min(RATIO * seconds, LONGEST)


class Marks:
    """The number of the last job that was claimed here, for each priority that had one. Threads may share them."""

    def __init__(self) -> None:
        self._marks, self._made, self._end, self._quickest = dict[int, int](), 0.0, 0.0, 0.0

    def get(self, now: float) -> list[tuple[int, int]]:
        """Return priorities and their marks, the largest first; none if the search is to begin at the beginning."""
        return sorted(self._marks.items(), reverse=True) if now < self._end else []

    def note(self, begun: float, ended: float, found: tuple[int, int] | None, *, whole: bool) -> None:
        """Note what a search has found.

        Args:
            begun, ended: when it was.
            found: the priority and the number of the job, if there was one.
            whole: whether it began at the beginning, and not at the marks.
        """
        marks, seconds = self._marks, ended - begun
        if whole:
            self._made, self._end = ended, ended + rest(seconds) if seconds > SLOW * self._quickest else 0.0
            if found:  # it has not looked at jobs with a smaller priority
                marks = {priority: job for priority, job in marks.items() if priority > found[0]}
        self._quickest = min(self._quickest or seconds, seconds)
        if found and (whole or begun >= self._made):  # otherwise it began at marks that count no more
            marks = {**marks, found[0]: found[1]}
            self._marks = marks if len(marks) <= MOST else dict([found])


def parameters(marks: list[tuple[int, int]]) -> dict[str, int]:
    """Return the values for `after`."""
    return {f"{name}{at}": value for at, mark in enumerate(marks) for name, value in zip(NAMES, mark, strict=True)}


NAMES = "priority_", "after_"


def after(first: Select[tuple[int]], marks: int) -> ColumnElement[int]:
    """Return the id of the first job after so many marks.

    Args:
        first: finds the first of all jobs, and locks it.
        marks: how many there are.
    """
    # Each part is a piece of the index that PostgreSQL finds at once. It looks at the next one only if this is empty.
    parts, below = list[ColumnElement[bool]](), list[ColumnElement[bool]]()
    for at in range(marks):
        priority, job = (bindparam(f"{name}{at}", type_=BigInteger) for name in NAMES)
        parts += and_(jobs.c.priority > priority, *below), and_(jobs.c.priority == priority, jobs.c.id > job - OVERLAP)
        below = [jobs.c.priority < priority]
    return func.coalesce(*(first.where(part).scalar_subquery() for part in (*parts, and_(*below))))
