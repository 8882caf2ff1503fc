"""`FailureStreak`: the consecutive failures of a job that runs for as long as it holds its lease."""

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from election.clock import Clock
from election.record import Record
from election.term import Note, metadata_at
from politics.runtime.run.error_text import shorten
from politics.runtime.run.outcome import Ending, Outcome
from politics.worker.record.attempts import CRASHES, MAX_CRASHES, implies_crash, read_attempts
from politics.worker.record.failures import MAX_ERROR_BYTES, Failures, read_failures

RECOVERY_SECONDS = 60.0
"""Such a job may never return, so it counts as healthy again once it has run for this long."""
MIN_FAILURE_GAP_SECONDS = 5.0
"""Failures in quicker succession count as one. The job restarts quickly, and a short outage must not raise an alarm."""


def failures_in_a_row(before: int, outcome: Outcome) -> int:
    """Return this process's consecutive failures after a call of the job. They set its backoff."""
    if outcome.ending not in (Ending.FAILED, Ending.OTHER_LEASE_LOST):
        return 0
    return 1 if outcome.seconds > RECOVERY_SECONDS else before + 1


def early_crashes(record: Record | None, me: str) -> int:
    """Return how many holders in a row have died within `RECOVERY_SECONDS`, if `me` takes the lease from `record`.

    A dead holder's lease stays valid until the next one takes it, so a job that kills them all always seems to have
    one. Each therefore records the count until it has lasted that long, even if it is 0.
    """
    if record is None or CRASHES not in record.note:
        return 0
    return min(read_attempts(record.note).crashes + implies_crash(record, me), MAX_CRASHES)


class FailureStreak:
    """Keeps the failures of a shard, a leader's loop or a consumer in its lease's note, under the usual keys.

    Renewals and the release write them, so they cost no request. The renewer may read the note on any thread.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failures = Failures()
        self._counted_at = -math.inf
        """When the count last grew. Failures within `MIN_FAILURE_GAP_SECONDS` of that only replace the error."""
        self._recovers_at = math.inf
        """From when `_failures` no longer count. It is finite only if the job has started and has not failed since:
        `start` sets it, and `fail` and `inherit` make it infinite again."""
        self._has_read_record = False
        """Whether `inherit` or `fail` has set `_failures`. Only then does a higher count in a record mean that the job
        has just failed elsewhere."""
        self._crashes = 0
        self._probation_ends = -math.inf

    def inherit_crashes(self, record: Record | None, me: str) -> None:
        """Count `early_crashes` too. Only for a job that should always have a holder."""
        self._crashes = early_crashes(record, me)
        self._probation_ends = self._clock.now() + RECOVERY_SECONDS

    def inherit(self, record: Record | None) -> None:
        """Continue the count of the previous holder. If the store has lost its record, keep what is known."""
        if record is None or not record.note:
            return
        failures = read_failures(record.note)
        has_just_failed_elsewhere = self._has_read_record and failures.count > self._failures.count
        if has_just_failed_elsewhere:  # or one short outage would count once for each standby that takes over
            self._counted_at = self._clock.now()
        self._failures = failures
        self._recovers_at = math.inf
        self._has_read_record = True

    def start(self) -> None:
        """Note that the job is being called."""
        self._recovers_at = self._clock.now() + RECOVERY_SECONDS

    def fail(self, error: str) -> None:
        """Count a failure. The time until the job is started again does not count as recovery."""
        now = self._clock.now()
        failures = self._current(now)
        error = shorten(error, MAX_ERROR_BYTES)
        if not failures.count or now >= self._counted_at + MIN_FAILURE_GAP_SECONDS:
            self._failures = failures.after(error)
            self._counted_at = now
        else:
            self._failures = replace(failures, error=error)
        self._recovers_at = math.inf
        self._has_read_record = True

    def end(self, outcome: Outcome) -> None:
        """Count how a call ended. A return ends the streak, unless the job has just called `fail` itself."""
        is_recovering = self._recovers_at < math.inf  # from `start` until `fail`
        match outcome.ending:
            case Ending.DONE if is_recovering:
                self.clear()
            case Ending.FAILED | Ending.EXITED | Ending.CANNOT_RUN | Ending.OTHER_LEASE_LOST:
                self.fail(outcome.summary)

    def clear(self) -> None:
        """End the streak, because the job is known to work."""
        self._failures = Failures()

    def around(self, note: Note) -> Note:
        """Return a note that adds the streak to `note` whenever it is written."""

        def with_failures(now: float) -> Mapping[str, Any]:
            crashes = {CRASHES: self._crashes} if now < self._probation_ends else {}
            return {**metadata_at(note, now), **crashes, **self._current(now).note()}

        return with_failures

    def _current(self, now: float) -> Failures:
        return Failures() if now >= self._recovers_at else self._failures
