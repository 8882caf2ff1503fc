"""Pure rules for `politics lock`: whether to skip a run, and whether a lock's record can be deleted.

Mutual exclusion is not enough for cron: two hosts fire within a second, and a short job finishes before the second one
starts. There are two solutions, and neither changes the lease rules:

- `--hold` keeps the process alive, renewing the lease, after the command exits. Storing an expiry date instead would
  make the guarantee depend on wall clocks.
- `--once-per` stores the start of the last successful run in the lease metadata, which each holder inherits. The
  takeover is a compare-and-swap on the record that the decision was based on, so no run can slip in between. Clock skew
  or lost metadata can cause an extra or a skipped run, but never two overlapping runs.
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
"""Fraction of `--once-per` by which a run may be early. Without it, `--once-per 1d` would skip a daily job whenever
cron fires a second early or the day has 23 hours. For the same reason, the period is measured from the start of a run."""

FOR_THE_NEXT = 1 / 3
"""Fraction of `--once-per` for which a run blocks an on-time run, so that a late run cannot displace the next one."""

ALIKE = 0.01
"""Fraction of `--once-per` by which an on-time run may deviate: about 15 minutes for a daily job."""

ON_TIME = "on_time_ms"
"""Metadata key: when the last on-time run was requested."""

CATCH_UP_SECONDS = 300
"""Cron starts the jobs of the hour that DST skips right after the change. A run within this time may be one of them."""

UtcOffset = Callable[[float], float]
"""Returns the local UTC offset in seconds at a Unix time."""

LONGEST = 28 * 86_400
"""Upper limit for `--once-per` and `--hold`. memcached expires a record 30 days after its last write."""


def is_unused(record: Record, seconds: float, wall_ms: int) -> bool:
    """Return whether the record is a plain lock that has been unused for `seconds` and is safe to delete.

    Records with other metadata (such as slots or ticks) or with operator commands are kept, as is a last-run time that
    `--once-per` may still need. The next fencing token will start from the wall clock, so the old token must be well
    behind it, or tokens could go backwards.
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
    """Return the last-run metadata that the next `politics lock` inherits from `record`."""
    found = inherited_metadata(record)
    on_time = record.note.get(ON_TIME) if record and LAST_SUCCESS_KEY in found else None
    return found | ({ON_TIME: on_time} if type(on_time) is int and 0 < on_time < 2**53 else {})


def _utc(_unix_time: float) -> float:
    return 0.0


def ran_within(
    record: Record | None, once_per: float | None, wall_ms: int, waited: float = 0.0, utc_offset: UtcOffset = _utc
) -> str:
    """Return the age of the last successful run (e.g. "40 s ago") if it blocks this run, otherwise "".

    A run blocks others for 90% of `once_per` seconds, or for a third if this run is on time. The age is measured at the
    moment this process started waiting, `waited` seconds ago, so a run that started since then always blocks it.

    This compares the wall clocks of two hosts. A timestamp in the future is treated as equally far in the past, so even
    a wrong clock cannot block runs for more than twice the period.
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
    """Return how many seconds a run from an earlier period has held the lock, or 0.0 for a run from this period.

    Without `once_per`, runs that start within `hold` seconds of each other share a period. Fencing tokens start from
    the wall clock, so the token gives the holder's start time.
    """
    if record is None or record.state is not State.HELD or not (once_per or hold):
        return 0.0
    asked = wall_ms - 1000 * waited
    same = 1000 * (hold or 0.0)
    if once_per:
        same = _counts_for(carried_on(record), once_per, record.fence, asked, utc_offset)
    return (wall_ms - record.fence) / 1000 if asked - record.fence >= same else 0.0


def after_success(before: Mapping[str, Any], once_per: float, began: int, waited: float) -> dict[str, Any]:
    """Return the metadata to store after a successful run.

    The crontab is unknown, so a run counts as on time if it starts a whole number of periods after an earlier run.
    Manual and late runs rarely do. An early run means that cron fires more than once per period, so no start time is
    preferred.

    Args:
        before: The result of `carried_on`.
        once_per: The period in seconds.
        began: When the run started, as Unix time in milliseconds.
        waited: How many seconds the process waited for the lock.
    """
    asked = began - round(1000 * waited)
    if any(abs(_off(before.get(key), once_per, asked)) <= ALIKE for key in (ON_TIME, LAST_SUCCESS_KEY)):
        return {**before, LAST_SUCCESS_KEY: began, ON_TIME: asked}
    early = -SLACK <= _off(before.get(ON_TIME), once_per, asked) < 0
    return {key: value for key, value in before.items() if not (early and key == ON_TIME)} | {LAST_SUCCESS_KEY: began}


def _counts_for(found: Mapping[str, Any], once_per: float, began: int, asked: float, utc_offset: UtcOffset) -> float:
    """Return how many milliseconds an earlier run blocks a run that is requested at `requested_ms`.

    When DST moves the clocks forward, the gap between two cron starts shrinks by as much, and so does this time. It
    never drops below a tenth of the period, so the other hosts of the same cron start are still skipped.
    """
    shift = max(0.0, utc_offset(asked / 1000) - utc_offset(min(began, asked) / 1000 - CATCH_UP_SECONDS))
    usual = max(once_per * (1 - SLACK) - shift, once_per * SLACK)
    on_time = abs(_off(found.get(ON_TIME), once_per, asked)) <= ALIKE
    return 1000 * (min(usual, once_per * FOR_THE_NEXT) if on_time else usual)


def _off(earlier: int | None, once_per: float, asked: float) -> float:
    """Return how far a request is from a whole number of periods after `earlier`, as a fraction of the period.

    The result is negative for an early request, and infinite if no more than half a period has passed.
    """
    periods = (asked - earlier) / (1000 * once_per) if earlier else 0.0
    return periods - round(periods) if periods > 0.5 else math.inf
