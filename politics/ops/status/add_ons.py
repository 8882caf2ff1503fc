"""Recognizes an add-on's record by its mark, and only then imports that add-on's reader.

    record                  mark                 reader
    a shard                 SHARD_MARK           politics.sharding.ownership
    buckets or a feed       ITEMS_MARK           politics.sharing.status
    a feed's failed item    FAILED_ITEM_MARK     politics.sharing.feeds.failure_store

No other module behind `politics status` may import an add-on. The imports are literal, so that stored data cannot
choose what is imported, and bundlers find the readers. The marks are part of the stored formats, and never change.
"""

from collections.abc import Callable

from election.record import Record
from politics.health.divided_work import SHARD_COUNT_PROBES, ItemStatus, RecordReader, Shards, read_or_none

SHARD_MARK = "shards"
"""A key in the note of the leases `GROUP/0`, `GROUP/1` and so on."""
ITEMS_MARK = "dealer"
"""A key in the note of the group's lease."""
FAILED_ITEM_MARK = "/failed item "
"""A part of the record's name."""

Prefetch = Callable[[list[str]], None]
"""Reads leases in batches, so that a `RecordReader` then finds them in its cache."""


def first_shards(group: str, count: int = SHARD_COUNT_PROBES) -> list[str]:
    """Return the lease names of a group's first `count` shards. By default, those that `is_sharded` may read."""
    return [f"{group}/{shard}" for shard in range(count)]


def is_sharded(look: RecordReader, group: str) -> bool:
    """Return whether a group has shards.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    records = (read_or_none(look, name) for name in first_shards(group))
    if not any(record and SHARD_MARK in record.note for record in records):
        return False
    from politics.sharding import ownership

    return ownership.count_shards(look, group) > 0


def read_shards(look: RecordReader, group: str, now: float, prefetch: Prefetch | None) -> Shards | None:
    """Return a group's shards at the Unix time `now`, or None if it has none.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    if not is_sharded(look, group):
        return None
    from politics.sharding import ownership

    if prefetch:
        prefetch(first_shards(group, ownership.count_shards(look, group)))
    return ownership.read_shards(look, group, now)


def has_items(record: Record) -> bool:
    """Return whether a group divides its work into buckets or items."""
    return ITEMS_MARK in record.note


def read_items(record: Record, timeout: float) -> ItemStatus:
    """Return a group's progress. Wait up to `timeout` seconds for its leader's assignments; 0 skips that query."""
    if not has_items(record):
        return ItemStatus()
    from politics.sharing import status

    return status.read_items(record, timeout)


def is_failure_record(name: str) -> bool:
    """Return whether `name` belongs to a feed's failed item rather than a lease."""
    if FAILED_ITEM_MARK not in name:
        return False
    from politics.sharing.feeds import failure_store

    return failure_store.is_failure_record(name)
