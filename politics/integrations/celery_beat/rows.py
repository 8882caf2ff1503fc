"""Entries from django-celery-beat, which keeps each entry's last run in a database row that all beats share.

The position in the lease record cannot describe such an entry. A row may be added when it is already due, and its
interval counts from its own `start_time` or `last_run_at`. So the row decides whether it is due, as under plain beat,
and the leader saves it after every send instead of every three minutes. The position still supplies the time, so that
missed ticks are sent in order.
"""

import contextlib
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any

_MODULE = "django_celery_beat.schedulers"
"""Looked up rather than imported, because importing it needs a configured Django project."""


def is_row(entry: Any) -> bool:
    """Return whether an entry comes from django-celery-beat."""
    module = sys.modules.get(_MODULE)
    return module is not None and isinstance(entry, module.ModelEntry)


def forget_cached_rows(scheduler: Any) -> None:
    """Make django-celery-beat's scheduler read its rows again. It does not notice the runs that another beat saves."""
    module = sys.modules.get(_MODULE)
    if module is not None and isinstance(scheduler, module.DatabaseScheduler):
        close_django_connections()  # a standby's connection may have died while it was idle
        scheduler._initial_read = True


def database_errors() -> tuple[type[Exception], ...]:
    """Return the exceptions that reading the rows raises during a database outage."""
    if _MODULE not in sys.modules:
        return ()
    database = sys.modules["django.db"]
    return database.OperationalError, database.InterfaceError


def is_django_error(exc: BaseException | None) -> bool:
    """Return whether an exception comes from Django's database, with or without django-celery-beat."""
    database = sys.modules.get("django.db")
    return database is not None and isinstance(exc, database.Error)


def close_django_connections() -> None:
    """Make Django reconnect. Outside a request, it never replaces a broken connection."""
    sys.modules["django.db"].connections.close_all()


def saved_run(entry: Any) -> datetime:
    """Return the time from which a row's schedule counts: its last run, or the substitute for it in a new row."""
    return _in_utc(entry.model.last_run_at or entry.last_run_at)  # disabling a row clears its last run


def starting_tick(entry: Any) -> datetime | None:
    """Return the first tick from a row's `start_time`, or None if it has no `start_time` or has run since then."""
    start = entry.model.start_time
    if start is None or saved_run(entry) >= _in_utc(start):
        return None
    return _in_utc(entry.model.due_start_time(UTC))


def first_unsaved_tick(entry: Any) -> datetime:
    """Return the first tick after a row's saved run."""
    start = starting_tick(entry)
    if start is not None:
        return start
    last = saved_run(entry)
    local = last.astimezone(entry.schedule.tz)
    with clock_at(entry, local):
        tick: datetime = last + entry.schedule.remaining_estimate(local)
    return tick


def is_due_again(entry: Any, tick: datetime, now: datetime) -> bool:
    """Return whether a row would be due at `now` if it had been sent and saved at `tick`."""
    if entry.model.one_off:
        return False
    with clock_at(entry, now):
        is_due, _ = entry.schedule.is_due(_as_last_run(entry, tick))
    return bool(is_due)


def save_run(scheduler: Any, entry: Any, tick: datetime) -> Any:
    """Save `tick` as a row's last run, and return the updated entry."""
    with clock_at(entry, _as_last_run(entry, tick)):
        updated = scheduler.reserve(entry)
    scheduler.sync()
    return updated


def _as_last_run(entry: Any, tick: datetime) -> datetime:
    """Return the last run that makes a row yield its first tick after `tick`."""
    if entry.model.solar_id is None:
        return tick
    return tick + timedelta(seconds=1)  # a search from the event itself may find it again, microseconds later


@contextlib.contextmanager
def clock_at(entry: Any, now: datetime) -> Iterator[None]:
    """Make an entry of any scheduler, and its schedule, see `now` as the current time."""
    when = entry.schedule
    zone = getattr(when, "tz", None)
    if not isinstance(zone, tzinfo):
        zone = now.tzinfo
    with contextlib.ExitStack() as stack:
        stack.callback(setattr, when, "nowfun", getattr(when, "nowfun", None))
        when.nowfun = lambda: now.astimezone(zone)  # Celery compares its date with one in the crontab's zone
        if is_row(entry):  # it has a second clock, for `start_time`, `expires` and `last_run_at`
            row_now = now
            if entry._default_now().tzinfo is None:  # DJANGO_CELERY_BEAT_TZ_AWARE is off
                row_now = now.astimezone(UTC).replace(tzinfo=None)
            entry._default_now = lambda: row_now
            stack.callback(delattr, entry, "_default_now")
        yield


def _in_utc(moment: datetime) -> datetime:
    """Convert a row's time to UTC. Like Celery, assume that a naive time is in UTC already."""
    if moment.tzinfo is None:
        return moment.replace(tzinfo=UTC)
    return moment.astimezone(UTC)
