"""Pure rules for `politics lock`: whether to skip a run, and whether a lock's record can be deleted.

Mutual exclusion is not enough for cron: two hosts fire within a second, and a short job finishes before the second one
starts. There are two solutions, and neither changes the lease rules:

- `--hold` keeps the process alive, renewing the lease, after the command exits. Storing an expiry date instead would
  make the guarantee depend on wall clocks.
- `--once-per` stores the start of the last successful run in the lease metadata, which each holder inherits. The
  takeover is a compare-and-swap on the record that the decision was based on, so no run can slip in between. Clock skew
  or lost metadata can cause an extra or a skipped run, but never two overlapping runs.

The crontab is unknown, so `--once-per` infers it: a run is *on time* if it is requested a whole number of periods after
an earlier run. Cron's runs usually are, and manual or late runs rarely are.

A run is *due* when it is requested, and its period counts from then, however late it gets the lock. A run that waits
for longer than a period takes the place of the latest request, so it is due a whole number of periods later.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any

from election.locks.rules import (
    CONTINUOUS_KEY,
    DUE_KEY,
    FAILED_KEY,
    LAST_HOLD_KEY,
    LAST_SUCCESS_KEY,
    ON_TIME_KEY,
    RESIGN_REQUESTED_KEY,
    SHARERS_KEY,
    FailedCommand,
    failed_command,
    inherited_metadata,
    run_times,
)
from election.record import Record, State
from politics.worker.cron.each import removal_ms

PERIOD_SLACK = 0.1
"""Fraction of `--once-per` by which a run may be early. Without it, `--once-per 1d` would skip a daily job whenever
cron fires a second early or the day has 23 hours. For the same reason, the period does not count from a run's end."""

LATE_RUN_FRACTION = 1 / 3
"""An on-time run is skipped only if the last run was due less than this fraction of `--once-per` ago.

For example, if a missed daily 03:00 job is run by hand at noon, it still runs at 03:00 the next day."""

ON_TIME_TOLERANCE = 0.01
"""Fraction of `--once-per` by which an on-time run may deviate: about 15 minutes for a daily job."""

CATCH_UP_SECONDS = 300
"""Cron starts the jobs of the hour that DST skips right after the change. A run within this time may be one of them."""

UtcOffset = Callable[[float], float]
"""Returns the local UTC offset in seconds at a Unix time."""

MAX_PERIOD_SECONDS = 28 * 86_400
"""Upper limit for `--once-per` and `--hold`. memcached expires a record 30 days after its last write."""

ONE_OFF_FAILURE_MS = 86_400_000
"""How long a failed command is reported if nothing says that it is meant to run again."""

_LOCK_KEYS = frozenset(
    {LAST_SUCCESS_KEY, DUE_KEY, ON_TIME_KEY, LAST_HOLD_KEY, FAILED_KEY}
    | {SHARERS_KEY, RESIGN_REQUESTED_KEY, CONTINUOUS_KEY}
)
"""The metadata keys that a plain lock may have."""


def is_unused(record: Record, seconds: float, wall_ms: int) -> bool:
    """Return whether the record is a plain lock or a removed entry, has been unused for `seconds`, and can be deleted.

    Other records with metadata (such as slots or ticks) or with operator commands are kept, as is a last-run time that
    `--once-per` may still need. The next fencing token will start from the wall clock, so the old token must be well
    behind it, or tokens could go backwards.
    """
    # Like `at_ms`, a fencing token is comparable to Unix time in milliseconds.
    last_used_ms = max(record.at_ms, record.fence, removal_ms(record) or 0)
    if record.unknown or last_used_ms >= wall_ms - 1000 * seconds:
        return False
    if removal_ms(record) is not None:
        return True
    other_metadata = record.note.keys() - _LOCK_KEYS
    if other_metadata or record.orders:
        return False
    last_run_ms = max(run_times(record).values(), default=0)
    return last_run_ms < wall_ms - 1000 * MAX_PERIOD_SECONDS


def _utc(_unix_time: float) -> float:
    return 0.0


