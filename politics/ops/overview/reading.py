"""Reads the records of one group into a `Row`."""

from election.errors import BadPolicy, BadRecord
from election.record import Record
from politics.health.status import LeaseStatus, read_status
from politics.ops.overview.row import ItemCounts, Row
from politics.sharding import ownership
from politics.sharding.balance import shard_lease_name
from politics.sharing.connections import query_coordinator
from politics.sharing.feeds.position import POSITION_KEY
from politics.sharing.feeds.state import FeedState

COORDINATOR_TIMEOUT_SECONDS = 1.0
"""How long to wait for a leader to report its bucket assignments."""


def read_row(
    look: ownership.RecordReader, group: str, where: str, now: float, timeout: float = COORDINATOR_TIMEOUT_SECONDS
) -> Row:
    """Return the row for one group, without its processes.

    Args:
        look: Reads a lease record, like `election.look`.
        group: The group name.
        where: The store's address, safe to display.
        now: The current Unix time.
        timeout: Seconds to wait for the leader's bucket assignments; 0 skips the query.

    Raises:
        StoreUnavailable: The store is unreachable.
    """
    try:
        record = look(group)
    except (BadRecord, BadPolicy) as exc:  # the store may list keys that are not valid group names
        return Row(LeaseStatus(group, now), now, where, record_error=str(exc))
    lease = _status(group, record, now)
    if record is None:
        records = ownership.read_shard_records(look, group)
        shards = tuple(_status(shard_lease_name(group, number), each, now) for number, each in enumerate(records))
        owners = ownership.describe_ownership(records, now) if records else None
        return Row(lease, now, where, shards=shards, ownership=owners)
    feed = FeedState.of(record)
    items = _read_items(record, feed, timeout if lease.leader else 0.0)
    feed_error = feed.complete if isinstance(feed.complete, str) else ""
    return Row(lease, now, where, items=items, feed_error=feed_error, scheduler=lease.scheduler)


def _status(name: str, record: Record | None, now: float) -> LeaseStatus:
    return read_status(name, record, record.at_ms / 1000 if record else now, now)


def _read_items(record: Record, feed: FeedState, timeout: float) -> ItemCounts | None:
    is_feed = POSITION_KEY in record.note
    if feed.complete is True:
        return ItemCounts(feed.progress.mark, feed.progress.mark, {}, is_feed, feed.dead_letters)
    found = query_coordinator(record.note, timeout)
    if found is None:
        return None
    return ItemCounts(found["items"], found["done"], found["hands"], is_feed, feed.dead_letters)
