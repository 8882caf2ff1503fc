"""Tells a store that was just restarted or flushed from a different store. Members know the identity of neither."""

from collections.abc import Sequence
from dataclasses import replace

from election import Register, StoreUnavailable
from election.stores import is_network_store, public_url
from election.stores.prefix import adapter_of
from politics.ops.overview.snapshot import PollCache
from politics.peers.directory import is_shared
from politics.peers.membership import IDENTITY_RECHECK_SECONDS
from politics.peers.peer import Peer
from politics.peers.roster import RosterReader

STALE_IDENTITY_SECONDS = 1.5 * IDENTITY_RECHECK_SECONDS
"""For this long after a restart, members may still announce the store's previous identity."""
RECENT_RESTART_MINUTES = 10


def started_within(register: Register, seconds: float) -> bool:
    """Return whether the store is a server that was started or flushed in the last `seconds`, if that is known."""
    if not is_network_store(register):
        return False
    seconds_since_emptied = getattr(adapter_of(register), "seconds_since_emptied", None)
    try:
        if seconds_since_emptied:  # memcached, which `remembers` nothing in its first seconds or after any flush
            return bool(seconds_since_emptied() < seconds)
        # A store that evicts, or is behind a proxy, vouches for no period at all.
        return not register.remembers(seconds) and register.remembers(0.0)
    except StoreUnavailable:
        return False


def restart_note(register: Register) -> str:
    """Return a note that explains missing runs and leaders after a restart; empty if there was none."""
    if started_within(register, 60.0 * RECENT_RESTART_MINUTES):
        return f"The store was started, flushed or restarted in the last {RECENT_RESTART_MINUTES} minutes."
    return ""


def with_current_identity(peers: Sequence[Peer], register: Register, snapshot: PollCache) -> list[Peer]:
    """Correct the identity that our store's users announce, if the store has just got a new one."""
    try:
        outdated = _users_of(register, _unaware_of_restart(peers, register, snapshot))
    except StoreUnavailable:  # the rows report it
        return list(peers)
    corrected = {peer: replace(peer, store=snapshot.identity(peer.group)) for peer in outdated}
    return [corrected.get(peer, peer) for peer in peers]


def _unaware_of_restart(peers: Sequence[Peer], register: Register, snapshot: PollCache) -> list[Peer]:
    """Return the peers whose group is on a server that has just restarted, and that announce another identity."""
    has_restarted: dict[str, bool] = {}  # by identity, so that each server is asked once
    unaware = []
    for peer in peers:
        if not peer.store:
            continue
        identity = snapshot.identity(peer.group)
        if peer.store == identity:
            continue
        if identity not in has_restarted:
            has_restarted[identity] = started_within(register.shard(peer.group), STALE_IDENTITY_SECONDS)
        if has_restarted[identity]:
            unaware.append(peer)
    return unaware


def _users_of(register: Register, peers: Sequence[Peer]) -> set[Peer]:
    """Return the peers that announce this store's address, or are listed in it and have another name for it."""
    addresses = ("", public_url(register))  # a peer that was found in the store announces no address
    listed = set[str]()
    if is_shared(register) and any(peer.store_url not in addresses for peer in peers):
        listed = {peer.id for peer in RosterReader(register).read()}
    return {peer for peer in peers if peer.store_url in addresses or peer.id in listed}
