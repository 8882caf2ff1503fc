"""Rows for groups that are known only from their mDNS announcements. Pure."""

from collections.abc import Sequence
from dataclasses import replace

from election.record import MAX_NAME_BYTES
from politics.health.status import LeaseState, LeaseStatus, Process
from politics.ops.status.row import Row
from politics.peers.peer import Peer, distinct_stores
from politics.peers.rivals import rivals_among


def with_prefix_in_group(peer: Peer) -> Peer:
    """Rename a prefixed peer's group to `PREFIX/GROUP`, so that it gets a row apart from other environments."""
    if not peer.prefix:
        return peer
    truncated = peer.scope.encode()[:MAX_NAME_BYTES].decode(errors="ignore")
    return replace(peer, group=truncated)


def from_announcements(row: Row) -> Row:
    """Rebuild a row from its members' announcements if the local store knows nothing current about the group.

    It is normal that no member announces a lease, for shards and during a handover.
    """
    local_store_knows_group = not (row.elsewhere or row.is_unknown or row.store_error)
    if not row.members or row.lease.leader or local_store_knows_group:
        return row
    members = row.members
    if not rivals_among(members):  # rivals do lead at the same time, so the lower token is not a stale claim
        members = tuple(_without_stale_claim(member, row.members) for member in row.members)
    leaders = sorted((member for member in members if member.leads), key=lambda member: -(member.fence or 0))
    lease = LeaseStatus(row.group, row.now, LeaseState.OPEN)
    if leaders:
        leader = leaders[0]
        lease = replace(lease, state=LeaseState.LED, holder=Process(leader.host, leader.pid), fence=leader.fence or 0)
    url = next((member.store_url for member in (*leaders, *members) if member.store_url), "")
    store_error = "" if leaders or distinct_stores(members) else "no member can reach its store"
    return Row(lease, row.now, url, members=members, announced=True, store_error=store_error)


def _without_stale_claim(member: Peer, members: Sequence[Peer]) -> Peer:
    """A killed leader's announcement can outlive its lease, so the highest fencing token in each store wins."""
    newest = max(other.fence or 0 for other in members if other.store == member.store)
    return member if (member.fence or 0) == newest else replace(member, fence=None)
