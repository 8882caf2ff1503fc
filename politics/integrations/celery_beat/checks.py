"""Refuse, at start-up, a scheduler class or a custom schedule whose tasks `LeaderScheduler` would not send."""

from datetime import datetime, timedelta
from typing import Any

from election import BadPolicy
from politics.integrations.celery_beat.rows import clock_at

LONGEST_PERIOD = timedelta(days=800)
"""A schedule that is not due within this time is accepted."""
SAMPLE_OFFSETS = tuple(timedelta(hours=7 * step) for step in range(12))
"""When a schedule is sampled, counted from now. Some act only at certain hours, or on weekdays."""


def overrides(wrapped: type, method: str, celery_scheduler: type) -> bool:
    """Return whether a scheduler class replaces a method of Celery's `Scheduler`."""
    # Comparing the methods would not do, because ddtrace replaces Celery's own with a descriptor.
    owner = next((base for base in wrapped.__mro__ if method in vars(base)), celery_scheduler)
    return owner is not celery_scheduler


def is_redbeat(wrapped: type) -> bool:
    """Return whether a scheduler class is RedBeat's, or extends it."""
    return any(base.__module__ == "redbeat.schedulers" for base in wrapped.__mro__)


def check_scheduler_class(wrapped: type, celery_scheduler: type) -> None:
    """Raise `BadPolicy` for a class that overrides both `tick` and `apply_entry`.

    We cannot call its `tick`, which would send tasks as well. Without that, its `apply_entry` is unsafe too: it may
    check a lock that `tick` takes. RedBeat is exempt, because its `tick` never calls `apply_entry`.
    """
    has_both = overrides(wrapped, "tick", celery_scheduler) and overrides(wrapped, "apply_entry", celery_scheduler)
    if has_both and not is_redbeat(wrapped):
        raise BadPolicy(
            f"{wrapped.__name__} overrides both tick() and apply_entry(), but LeaderScheduler cannot call its tick(). "
            "Move tick() to a subclass of LeaderScheduler, and start beat with that class. If tick() only takes a "
            "lock, delete it and the lock"
        )


def check_custom_schedule(entry: Any, now: datetime) -> None:
    """Raise `BadPolicy` if an entry's next tick depends on when it last ran.

    The record has no room for each entry's last run. A custom schedule gets the time of beat's last check instead, so
    one that counts from there would never be due.
    """
    starts = [now + offset for offset in SAMPLE_OFFSETS]
    try:
        reports_a_moving_tick = any(_next_check_moves(entry, start) for start in starts)
        is_refused = reports_a_moving_tick or all(_is_postponed_by_a_check(entry, start) for start in starts)
    except Exception:  # noqa: BLE001 - the leader logs a broken schedule, which must not stop the others
        return
    if is_refused:
        raise BadPolicy(
            f"The entry {entry.name!r} would never be sent: {type(entry.schedule).__name__} counts from last_run_at, "
            "which beats do not share. Make the class extend celery.schedules.schedule and pass it run_every, or "
            "compute its ticks from the clock, as crontab does"
        )


def _next_check_moves(entry: Any, now: datetime) -> bool:
    """Return whether a schedule that is not due asks for its next check a second sooner if it ran a second earlier."""
    is_due, seconds = _ask(entry, now, now)
    is_due_if_earlier, seconds_if_earlier = _ask(entry, now - timedelta(seconds=1), now)
    if is_due or is_due_if_earlier or seconds is None or seconds_if_earlier is None:
        return False
    return bool(round(seconds - seconds_if_earlier, 3) == 1)


def _is_postponed_by_a_check(entry: Any, start: datetime) -> bool:
    """Return whether a schedule is due over some period, but in neither half of it. This catches one that polls."""
    half = timedelta(milliseconds=1)
    if _ask(entry, start, start + half)[0]:
        return False
    while half < LONGEST_PERIOD:
        end = start + 2 * half
        if _ask(entry, start, end)[0]:
            return not _ask(entry, start + half, end)[0]
        half *= 2
    return False


def _ask(entry: Any, last_run_at: datetime, now: datetime) -> tuple[bool, Any]:
    """Return whether the schedule is due at `now`, and the seconds until it wants to be asked again."""
    with clock_at(entry, now):
        is_due, seconds = entry.schedule.is_due(last_run_at)
    return bool(is_due), seconds
