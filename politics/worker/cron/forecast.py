"""Decides when a process replaces the record's next tick, which another schedule has left there. Pure.

In a rolling deployment from hourly to nightly, the new process records 03:00 as the next tick. An old process then runs
once more, records the next hour, and stops. Nobody runs that tick, so monitoring would report the job as late.

Only a process with the newer schedule may replace the tick. An old one would take it from a new process that is
restarting, or waits for a thread. Times are Unix times in milliseconds.
"""

from politics.worker.cron.state import RUNNING, Tick
from politics.worker.record.instants import NEVER_MS

OVERDUE_MS = 30_000
"""How long another schedule's tick is left to its processes. Monitoring reports it as late after a minute."""
OLD_SCHEDULE_GONE_MS = 3_600_000
"""If the old schedule's tick has gone unused for this long, any further schedule in the record is newer than ours."""


class ForecastRepair:
    """Remembers whether this process has the newer of a job's schedules."""

    def __init__(self) -> None:
        self._newer_until = 0

    @property
    def has_found_change(self) -> bool:
        """Whether `found_at_start` has noted an older schedule. Otherwise the other methods do nothing."""
        return self._newer_until > 0

    def found_at_start(self, known: Tick, wall: int) -> None:
        """Note that the record had another schedule when this process started."""
        if known.due is not None and known.following != NEVER_MS:  # a manual job writes no tick that could be late
            self._newer_until = max(known.due, wall) + OLD_SCHEDULE_GONE_MS

    def observe(self, known: Tick, ours: int | None, wall: int) -> None:
        """Note the record's last tick. `ours` is the next tick of this process's schedule."""
        if wall <= self._newer_until and known.due is not None and _is_earlier(known, ours):
            self._newer_until = max(self._newer_until, known.due + OLD_SCHEDULE_GONE_MS)

    def replace_at(self, known: Tick, ours: int | None) -> int | None:
        """Return when to replace the record's next tick with `ours`, or None for never."""
        if known.work == RUNNING or known.due is None or not _is_earlier(known, ours):
            return None
        is_from_old_schedule = known.due + OLD_SCHEDULE_GONE_MS <= self._newer_until
        return known.due + OVERDUE_MS if is_from_old_schedule else None


def _is_earlier(known: Tick, ours: int | None) -> bool:
    return known.following is not None and ours is not None and known.following < ours
