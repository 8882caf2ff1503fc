"""Renew the leases that a round of renewals has skipped because their rows were locked.

On MySQL, a duplicate `put(key=…, on=…)` that coincides with a job's start locks its row until the caller commits. Locks
can follow each other without a gap, so trying again may never find the row free. Instead, a renewer spends the time
until its next round waiting in line for these rows. Expiry skips locked rows too, so it cannot overtake a renewal that
is waiting.
"""

import enum
import time
from collections import deque
from collections.abc import Callable, Iterable

from sqlalchemy import Connection, select, update

from politics.jobs.databases.database import Database
from politics.jobs.tables import AttemptId, JobState, jobs

c = jobs.c

MAX_WAIT_SECONDS = 2.0
"""The longest single wait. It occupies a pooled connection, so it is shorter than `MIN_CONNECT_SECONDS`."""


class SkippedRenewal(enum.Enum):
    """The result of waiting for a job's row."""

    RENEWED = enum.auto()
    LOST = enum.auto()
    STILL_LOCKED = enum.auto()


def wait_in_turns(
    skipped: Iterable[AttemptId], renew: Callable[[AttemptId, float], SkippedRenewal], seconds: float
) -> None:
    """Share `seconds` among the skipped attempts, until none is locked anymore.

    `renew` is called with an attempt and the seconds for which it may wait.
    """
    end = time.monotonic() + seconds
    locked = deque(skipped)
    while locked and (remaining := end - time.monotonic()) > 0:
        share = min(seconds / len(locked), remaining, MAX_WAIT_SECONDS)
        attempt = locked.popleft()
        if renew(attempt, share) is SkippedRenewal.STILL_LOCKED:
            locked.append(attempt)


def renew_when_unlocked(database: Database, attempt: AttemptId, seconds: float) -> SkippedRenewal:
    """Wait up to `seconds` for a job's row, and renew its lease. Raises the same errors as `Database.run`.

    This locks only one row, so it cannot deadlock with a caller that locks several.
    """
    job, number = attempt
    lock = select(c.id).where(c.id == job, c.attempt == number, c.state == JobState.RUNNING.sql).with_for_update()

    def renew(connection: Connection) -> SkippedRenewal:
        rows = database.lock_rows(connection, lock, seconds)
        if rows is None:
            return SkippedRenewal.STILL_LOCKED
        if not rows:
            return SkippedRenewal.LOST
        connection.execute(update(jobs).where(c.id == job).values(until=database.steady + c.lease))
        return SkippedRenewal.RENEWED

    with database.connect_deadline(seconds):
        return database.run_in_transaction(renew)
