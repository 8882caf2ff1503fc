"""Reads the records of one group into a `Row`."""

import math
from collections.abc import Sequence
from dataclasses import replace

from election import StoreUnavailable
from election.errors import BadPolicy, BadRecord
from election.record import Record
from politics.health.status import LeaseState, LeaseStatus, read_status
from politics.ops.overview.row import ItemCounts, Row
from politics.ops.overview.snapshot import PollCache
from politics.ops.overview.write_times import WriteTimes
from politics.peers.peer import Peer, distinct_stores
from politics.sharding import ownership
from politics.sharding.balance import shard_lease_name
from politics.sharing.connections import query_coordinator
from politics.sharing.feeds.position import POSITION_KEY
from politics.sharing.feeds.state import FeedState

COORDINATOR_TIMEOUT_SECONDS = 1.0
"""How long to wait for a leader to report its bucket assignments."""
COORDINATOR_RETRY_SECONDS = 30.0
"""How long to wait before querying an unreachable coordinator again. Behind a firewall, each query times out."""


class RowReader:
    """Reads rows poll after poll. It corrects for clock skew, and backs off from leaders that do not respond.

    Args:
        where: The store's address, safe to display.
        asks_leaders: Query the leaders that distribute buckets or items for their progress.
    """

    def __init__(self, where: str, *, asks_leaders: bool) -> None:
        self.where = where
        self._asks_leaders = asks_leaders
        self._write_times = WriteTimes()
        self._coordinator_failed_at: dict[str, float] = {}

    def read(self, snapshot: PollCache, group: str, members: Sequence[Peer]) -> Row:
        """Return a group's row with its members. If the store is unreachable, the row says so."""
        try:
            row = self._read_records(snapshot, group)
            return _with_members(row, members, snapshot) if members else row
        except StoreUnavailable as exc:
            return replace(self.unreachable(group, str(exc), snapshot.now), members=tuple(members))

    def unreachable(self, group: str, error: str, now: float) -> Row:
        """Return the row of a group that could not be read."""
        return Row(LeaseStatus(group, now), now, self.where, store_error=error)

    def keep(self, rows: Sequence[Row]) -> None:
        """Forget all other leases, except during an outage, when the rows do not name their shards."""
        if not any(row.store_error for row in rows):
            self._write_times.keep({lease.name for row in rows for lease in (row.lease, *row.shards)})

    def _read_records(self, snapshot: PollCache, group: str) -> Row:
        now = snapshot.now

        def look(name: str) -> Record | None:
            record = snapshot.look(name)
            return record and self._write_times.on_our_clock(name, record, now)

        failed_at = self._coordinator_failed_at.get(group, -math.inf)
        if not self._asks_leaders or now - failed_at < COORDINATOR_RETRY_SECONDS:
            return read_row(look, group, self.where, now, timeout=0.0)
        row = read_row(look, group, self.where, now)
        if row.items and row.items.total is None and not row.items.hands:
            self._coordinator_failed_at[group] = now
        return row


def _with_members(row: Row, members: Sequence[Peer], snapshot: PollCache) -> Row:
    """Add the members. Their announcements may be out of date, so the record decides which of them leads."""
    identity = snapshot.identity(members[0].group)
    has_had_leader = row.lease.state in (LeaseState.LED, LeaseState.SILENT, LeaseState.OPEN)
    record = snapshot.look(row.group) if has_had_leader else None
    holder = record.holder if record and row.lease.holder else None

    def corrected(peer: Peer) -> Peer:
        if peer.id == holder:
            return replace(peer, fence=row.lease.fence)  # presence entries in the store omit this
        has_handed_over = record and peer.store == identity and (peer.fence or 0) <= record.fence
        return replace(peer, fence=None) if has_handed_over else peer

    stores = distinct_stores(members)
    leader_is_here = any(peer.id == holder for peer in members)  # a restarted store has a new identity
    elsewhere = bool(stores) and identity not in stores and not leader_is_here
    return replace(row, members=tuple(map(corrected, members)), elsewhere=elsewhere)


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
