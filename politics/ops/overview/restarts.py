"""Tells a store that has just been restarted from a different store. Both have an identity that members do not know."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace

from election import Register, StoreUnavailable
from election.stores import is_network_store, public_url
from politics.ops.overview.snapshot import PollCache
from politics.peers.membership import IDENTITY_RECHECK_SECONDS
from politics.peers.peer import Peer

STALE_IDENTITY_SECONDS = 1.5 * IDENTITY_RECHECK_SECONDS
"""For this long after a restart, members may still announce the store's previous identity."""
RECENT_RESTART_MINUTES = 10


def started_within(register: Register, seconds: float) -> bool:
    """Return whether the store is a server that has started in the last `seconds`; False if that is unknown."""
    if not is_network_store(register):
        return False
    try:
        # A store that evicts, or is behind a proxy, vouches for no period at all.
        return not register.remembers(seconds) and register.remembers(0.0)
    except StoreUnavailable:
        return False


def restart_note(register: Register) -> str:
    """Return a note that explains missing runs and leaders after a restart; empty if there was none."""
    if started_within(register, 60.0 * RECENT_RESTART_MINUTES):
        return f"The store was started or restarted in the last {RECENT_RESTART_MINUTES} minutes."
    return ""


def with_current_identity(peers: Sequence[Peer], register: Register, snapshot: PollCache) -> list[Peer]:
    """Correct the identity that peers announce for our store's address, if the store has just been restarted."""
    addresses = ("", public_url(register))  # a peer that was found in the store announces no address
    with contextlib.suppress(StoreUnavailable):  # the rows report it
        outdated = {
            peer
            for peer in peers
            if peer.store and peer.store_url in addresses and peer.store != snapshot.identity(peer.group)
        }
        if outdated and started_within(register, STALE_IDENTITY_SECONDS):
            return [replace(peer, store=snapshot.identity(peer.group)) if peer in outdated else peer for peer in peers]
    return list(peers)