def ran_within(
    record: Record | None, once_per: float | None, wall_ms: int, waited: float = 0.0, utc_offset: UtcOffset = _utc
) -> str:
    """Return the age of the last successful run (e.g. "40 s ago") if it blocks this run, otherwise "".

    From when it was due, a run blocks others for 90% of `once_per` seconds, or for a third if this run is on time. It
    also blocks them for 10% from its start. Both are measured at the moment this process started waiting, `waited`
    seconds ago, so a run that started since then always blocks it.

    This compares the wall clocks of two hosts. A timestamp in the future is treated as equally far in the past, so even
    a wrong clock cannot block runs for more than twice the period.
    """
    metadata = inherited_metadata(record)
    if LAST_SUCCESS_KEY not in metadata or once_per is None:
        return ""
    last_run_ms = metadata[LAST_SUCCESS_KEY]
    age_ms = wall_ms - last_run_ms
    requested_ms = wall_ms - 1000 * waited
    due_ms = metadata.get(DUE_KEY, last_run_ms)
    period_end_ms = due_ms + _blocking_ms(metadata, once_per, due_ms, requested_ms, utc_offset)
    is_long_ago = requested_ms >= max(period_end_ms, last_run_ms + 1000 * once_per * PERIOD_SLACK)
    is_far_ahead = last_run_ms - wall_ms >= 1000 * once_per * (1 - PERIOD_SLACK)
    if is_long_ago or is_far_ahead:
        return ""
    direction = "ago" if age_ms >= 0 else "ahead of this clock"
    return f"{abs(age_ms) / 1000:.0f} s {direction}"


def held_since(
    record: Record | None,
    wall_ms: int,
    waited: float,
    once_per: float | None,
    hold: float | None,
    utc_offset: UtcOffset = _utc,
) -> float:
    """Return for how many seconds a run from an earlier period has held the lock, or 0.0 for a run from this period.

    Without `once_per`, runs that start within `hold` seconds of each other share a period.
    """
    if record is None or record.state is not State.HELD or not (once_per or hold):
        return 0.0
    requested_ms = wall_ms - 1000 * waited
    holder_started_ms = record.fence  # fencing tokens start from the wall clock
    period_ms = 1000 * (hold or 0.0)
    if once_per:
        period_ms = _blocking_ms(inherited_metadata(record), once_per, holder_started_ms, requested_ms, utc_offset)
    if requested_ms - holder_started_ms >= period_ms:
        return (wall_ms - holder_started_ms) / 1000
    return 0.0


def metadata_after_success(
    before: Mapping[str, Any], once_per: float, started_ms: int, waited: float, utc_offset: UtcOffset = _utc
) -> dict[str, Any]:
    """Return the metadata to store after a successful run.

    An on-time run is recorded under `ON_TIME_KEY`, and a slightly early run removes that key. For example, an hourly
    cron job with `--once-per 1d` runs again after 22 hours. Such a job has no fixed time of day, so no later run should
    be favored for being on time.

    Args:
        before: The result of `inherited_metadata`.
        once_per: The period in seconds.
        started_ms: When the run started, as Unix time in milliseconds.
        waited: How many seconds the process waited for the lock.
        utc_offset: The local time zone.
    """
    requested_ms = started_ms - round(1000 * waited)
    after = {**before, LAST_SUCCESS_KEY: started_ms}
    after.pop(DUE_KEY, None)
    # A start in the last tenth of a period counts as the next period's run, as any run that is so little early does.
    late_seconds = waited % once_per
    if ON_TIME_TOLERANCE < late_seconds / once_per < 1 - PERIOD_SLACK:
        after[DUE_KEY] = started_ms - round(1000 * late_seconds)
    if _is_delayed_by_dst(before.get(ON_TIME_KEY), once_per, requested_ms, utc_offset):
        return after  # the next run is at the usual time again
    earlier_times = [before.get(key) for key in (ON_TIME_KEY, DUE_KEY, LAST_SUCCESS_KEY)]
    if any(_is_on_time(earlier, once_per, requested_ms, utc_offset) for earlier in earlier_times):
        return after | {ON_TIME_KEY: requested_ms}
    if ON_TIME_KEY not in before:
        return after
    is_early = -PERIOD_SLACK <= _period_offset(before[ON_TIME_KEY], once_per, requested_ms, utc_offset) < 0
    if is_early:
        del after[ON_TIME_KEY]
    return after


