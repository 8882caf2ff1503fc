"""`ShardFailovers`: turns the takeovers of many shards into one incident. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from politics.health.status import LeaseStatus
from politics.ops.dashboard.outages import Outages


class LostOwners(NamedTuple):
    """The `owners`, as `host:pid`, stopped responding at the Unix time `since`. Their shards have all moved."""

    owners: list[str]
    since: float


class ShardFailovers:
    """Follows one group's shards. A dead owner's leases expire one by one, so its shards move over several polls."""

    def __init__(self, outages: Outages) -> None:
        self._outages = outages
        self._renewed_at: dict[str, float] = {}  # for each owner whose shards are moving, its last known renewal
        self._moved_at = 0.0  # when the latest of them lost its first shard

    def update(self, before: Sequence[LeaseStatus], after: Sequence[LeaseStatus], now: float) -> LostOwners | None:
        """Compare the shards of two consecutive polls. Return the lost owners once their last shard has moved."""
        for old, new in zip(before, after, strict=False):
            owner = str(old.holder)
            was_taken_over = new.takeover and new.takeover != old.takeover and new.takeover.predecessor == owner
            if was_taken_over and not self._outages.explain_silence(old.written, old.ttl):
                if owner not in self._renewed_at:
                    self._moved_at = now
                self._renewed_at[owner] = max(old.written, self._renewed_at.get(owner, 0.0))
        if not self._renewed_at or any(map(self._is_left_behind, after)):
            return None
        lost = LostOwners(sorted(self._renewed_at), min(now, *self._renewed_at.values()))
        self._renewed_at = {}
        return lost

    def _is_left_behind(self, shard: LeaseStatus) -> bool:
        """Return whether a silent owner still holds the shard. One that was only frozen may have renewed it since."""
        return str(shard.holder) in self._renewed_at and shard.written < self._moved_at
