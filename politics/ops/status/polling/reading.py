"""Reads the records of one group into a `Row`."""

import math
from collections.abc import Sequence
from dataclasses import replace

from election import StoreUnavailable
from election.errors import BadPolicy, BadRecord
from election.record import Record, State, is_retired
from politics.health.divided_work import RecordReader
from politics.health.status import LeaseState, LeaseStatus, read_status
from politics.ops.status.add_ons import Prefetch, is_sharded, read_items, read_shards
from politics.ops.status.polling.snapshot import PollCache
from politics.ops.status.polling.write_times import WriteTimes
from politics.ops.status.row import Row
from politics.peers.peer import Peer, distinct_stores
from politics.peers.rivals import rivals_among
from politics.worker.cron.ticks import DOUBT_MS

COORDINATOR_TIMEOUT_SECONDS = 1.0
"""How long to wait for a leader to report its bucket assignments."""
COORDINATOR_RETRY_SECONDS = 30.0
"""How long to wait before querying an unreachable coordinator again. Behind a firewall, each query times out."""


class RowReader:
    """Reads rows poll after poll. It corrects for clock skew, and backs off from leaders that do not respond.

    Args:
        where: The store's address, safe to display.
        store_options: The options that select this store in a suggested command.
        asks_leaders: Query the leaders that distribute buckets or items for their progress.
    """

    def __init__(self, where: str, store_options: str = "", *, asks_leaders: bool) -> None:
        self.where = where
        self.store_options = store_options
        self._asks_leaders = asks_leaders
        self._write_times = WriteTimes()
        self._coordinator_failed_at: dict[str, float] = {}

    def read(self, snapshot: PollCache, group: str, members: Sequence[Peer]) -> Row:
        """Return a group's row with its members. If the store is unreachable, the row says so."""
        try:
            row = replace(self._read_records(snapshot, group), store_options=self.store_options)
            row = _with_leaders_clock(row, snapshot)
            return _with_members(row, members, snapshot) if members else row
        except StoreUnavailable as exc:
            return replace(self.unreachable(group, str(exc), snapshot.now), members=tuple(members))

    def unreachable(self, group: str, error: str, now: float) -> Row:
        """Return the row of a group that could not be read."""
        return Row(LeaseStatus(group, now), now, self.where, store_error=error, store_options=self.store_options)

    def keep(self, rows: Sequence[Row]) -> None:
        """Forget the leases that are not in `rows`. Do nothing during an outage, when rows do not name their shards."""
        if not any(row.store_error for row in rows):
            self._write_times.keep({lease.name for row in rows for lease in (row.lease, *row.shards)})

    def _read_records(self, snapshot: PollCache, group: str) -> Row:
        now = snapshot.now

        def look(name: str) -> Record | None:
            record = snapshot.look(name)
            if record is None:
                return None
            return self._write_times.on_our_clock(name, record, now)

        failed_at = self._coordinator_failed_at.get(group, -math.inf)
        if not self._asks_leaders or now - failed_at < COORDINATOR_RETRY_SECONDS:
            return read_row(look, group, self.where, now, timeout=0.0, prefetch=snapshot.fetch)
        row = read_row(look, group, self.where, now, prefetch=snapshot.fetch)
        # A response includes the total, except for a feed that has not ended. That one shows items in progress.
        got_no_response = row.items and row.items.total is None and not row.items.hands
        if got_no_response:
            self._coordinator_failed_at[group] = now
        return row


def _with_leaders_clock(row: Row, snapshot: PollCache) -> Row:
    """Set `leader_reached_tick`. The row's write time is on our clock, but the stored one is on the leader's."""
    tick_ms = row.lease.future_tick_ms
    if tick_ms is None or not row.lease.leader:
        return row
    record = snapshot.look(row.group)
    assert record is not None  # the row was built from it
    return replace(row, leader_reached_tick=tick_ms <= record.at_ms + DOUBT_MS)


def _with_members(row: Row, members: Sequence[Peer], snapshot: PollCache) -> Row:
    """Add the members, and whether they all use another store."""
    our_store = snapshot.identity(members[0].group)
    row = replace(row, store_identity=our_store)
    their_stores = distinct_stores(members)
    elsewhere = bool(their_stores) and our_store not in their_stores

    has_had_leader = row.lease.state in (LeaseState.LED, LeaseState.SILENT, LeaseState.OPEN)
    if not has_had_leader:
        return replace(row, members=tuple(members), elsewhere=elsewhere)

    record = snapshot.look(row.group)
    assert record is not None  # the row was built from it
    if any(_is_holder(peer, record) for peer in members):
        elsewhere = False  # the store has restarted, and the members still announce its old identity
    if rivals_among(members):  # our record says nothing about a leader in a copy of the store
        return replace(row, members=tuple(members), elsewhere=elsewhere)
    corrected = tuple(_with_recorded_fence(peer, record, our_store) for peer in members)
    return replace(row, members=corrected, elsewhere=elsewhere)


def _is_holder(peer: Peer, record: Record) -> bool:
    return record.state is State.HELD and peer.id == record.holder


def _with_recorded_fence(peer: Peer, record: Record, our_store: str) -> Peer:
    """An announcement may be out of date, so the record decides whether a member leads."""
    if _is_holder(peer, record):
        return replace(peer, fence=record.fence)  # presence entries in the store omit this
    announces_later_term = peer.fence is not None and peer.fence > record.fence
    if peer.store != our_store or announces_later_term:
        return peer
    return replace(peer, fence=None)


def read_row(
    look: RecordReader,
    group: str,
    where: str,
    now: float,
    timeout: float = COORDINATOR_TIMEOUT_SECONDS,
    prefetch: Prefetch | None = None,
) -> Row:
    """Return the row for one group, without its processes.

    Args:
        look: Reads a lease record, like `election.look`.
        group: The group name.
        where: The store's address, safe to display.
        now: The current Unix time.
        timeout: Seconds to wait for the leader's bucket assignments; 0 skips the query.
        prefetch: Called with the names of the group's shards before `look` reads them.

    Raises:
        StoreUnavailable: The store is unreachable.
    """
    try:
        record = look(group)
    except (BadRecord, BadPolicy) as exc:  # the store may list keys that are not valid group names
        return Row(LeaseStatus(group, now), now, where, record_error=str(exc))
    if record and is_retired(record) and is_sharded(look, group):  # a `ShardWorker` has taken over the name
        record = None
    lease = _status(group, record, now)
    if record is None:
        shards = read_shards(look, group, now, prefetch)
        if shards is None:
            return Row(lease, now, where)
        leases = tuple(_status(name, each, now) for name, each in shards.records.items())
        return Row(lease, now, where, shards=leases, ownership=shards.ownership)
    if not lease.leader:
        timeout = 0.0  # there is nobody to query
    items = read_items(record, timeout)
    return Row(lease, now, where, items=items.counts, feed_error=items.feed_error, scheduler=lease.scheduler)


def _status(name: str, record: Record | None, now: float) -> LeaseStatus:
    written = record.at_ms / 1000 if record else now
    return read_status(name, record, written, now)
