"""Detects that an etcd cluster was restored from a snapshot.

Every revision takes one Raft log entry, so `applied entries - revision` never decreases in a running cluster. A restore
keeps the revision but starts a new log, which makes the difference smaller than it has ever been. The `generation` key
stores a lower bound on the difference at the time it was written.

The check stops working once the restored cluster has logged as many entries without a revision (failed transactions,
logins) as the snapshot had revisions. Every new connection therefore runs it first.

The key's format must never change, because an unreadable value starts a new generation. A new format needs a new key.
"""

import re
from typing import NamedTuple

UNKNOWN_BOUND = -(1 << 62)
"""A bound lower than any real difference."""


class Generation(NamedTuple):
    """The value of the `generation` key: a random name, the cluster ID and the lower bound."""

    name: str
    cluster: str
    bound: int

    def dump(self) -> bytes:
        """Serialize the value."""
        return " ".join(map(str, self)).encode()


def parse_generation(value: bytes | None) -> Generation | None:
    """Parse the output of `Generation.dump`. Return None for anything else."""
    found = re.fullmatch(rb"([0-9a-f]{32}) (\d{1,20}) (-?\d{1,19})", value or b"")
    return Generation(found[1].decode(), found[2].decode(), int(found[3])) if found else None


class MemberState(NamedTuple):
    """A member's cluster ID, revision and number of applied log entries (None if it is not reported)."""

    cluster: str
    revision: int
    applied: int | None


def was_restored(stored: Generation | None, first: MemberState, second: MemberState, seen: float) -> bool:
    """Return whether the cluster may have been rolled back since `stored` was written.

    Args:
        stored: The stored generation. It must be read linearizably from the same member before the two samples, so
            that the member is not behind it.
        first, second: Two consecutive samples of that member's state.
        seen: The highest revision this process has seen in the generation, or infinity if it has seen a later one.
    """
    if stored is None or stored.cluster != second.cluster or second.revision < seen:
        return True
    # The two numbers in a sample are not read atomically. Combining two samples gives an upper bound on the difference.
    return second.applied is not None and second.applied + 1 - first.revision < stored.bound


def lower_bound(first: MemberState, second: MemberState) -> int:
    """Return a lower bound on `applied - revision` at the second sample."""
    return UNKNOWN_BOUND if first.applied is None else first.applied - second.revision
