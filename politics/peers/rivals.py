"""Detects two leaders whose stores share an identity, as copies of one disk image do. Pure.

A store grants terms one after another, with increasing fencing tokens. So if a leader's term is still valid after a
peer has announced a token that is at least as high, another store has elected that peer, its *rival*. The announcement
of an earlier leader, whether it has handed over, died or frozen, has a lower token and proves nothing.

Only the leader with the lower token can tell, so it announces its rival for everyone else.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from politics.peers.peer import Peer


def find_rival(fence: int, peers: Iterable[Peer]) -> Peer | None:
    """Return a peer that another store has elected, given the token of a term that was valid after we read `peers`."""
    return next((peer for peer in peers if peer.fence is not None and peer.fence >= fence), None)


def rivals_among(members: Sequence[Peer]) -> list[Peer]:
    """Return the members that have led at the same time as another. It no longer matters once either has gone."""
    present = {peer.id for peer in members}
    involved = set[str]()
    for peer in members:
        if peer._rival in present:
            involved |= {peer.id, peer._rival}
    return [peer for peer in members if peer.id in involved]


@dataclass(slots=True)
class RivalMemory:
    """Remembers a worker's last rival for a while, because with each election the other leader may get the lower token.

    Attributes:
        rival: the rival's ID, or empty.
        until: when to forget it, in seconds.
    """

    rival: str = ""
    until: float = 0.0

    def current(self, now: float) -> str:
        """Return the ID of the rival to announce, or an empty string."""
        return self.rival if now < self.until else ""