def metadata_after_failure(
    before: Mapping[str, Any], status: int, fence: int, wall_ms: int, *, recurs: bool
) -> dict[str, Any]:
    """Return the metadata to store after a failed run.

    Args:
        before: The result of `inherited_metadata`.
        status, fence: As in `FailedCommand`.
        wall_ms: When the run ended.
        recurs: Whether the command is a cron job, whose failure is reported until it succeeds.
    """
    earlier = failed_command(before)
    in_a_row = earlier.in_a_row + 1 if earlier else 1
    expires_ms = 0 if recurs else wall_ms + ONE_OFF_FAILURE_MS
    return {**before, FAILED_KEY: list(FailedCommand(in_a_row, status, fence, expires_ms))}


def without_failure(metadata: Mapping[str, Any]) -> dict[str, Any]:
    """Return a lock's metadata without its failed command."""
    return {key: value for key, value in metadata.items() if key != FAILED_KEY}


def _blocking_ms(
    metadata: Mapping[str, Any], once_per: float, started_ms: int, requested_ms: float, utc_offset: UtcOffset
) -> float:
    """Return how many milliseconds an earlier run blocks a run that is requested at `requested_ms`.

    When DST moves the clocks forward, the gap between two cron starts shrinks by as much, and so does this time. It
    never drops below a tenth of the period, so the other hosts of the same cron start are still skipped.
    """
    offset_now = utc_offset(requested_ms / 1000)
    offset_before = utc_offset(min(started_ms, requested_ms) / 1000 - CATCH_UP_SECONDS)
    shift = max(0.0, offset_now - offset_before)
    almost_a_period = once_per * (1 - PERIOD_SLACK)
    shortest = once_per * PERIOD_SLACK
    usual = max(almost_a_period - shift, shortest)
    on_time_ms = metadata.get(ON_TIME_KEY)
    is_on_time = _is_on_time(on_time_ms, once_per, requested_ms, utc_offset)
    if is_on_time or _is_delayed_by_dst(on_time_ms, once_per, requested_ms, utc_offset):
        return 1000 * min(usual, once_per * LATE_RUN_FRACTION)
    return 1000 * usual


def _is_on_time(earlier: int | None, once_per: float, requested_ms: float, utc_offset: UtcOffset) -> bool:
    """Return whether a request comes a whole number of periods after `earlier`, in UTC or on the local clock."""
    offsets = [_period_offset(earlier, once_per, requested_ms, zone) for zone in (_utc, utc_offset)]
    return any(abs(offset) <= ON_TIME_TOLERANCE for offset in offsets)


def _is_delayed_by_dst(earlier: int | None, once_per: float, requested_ms: float, utc_offset: UtcOffset) -> bool:
    """Return whether the local clock has just jumped over the time at which a request would have been on time."""
    before_ms = requested_ms - 1000 * CATCH_UP_SECONDS
    if utc_offset(before_ms / 1000) >= utc_offset(requested_ms / 1000):
        return False
    was_early = _period_offset(earlier, once_per, before_ms, utc_offset) < 0
    return was_early and _period_offset(earlier, once_per, requested_ms, utc_offset) > 0


def _period_offset(earlier: int | None, once_per: float, requested_ms: float, utc_offset: UtcOffset) -> float:
    """Return how far a request is from a whole number of periods after `earlier`, as a fraction of the period.

    The result is negative for an early request. If there is no earlier run, or no more than half a period has passed,
    it is infinite, so that the request counts as neither on time nor early.
    """
    if not earlier or earlier > requested_ms:
        return math.inf
    shift_ms = 1000 * (utc_offset(requested_ms / 1000) - utc_offset(earlier / 1000))
    periods = (requested_ms + shift_ms - earlier) / (1000 * once_per)
    return periods - round(periods) if periods > 0.5 else math.inf
