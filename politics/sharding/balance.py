"""Pure rebalancing rules: each member's fair share of the shards, and its next move towards that share.

Safety does not depend on this module. Each shard is a lease, so it has one owner whatever the members believe.

While membership is stable and known to all, shares are fixed. Members above their share only hand over, and members
below it only take, so they converge. A member with a stale view may move extra shards until its view catches up.
"""

import heapq
import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from election.record import Record

RESERVED = ""
"""Stands in for the owner of a free shard that is currently left to other members."""


def shard_lease_name(group: str, shard: int) -> str:
    """Return the name of a shard's lease."""
    return f"{group}/{shard}"


@dataclass(frozen=True, slots=True)
class Owner:
    """A shard's owner as its record describes it: the member ID, its weight, and its total shard count."""

    member: str
    weight: float = 1.0
    shards: int = 0

    @property
    def note(self) -> dict[str, Any]:
        """The metadata to store; `read_owner` is the inverse."""
        return {"member": self.member, "weight": self.weight, "shards": self.shards}


def read_owner(record: Record) -> Owner:
    """Return the owner in a record. Falls back to the lease holder if the metadata is not a shard's."""
    member, weight, shards = (record.note.get(name) for name in ("member", "weight", "shards"))
    usable = type(weight) in (int, float) and 0 < weight < math.inf and type(shards) is int  # type: ignore[operator]
    if usable and isinstance(member, str) and member:
        return Owner(member, weight, shards)  # type: ignore[arg-type]
    return Owner(record.holder)


@dataclass(frozen=True, slots=True)
class TakeShard:
    """Take a free shard."""

    shard: int


@dataclass(frozen=True, slots=True)
class HandOver:
    """Release one of this member's shards."""

    shard: int


@dataclass(frozen=True, slots=True)
class AskFor:
    """Ask a shard's owner to release it. A member without shards is invisible to the others, so it has to ask."""

    shard: int


Move = TakeShard | HandOver | AskFor


def fair_shares(count: int, weights: Mapping[str, float], held: Mapping[str, int]) -> dict[str, int]:
    """Return each member's share of `count` shards.

    Uses the D'Hondt method: each shard in turn goes to the member with the highest weight per shard, counting that
    shard. Unlike rounding each share, this minimizes the largest load, keeps members of equal weight within one shard
    of each other, and moves no shard between the others when a member joins or leaves.

    Args:
        count: the number of shards.
        weights: the positive weight of every member.
        held: how many shards each member holds. Ties go to the current holder.
    """
    total = math.fsum(weights.values())
    # Start from a lower bound, so that only a few shards are allocated one by one.
    result = {member: math.floor(count * weight / total) for member, weight in weights.items()}

    def priority(member: str) -> tuple[float, bool, str]:
        part = result[member]
        return -weights[member] / (part + 1), held.get(member, 0) <= part, member

    queue = [priority(member) for member in result]
    heapq.heapify(queue)
    for _ in range(count - sum(result.values())):
        member = queue[0][-1]
        result[member] += 1
        heapq.heapreplace(queue, priority(member))
    return result


def next_move(owners: Sequence[str | None], weights: Mapping[str, float], me: str, draw: float) -> Move | None:
    """Return the next move of member `me`, or None if it has its share or must wait.

    Args:
        owners: the owner of each shard; None if it is free, `RESERVED` if it is left to others.
        weights: the weights of all owners and of `me`.
        me: this member's ID.
        draw: a random number in [0, 1), so that members pick different shards.
    """
    held = Counter(owner for owner in owners if owner)
    share = fair_shares(len(owners), weights, held)

    def one_of(wanted: Iterable[str | None]) -> int | None:
        result = [shard for shard, owner in enumerate(owners) if owner in wanted]
        return result[int(draw * len(result))] if result else None

    if held[me] > share[me] and (shard := one_of([me])) is not None:
        return HandOver(shard)
    if held[me] < share[me]:
        if (shard := one_of([None])) is not None:
            return TakeShard(shard)
        overloaded = [member for member in weights if held[member] > share[member]]
        if not held[me] and (shard := one_of(overloaded)) is not None:
            return AskFor(shard)
    return None
