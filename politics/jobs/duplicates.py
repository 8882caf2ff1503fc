"""Decides whether a keyed call is a duplicate: whether the job that has its key will do what the call asks."""

from collections.abc import Callable
from datetime import datetime
from typing import Any

from politics.jobs.errors import KeyTaken
from politics.jobs.job import running_job
from politics.jobs.transitions import Enqueued, When
from politics.jobs.validation import to_display_json

SAME_TIME_SECONDS = 0.001
"""Times that differ by less are equal."""
DELAY_TOLERANCE_SECONDS = 1.0
"""A job may be due this much after a call's delay ends. Concurrent calls read the clock in no fixed order."""

Normalize = Callable[[Any], Any]
"""Converts decoded job data to a form in which all spellings of one call are equal."""


def check_duplicate(queue: str, key: str, data: str, when: When, holder: Enqueued, normalize: Normalize | None) -> None:
    """Raise `KeyTaken` unless `holder`, the job that has `key`, will process `data` at the time `when`."""
    caller = running_job.get(None)
    if caller is not None and (caller.id, caller.key) == (holder.id, key):
        problem = "is the caller itself. Call job.free_key() first, or current_job().free_key() in a task"
    elif not _is_same_data(data, holder.data, normalize):
        problem = "has another task or other data. Give each call its own key, or cancel that job first"
    elif not _is_due_as_asked(when, holder):
        problem = "is due at another time. To move it, cancel it first. To accept an earlier job, pass a timedelta"
    else:
        return
    message = f"{queue}: nothing was enqueued, because the key {key!r} belongs to job {holder.id}, which {problem}"
    raise KeyTaken(message, holder.id)


def _is_same_data(one: str, other: str, normalize: Normalize | None) -> bool:
    """Compare encoded job data, ignoring the order of dictionary keys and keyword arguments."""
    if one == other:
        return True
    first = to_display_json(one)
    second = to_display_json(other)
    return first == second or (normalize is not None and normalize(first) == normalize(second))


def _is_due_as_asked(when: When, job: Enqueued) -> bool:
    """Return whether a job is due at a `datetime`, or by the end of a delay. All past times count as now."""
    if job.now is None:
        return True
    now = float(job.now)
    due_at = max(now, float(job.due_at or now))
    if isinstance(when, datetime):
        return abs(due_at - max(now, when.timestamp())) < SAME_TIME_SECONDS
    delay = max(0.0, when.total_seconds()) if when else 0.0
    return due_at < now + delay + DELAY_TOLERANCE_SECONDS
