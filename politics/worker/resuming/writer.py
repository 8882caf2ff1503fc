"""`ProgressWriter`: writes one attempt's progress to the lease record."""

import functools
from collections.abc import Callable

from election import LeaseTerm
from election.clock import Clock
from election.term import set_progress
from politics.runtime.run.metadata import write_while_valid

QUIET_SECONDS = 0.5
MAX_BUSY_SECONDS = 10.0
"""A job with quick items leaves its record alone for `QUIET_SECONDS` this often.

A command such as `politics cancel` reads the record and then swaps it. From a host whose round trip to the store takes
longer than an item, it would otherwise lose every such race until the run ends.
"""


class ProgressWriter:
    """Writes the `progress` field under `lease`, for the run `label`. Not thread-safe."""

    def __init__(self, lease: LeaseTerm, label: str, clock: Clock, rng: Callable[[], float]) -> None:
        self._lease = lease
        self._label = f"the progress of {label}"
        self._clock = clock
        self._rng = rng
        self._written_at = self._busy_since = clock.now()

    def write(self, field: object) -> bool:
        """Write the field, and retry during an outage. Return False if leadership ended first."""
        now = self._clock.now()
        if now - self._written_at >= QUIET_SECONDS:
            self._busy_since = now
        write_once = functools.partial(set_progress, self._lease, field, write=True)
        is_written = write_while_valid(self._lease, write_once, self._label, self._clock, self._rng)
        self._written_at = self._clock.now()
        if now - self._busy_since >= MAX_BUSY_SECONDS:
            self._lease.lost.wait(QUIET_SECONDS)
            self._busy_since = self._clock.now()
        return is_written
