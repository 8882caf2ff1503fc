"""Reads shard ownership from the store, for the CLI and the dashboard. Pure."""

from collections.abc import Sequence

from election.record import Record, State
from politics.health.divided_work import (
    SHARD_COUNT_PROBES,
    Ownership,
    RecordReader,
    ShardOwner,
    Shards,
    format_ranges,
    read_or_none,
)
from politics.sharding.balance import read_owner, shard_lease_name


def read_shards(read_record: RecordReader, group: str, now: float) -> Shards:
    """Return the shards of a sharded group. `now` is wall-clock time in seconds.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    records = read_shard_records(read_record, group)
    by_name = {shard_lease_name(group, shard): record for shard, record in enumerate(records)}
    return Shards(by_name, describe_ownership(records, now))


def count_shards(read_record: RecordReader, group: str) -> int:
    """Return a group's shard count, or 0 if it is not known to be sharded.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    for shard in range(SHARD_COUNT_PROBES):
        count = _shard_count(read_or_none(read_record, shard_lease_name(group, shard)))
        if count:
            return count
    return 0


def read_shard_records(read_record: RecordReader, group: str) -> list[Record | None]:
    """Return the record of each shard in order, with None for missing or unreadable ones.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    count = count_shards(read_record, group)
    return [read_or_none(read_record, shard_lease_name(group, shard)) for shard in range(count)]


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


def _shard_count(record: Record | None) -> int:
    return read_owner(record).shards if record else 0
