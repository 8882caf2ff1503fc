"""How many shards each member is to have, and what one member does next to bring that about. Pure.

Nothing here is needed for safety. Whatever a member believes of the others, a shard that is held is nobody else's.

While the members stay the same and all see them, the share of each is fixed. A member that has more only hands over,
and one that has less only takes, so they come to rest. A member that sees the others late or wrongly may move a shard
too many, until it sees them right.
"""

import heapq
import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from election.record import Record

NOBODY = ""
"""The owner of a shard that is free, and is left to others for the moment."""


def shard_lease_name(group: str, shard: int) -> str:
    """Return the name of a shard's lease."""
    return f"{group}/{shard}"


@dataclass(frozen=True, slots=True)
class Owner:
    """Who has a shard, as its record says it: the member, its weight, and into how many shards it divides the work."""

    member: str
    weight: float = 1.0
    shards: int = 0

    @property
    def note(self) -> dict[str, Any]:
        """What the record says; `read_owner` reads it."""
        return {"member": self.member, "weight": self.weight, "shards": self.shards}


def read_owner(record: Record) -> Owner:
    """Return the owner that a record names. If its metadata is not that of a shard, return the holder."""
    member, weight, shards = (record.note.get(name) for name in ("member", "weight", "shards"))
    usable = type(weight) in (int, float) and 0 < weight < math.inf and type(shards) is int  # type: ignore[operator]
    if usable and isinstance(member, str) and member:
        return Owner(member, weight, shards)  # type: ignore[arg-type]
    return Owner(record.holder)


@dataclass(frozen=True, slots=True)
class TakeShard:
    """Take this shard, which is free."""

    shard: int


@dataclass(frozen=True, slots=True)
class HandOver:
    """Hand over this shard, which is ours."""

    shard: int


@dataclass(frozen=True, slots=True)
class AskFor:
    """Ask the owner of this shard for it: nobody knows of us, since we have none."""

    shard: int


Move = TakeShard | HandOver | AskFor


def shares(count: int, weights: Mapping[str, float], held: Mapping[str, int]) -> dict[str, int]:
    """Return how many of `count` shards each member is to have.

    The shards are given away one by one. Each goes to the member that has the highest weight per shard, if this shard
    is counted as its own (the method of D'Hondt). So the largest load is as small as it can be, and members of equal
    weight differ by one shard at most. If a member joins or leaves, no shard moves between the others. To round each
    share by itself would promise none of this.

    Args:
        count: how many shards there are.
        weights: of all members; above 0.
        held: how many shards each has now. Of two members that could get the next shard, the one that has it keeps it.
    """
    total = math.fsum(weights.values())
    # Nobody gets less than this, so that only a few shards are left to be given away one by one.
    found = {member: math.floor(count * weight / total) for member, weight in weights.items()}

    def place(member: str) -> tuple[float, bool, str]:
        part = found[member]
        return -weights[member] / (part + 1), held.get(member, 0) <= part, member

    queue = [place(member) for member in found]
    heapq.heapify(queue)
    for _ in range(count - sum(found.values())):
        member = queue[0][-1]
        found[member] += 1
        heapq.heapreplace(queue, place(member))
    return found


def next_move(owners: Sequence[str | None], weights: Mapping[str, float], me: str, chance: float) -> Move | None:
    """Return what the member `me` does next; None if it has what it is to have, or can only wait.

    Args:
        owners: of each shard; None if it is free, `NOBODY` if we leave it to others.
        weights: of all owners, and our own.
        me: who we are.
        chance: a random number, at least 0 and less than 1, so that members choose different shards.
    """
    held = Counter(owner for owner in owners if owner)
    share = shares(len(owners), weights, held)

    def one_of(wanted: Iterable[str | None]) -> int | None:
        found = [shard for shard, owner in enumerate(owners) if owner in wanted]
        return found[int(chance * len(found))] if found else None

    if held[me] > share[me] and (shard := one_of([me])) is not None:
        return HandOver(shard)
    if held[me] < share[me]:
        if (shard := one_of([None])) is not None:
            return TakeShard(shard)
        rich = [member for member in weights if held[member] > share[member]]
        if not held[me] and (shard := one_of(rich)) is not None:
            return AskFor(shard)
    return None


def spans(numbers: Iterable[int]) -> str:
    """Return numbers in their order, in short: 0-15,20."""
    runs = [[number for _, number in run] for _, run in groupby(enumerate(sorted(numbers)), lambda p: p[1] - p[0])]
    return ",".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)
