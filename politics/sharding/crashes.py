"""Counts the owners of a shard that have died soon after taking it. Pure.

A dead owner's lease stays valid until the next one takes it, so a shard that kills every owner always seems to have
one. Each owner therefore records the count for as long as it has not proved that the shard works, even if it is 0.
"""

from dataclasses import dataclass
from typing import Any

from election.record import Record
from politics.worker.attempts import CRASHES, MAX_CRASHES, implies_crash, read_attempts

PROBATION_SECONDS = 60.0
"""An owner that keeps the shard for this long ends the count. A handover before that leaves it as it is."""


@dataclass(frozen=True, slots=True)
class EarlyCrashes:
    """The count that one owner has inherited, and when it took the shard, on its own clock.

    It is stored apart from the job's failures, because a single crash is an ordinary failover.
    """

    count: int = 0
    taken_at: float = 0.0

    def note(self, now: float) -> dict[str, Any]:
        """Return the metadata to store at `now`."""
        if now >= self.taken_at + PROBATION_SECONDS:
            return {}
        return {CRASHES: self.count}


def inherit_crashes(record: Record | None, me: str, now: float) -> EarlyCrashes:
    """Return the count for the candidate `me`, if it takes the shard from this record at `now`."""
    if record is None or CRASHES not in record.note:
        return EarlyCrashes(0, now)
    count = read_attempts(record.note).crashes
    if implies_crash(record, me):
        count = min(count + 1, MAX_CRASHES)
    return EarlyCrashes(count, now)
