"""Reads shard ownership from the store, for the CLI and the dashboard. Pure."""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from election.errors import BadPolicy, BadRecord
from election.record import Record, State
from politics.sharding.balance import format_ranges, read_owner, shard_lease_name

RecordReader = Callable[[str], Record | None]
"""Returns a lease's record, like `election.read_record`."""

SHARD_COUNT_PROBES = 3
"""How many records to try for the shard count, since the store may have lost the first."""


class ShardOwner(NamedTuple):
    """A process, its weight, and the shards that it owns as ranges such as `0-3, 7`."""

    host: str
    pid: int
    weight: float
    shard_count: int
    shards: str


class Ownership(NamedTuple):
    """Who owns a group's shards. `free` lists the others as ranges."""

    free: str
    owners: tuple[ShardOwner, ...]


def count_shards(read_record: RecordReader, group: str) -> int:
    """Return a group's shard count, or 0 if it is not known to be sharded.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    return next(
        (
            count
            for shard in range(SHARD_COUNT_PROBES)
            if (count := _shard_count(_read_or_none(read_record, shard_lease_name(group, shard))))
        ),
        0,
    )


def read_shard_records(read_record: RecordReader, group: str) -> list[Record | None]:
    """Return the record of each shard in order, with None for missing or unreadable ones.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    return [
        _read_or_none(read_record, shard_lease_name(group, shard)) for shard in range(count_shards(read_record, group))
    ]


def describe_ownership(records: Sequence[Record | None], now: float) -> Ownership:
    """Summarize the records of a group's shards. `now` is wall-clock time in seconds."""
    owners: dict[str, list[tuple[int, Record]]] = {}
    free = []
    for shard, record in enumerate(records):
        if record and record.state is State.HELD and now < record.at_ms / 1000 + record.ttl:
            owners.setdefault(read_owner(record).member, []).append((shard, record))
        else:
            free.append(shard)
    return Ownership(format_ranges(free), tuple(sorted(map(_describe_owner, owners.values()))))


def _describe_owner(held: list[tuple[int, Record]]) -> ShardOwner:
    _, record = held[0]
    shards = format_ranges(shard for shard, _ in held)
    return ShardOwner(record.host, record.pid, read_owner(record).weight, len(held), shards)


def groups_of(read_record: RecordReader, names: Iterable[str]) -> set[str]:
    """Return the groups that own these leases, collapsing the leases of shards into their group.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    known = dict[str, bool]()
    found = set[str]()
    for name in names:
        group, _, shard = name.rpartition("/")
        if shard.isdecimal() and group and group not in known:
            known[group] = bool(count_shards(read_record, group))
        found.add(group if shard.isdecimal() and known.get(group) else name)
    return found


def _read_or_none(read_record: RecordReader, name: str) -> Record | None:
    try:
        return read_record(name)
    except (BadRecord, BadPolicy):  # a store may also list keys that are not valid group names
        return None


def _shard_count(record: Record | None) -> int:
    return read_owner(record).shards if record else 0
