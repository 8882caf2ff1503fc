"""How the earlier attempts at one slot or tick ended, and when to stop retrying it. Pure.

The count is stored in the lease record, so it survives failovers. A crashed process cannot write anything, so its
successor adds the crash in the same compare-and-swap that takes the lease. Each slot or tick starts from zero.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from election.record import Record, State

MAX_CRASHES = 5
"""A slot or tick is marked as failed after this many crashes."""
CRASHES = "crashes"
"""The metadata key for the crash count."""


@dataclass(frozen=True, slots=True)
class Attempts:
    """The unsuccessful attempts at one slot or tick, across all leaders."""

    crashes: int = 0

    @property
    def number(self) -> int:
        """The number of the current attempt, starting at 1."""
        return 1 + self.crashes

    @property
    def exhausted(self) -> bool:
        """Whether the slot or tick must not run again."""
        return self.crashes >= MAX_CRASHES

    @property
    def error(self) -> str:
        """The failure reason for logs, events and `politics status`."""
        return "its process crashed" + (f" {self.crashes} times" if self.crashes > 1 else "")

    def after_crash(self) -> "Attempts":
        """Return these attempts plus one crash."""
        return replace(self, crashes=self.crashes + 1)

    def note(self) -> dict[str, Any]:
        """Return the metadata to store; empty on the first attempt."""
        return {CRASHES: self.crashes} if self.crashes else {}


def read_attempts(note: Mapping[str, Any]) -> Attempts:
    """Return the attempts in a record's metadata. An invalid count is read as zero."""
    crashes = note.get(CRASHES)
    return Attempts(crashes) if type(crashes) is int and 0 < crashes <= MAX_CRASHES else Attempts()


def implies_crash(record: Record | None, me: str) -> bool:
    """Return whether the candidate `me` counts a crash if it takes the lease over from this record.

    A graceful handover leaves an open record, and a vacant record says nothing about the last leader. A candidate that
    finds its own record has only lost its connection to the store.
    """
    return record is not None and record.state is State.HELD and record.holder != me
