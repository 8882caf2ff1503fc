"""Rows for groups that are known only from their mDNS announcements. Pure."""

from dataclasses import replace
from typing import Any

from election.record import MAX_NAME_BYTES
from politics.peers.peer import Peer

MDNS, STORE = "mdns", "store"
"""The values of a row's `source`."""

Row = dict[str, Any]


def is_announced(row: Row) -> bool:
    """Return whether a row was built from announcements alone."""
    return row.get("source") == MDNS


def with_prefix_in_group(peer: Peer) -> Peer:
    """Rename a prefixed peer's group to `PREFIX/GROUP`, so that it gets a row apart from other environments."""
    return replace(peer, group=peer.scope.encode()[:MAX_NAME_BYTES].decode(errors="ignore")) if peer.prefix else peer


def from_announcements(row: Row) -> Row:
    """Rebuild a row from its members' announcements if the local store knows nothing current about the group.

    The state is `led`, `split` (members use different stores), `no store` (no member can reach its store), or `running`
    (no member announces a lease, which is normal for shards and during a handover).
    """
    uses_local_store = not row["elsewhere"] and row["state"] not in ("unknown", "unreachable")
    if not row["members"] or row["state"] == "led" or uses_local_store:
        return row
    members = [_without_stale_claim(member, row["members"]) for member in row["members"]]
    leader = max((member for member in members if member["leads"]), key=lambda member: member["fence"], default=None)
    reachable = any(member["store"] for member in members)
    urls = [member["store_url"] for member in (*filter(None, [leader]), *members) if member["store_url"]]
    return {
        "group": row["group"],
        "state": "split" if row["split"] else "led" if leader else "running" if reachable else "no store",
        "leader": leader and {"host": leader["host"], "pid": leader["pid"]},
        "fence": leader and leader["fence"],
        "store": urls[0] if urls else "",
        "split": row["split"],
        "members": members,
        "elsewhere": False,
        "source": MDNS,
    }


def _without_stale_claim(member: Row, members: list[Row]) -> Row:
    """A killed leader's announcement can outlive its lease, so the highest fencing token in each store wins."""
    newest = max(other["fence"] or 0 for other in members if other["store"] == member["store"])
    return member if (member["fence"] or 0) == newest else {**member, "leads": False, "fence": None}
