"""Whether `politics lock --once-per` runs a command, and whether a lock is still needed, by its record. Pure.

Two crons fire within a second, and a short job is over before the second one starts. So it is not enough that only one
runs at a time. `politics lock` has two answers, and neither needs a new rule for leases:

- `--hold` keeps the lease longer than the work takes: the process stays, and renews it. It could leave a record instead
  that others must respect until a date, but then the promise would rest on wall clocks.
- `--once-per` writes into the metadata when the last successful run began. Each later holder carries it on. A takeover
  names the very version of the record on which this decision rests, so nobody can run in between. Wall clocks, and a
  store that may lose the metadata, only decide whether a run is *wanted*. They never let two runs overlap.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any

from election.locks.rules import (
    CONTINUOUS_KEY,
    LAST_HOLD_KEY,
    LAST_SUCCESS_KEY,
    RESIGN_REQUESTED_KEY,
    SHARERS_KEY,
    inherited_metadata,
)
from election.record import Record, State

SLACK = 0.1
"""The part of `--once-per` that is left off. Without it, a daily job with `--once-per 1d` would be skipped every second
day: its cron fires a second early, or the day has 23 hours. For the same reason the time counts from the start of a
run, and not from its end."""

FOR_THE_NEXT = 1 / 3
"""The part of `--once-per` for which a run counts when the next one is on time, so that a late run does not take the
place of that."""

ALIKE = 0.01
"""The part of `--once-per` by which runs at the same time of day may differ: a quarter of an hour."""

ON_TIME = "on_time_ms"
"""The key of the metadata that says when the last run that was on time was asked for. Later ones were late."""

CATCH_UP_SECONDS = 300
"""Cron starts the jobs of the hour that DST skips right after the change. A run within this time may be one of them."""

UtcOffset = Callable[[float], float]
"""Returns the local UTC offset in seconds at a Unix time."""

LONGEST = 28 * 86_400
"""The longest `--once-per` and `--hold`, in seconds. memcached forgets a record that was not written for 30 days."""


def is_unused(record: Record, seconds: float, wall_ms: int) -> bool:
    """Return whether this is the record of a lock that nobody has used for so many `seconds`, and that says no more.

    What has slots, ticks or other metadata, and what somebody has paused, is no lock, or is still needed. So is the
    date of a run, for as long as a `--once-per` may ask for it. The next fence is not below the wall clock. So the old
    one must be far behind that, or the fence could go back.
    """
    if (
        record.note.keys()
        - {LAST_SUCCESS_KEY, ON_TIME, LAST_HOLD_KEY, SHARERS_KEY, RESIGN_REQUESTED_KEY, CONTINUOUS_KEY}
        or record.orders
        or record.unknown
    ):
        return False
    ran = max(inherited_metadata(record).values(), default=0)
    return max(record.at_ms, record.fence) < wall_ms - 1000 * seconds and ran < wall_ms - 1000 * LONGEST


def carried_on(record: Record | None) -> dict[str, Any]:
    """Return the metadata that the next `politics lock` takes over from `record`: when runs ended well."""
    found = inherited_metadata(record)
    on_time = record.note.get(ON_TIME) if record and LAST_SUCCESS_KEY in found else None
    return found | ({ON_TIME: on_time} if type(on_time) is int and 0 < on_time < 2**53 else {})


def _utc(_unix_time: float) -> float:
    return 0.0


def ran_within(
    record: Record | None, once_per: float | None, wall_ms: int, waited: float = 0.0, utc_offset: UtcOffset = _utc
) -> str:
    """Return when the last successful run began, in words, if this one is left out because of it. Otherwise return "".

    A run counts for nine tenths of `once_per` seconds, and for a third if this one is on time. The time ends when this
    process began to wait, `waited` seconds ago. What began since is the run that it has waited for, however long that
    took.

    This compares the wall clocks of two machines, so it is wrong by their difference. A moment in the future counts as
    one that is as long ago. So even with a wrong clock, nobody waits longer than twice the time.
    """
    found = carried_on(record)
    if LAST_SUCCESS_KEY not in found or once_per is None:
        return ""
    ago, asked = wall_ms - found[LAST_SUCCESS_KEY], wall_ms - 1000 * waited
    counts_for = _counts_for(found, once_per, found[LAST_SUCCESS_KEY], asked, utc_offset)
    if asked - found[LAST_SUCCESS_KEY] >= counts_for or -ago >= 1000 * once_per * (1 - SLACK):
        return ""
    return f"{abs(ago) / 1000:.0f} s {'ago' if ago >= 0 else 'ahead of this clock'}"


def held_since(
    record: Record | None,
    wall_ms: int,
    waited: float,
    once_per: float | None,
    hold: float | None,
    utc_offset: UtcOffset = _utc,
) -> float:
    """Return for how many seconds a run of an earlier period has had the lock; 0.0 if the run is of this period.

    Without `once_per`, those who begin within `hold` seconds belong to the same period. A new fence is not below the
    wall clock, so it says when the holder began.
    """
    if record is None or record.state is not State.HELD or not (once_per or hold):
        return 0.0
    asked = wall_ms - 1000 * waited
    same = 1000 * (hold or 0.0)
    if once_per:
        same = _counts_for(carried_on(record), once_per, record.fence, asked, utc_offset)
    return (wall_ms - record.fence) / 1000 if asked - record.fence >= same else 0.0


def after_success(before: Mapping[str, Any], once_per: float, began: int, waited: float) -> dict[str, Any]:
    """Return the metadata after a run that ended well.

    Nobody tells us the crontab. But what is a whole number of periods after an earlier run, is on time: who runs a job
    by hand, or late, seldom does so at the same time of two days. A run that is early comes from a crontab that asks
    more often than once in a period. There no moment is better than others.

    Args:
        before: what `carried_on` has returned.
        once_per: the period in seconds.
        began: when the run began, in milliseconds since 1970.
        waited: for how many seconds its process had waited then.
    """
    asked = began - round(1000 * waited)
    if any(abs(_off(before.get(key), once_per, asked)) <= ALIKE for key in (ON_TIME, LAST_SUCCESS_KEY)):
        return {**before, LAST_SUCCESS_KEY: began, ON_TIME: asked}
    early = -SLACK <= _off(before.get(ON_TIME), once_per, asked) < 0
    return {key: value for key, value in before.items() if not (early and key == ON_TIME)} | {LAST_SUCCESS_KEY: began}


def _counts_for(found: Mapping[str, Any], once_per: float, began: int, asked: float, utc_offset: UtcOffset) -> float:
    """Return for how many milliseconds a run that `began` earlier keeps out one that was `asked` for at this moment.

    When DST moves the clocks forward, the gap between two cron starts shrinks by as much, and so does this time. It
    never drops below a tenth of the period, so the other hosts of the same cron start are still skipped.
    """
    shift = max(0.0, utc_offset(asked / 1000) - utc_offset(min(began, asked) / 1000 - CATCH_UP_SECONDS))
    usual = max(once_per * (1 - SLACK) - shift, once_per * SLACK)
    on_time = abs(_off(found.get(ON_TIME), once_per, asked)) <= ALIKE
    return 1000 * (min(usual, once_per * FOR_THE_NEXT) if on_time else usual)


def _off(earlier: int | None, once_per: float, asked: float) -> float:
    """Return by which part of a period a moment is off a whole number of periods after an `earlier` one.

    It is negative if the moment is early, and infinite if there is no such number.
    """
    periods = (asked - earlier) / (1000 * once_per) if earlier else 0.0
    return periods - round(periods) if periods > 0.5 else math.inf
