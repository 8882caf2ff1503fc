"""What every report of a split brain says: who uses which store, and the two remedies. Pure.

Nothing shows whether the members were meant to be one deployment. If one of them is staging, a shared store would let
it take production's runs, so no report gives that advice alone.
"""

from collections.abc import Mapping, Sequence

from politics.peers.peer import Peer, have_one_url

MAX_NAMED = 3
"""How many stores a report names, and how many processes for each. A health check has only one line."""
PREFIX_ADVICE = "give its store URL its own prefix=NAME instead, as in ?prefix=staging"


def describe_stores(peers: Sequence[Peer], known: Mapping[str, str] | None = None, limit: int = MAX_NAMED) -> str:
    """List each store with its users, as in `redis://db1 (web1:17, web2:18); redis://db2 (laptop:19)`.

    An announced URL has no password. If nobody announces a store's URL, it is looked up in `known`, which maps
    identities to addresses that are safe to display. The last resort is the identity itself.
    """
    urls = dict(known or {})
    urls |= {peer.store: peer.store_url for peer in peers if peer.store_url}
    users: dict[tuple[str, str], list[str]] = {}
    for peer in sorted(peers, key=lambda peer: (peer.host, peer.pid)):
        if peer.store:
            address = peer.store_url or urls.get(peer.store) or peer.store
            users.setdefault((peer.store, address), []).append(f"{peer.host}:{peer.pid}")
    stores = [f"{address} ({_abbreviate(processes, ', ', limit)})" for (_, address), processes in users.items()]
    return _abbreviate(stores, "; ", limit)


def split_remedies(peers: Sequence[Peer]) -> str:
    """Return the sentences that say how to join the members of a split group, and how to separate them."""
    if have_one_url(peers):
        join = (
            "They have the same address, but reach different stores. If they are one deployment, use one server and "
            "one schema. After a database failover, stop the old primary."
        )
    else:
        join = "Restart them with the same store URL only if they are one deployment."
    return f"{join} If one is staging or a laptop, {PREFIX_ADVICE}."


def _abbreviate(items: list[str], separator: str, limit: int) -> str:
    named = items[:limit]
    if len(items) > limit:
        named.append(f"and {len(items) - limit} more")
    return separator.join(named)
