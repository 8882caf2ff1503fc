"""Which member has which shard, read from the store, for the command line and the dashboard."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from election import BadPolicy
from election.errors import BadRecord
from election.record import Record, State
from politics.sharding.balance import read_owner, shard_lease_name, spans

Look = Callable[[str], Record | None]
"""A function that returns the record of a lease, as `election.look` does."""

TRIES = 3
"""From how many shards we read the number of all shards. The store may have lost the record of the first one."""


def count_shards(look: Look, group: str) -> int:
    """Return into how many shards the members of a group divide their work; 0 if they do not, as far as is known.

    Raises:
        StoreUnavailable: the store did not answer.
    """
    return next((count for shard in range(TRIES) if (count := _count(_try(look, shard_lease_name(group, shard))))), 0)


def read_shard_records(look: Look, group: str) -> list[Record | None]:
    """Return the records of all shards of a group, in their order; None where there is none that can be read.

    Raises:
        StoreUnavailable: the store did not answer.
    """
    return [_try(look, shard_lease_name(group, shard)) for shard in range(count_shards(look, group))]


def describe_ownership(records: Sequence[Record | None], now: float) -> dict[str, Any]:
    """Return how the shards are divided, as `politics status --json` prints it; `now` is the wall clock in seconds."""
    owners: dict[str, list[tuple[int, Record]]] = {}
    free = []
    for shard, record in enumerate(records):
        if record and record.state is State.HELD and now < record.at_ms / 1000 + record.ttl:
            owners.setdefault(read_owner(record).member, []).append((shard, record))
        else:
            free.append(shard)
    rows = [
        {
            "host": held[0][1].host,
            "pid": held[0][1].pid,
            "weight": read_owner(held[0][1]).weight,
            "count": len(held),
            "shards": spans(shard for shard, _ in held),
        }
        for held in owners.values()
    ]
    return {
        "count": len(records),
        "free": spans(free),
        "owners": sorted(rows, key=lambda row: (row["host"], row["pid"])),
    }


def groups_of(look: Look, names: Iterable[str]) -> set[str]:
    """Return the groups to which leases of these names belong: the leases of shards belong to one group.

    Raises:
        StoreUnavailable: the store did not answer.
    """
    known, found = dict[str, bool](), set[str]()
    for name in names:
        group, _, shard = name.rpartition("/")
        if shard.isdecimal() and group and group not in known:
            known[group] = bool(count_shards(look, group))
        found.add(group if shard.isdecimal() and known.get(group) else name)
    return found


def _try(look: Look, name: str) -> Record | None:
    try:
        return look(name)
    except (BadRecord, BadPolicy):  # the latter: a store may list what is no name of a group
        return None


def _count(record: Record | None) -> int:
    return read_owner(record).shards if record else 0
