"""Detects that an etcd cluster was restored from a snapshot.

Every revision takes one Raft log entry, so `applied entries - revision` never decreases in a running cluster. A restore
keeps the revision but starts a new log, which makes the difference smaller than it has ever been. The `generation` key
stores a lower bound on the difference at the time it was written.

For example, a cluster at revision 100 has applied 110 entries, and the key stores 10. After a restore it is still at
revision 100, but has applied only 5 entries. The difference of -95 is below the stored bound.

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
    if not found:
        return None
    name, cluster, bound = found.groups()
    return Generation(name.decode(), cluster.decode(), int(bound))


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
    if stored is None:
        return True  # nothing shows that it was not
    if stored.cluster != second.cluster:
        return True  # the key was written in another cluster
    if second.revision < seen:
        return True  # writes that this process has seen are gone
    if second.applied is None:
        return False  # this member does not report its log, so there is nothing more to check

    # A sample's two numbers are not read atomically, so a write in between could look like a restore. Take the most
    # that the difference can be: the later count of entries, less the earlier revision.
    most_entries = second.applied + 1  # an entry may have raised the revision, but not be counted yet
    upper_bound = most_entries - first.revision
    return upper_bound < stored.bound


def lower_bound(first: MemberState, second: MemberState) -> int:
    """Return a lower bound on `applied - revision` at the second sample."""
    return UNKNOWN_BOUND if first.applied is None else first.applied - second.revision
