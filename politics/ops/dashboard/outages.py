"""`Outages`: when the store was unavailable to a group, so that its leaders are not blamed for that. Pure."""

import math
from collections import deque

from politics.ops.dashboard.activity import MAX_OUTAGES

SILENT_AFTER_LEASES = 2 / 3
"""A leader that has not renewed for this part of its lease counts as silent; see `GroupHistory._close`."""


class Outages:
    """The periods in which the store was unreachable, or had lost the group's records. Times are Unix times."""

    def __init__(self) -> None:
        self._periods: deque[tuple[float, float]] = deque(maxlen=MAX_OUTAGES)  # an open one ends at infinity

    def update(self, now: float, *, is_out: bool) -> None:
        """Record the result of a poll."""
        is_open = bool(self._periods) and self._periods[-1][1] == math.inf
        if is_out and not is_open:
            self._periods.append((now, math.inf))
        elif is_open and not is_out:
            self._periods[-1] = (self._periods[-1][0], now)

    def explain_silence(self, renewed_at: float, ttl: float) -> bool:
        """Return whether the store was out when a leader that last renewed at `renewed_at` began to count as silent."""
        silent_at = renewed_at + SILENT_AFTER_LEASES * ttl
        return any(start < silent_at <= end for start, end in self._periods)
