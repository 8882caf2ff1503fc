"""What the members of a group announce, and what follows from it. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

from election.errors import BadPolicy
from election.record import check_name

ANNOUNCEMENT_KIND = "peer"
"""The kind of announcement that a beacon uses for members."""
LISTEN = 1.0
"""Seconds after which a new listener has heard all members. They answer at once, whatever the heartbeat is."""
QUIET = 0.2
"""Seconds of silence after an answer, after which a listener concludes that all members have answered."""
ASKED_AGAIN = 1 / 16
"""Part of a heartbeat after which a listener asks again, since its first question may be lost."""
MAX_PEERS = 1000
"""How many peers of one group are kept. So forged ones cost bounded memory and time."""
LOOKERS = 8
"""How many standbys look at the store, on average, when a lease may be free."""
SOON = 0.005
"""The standbys of a group need no nudge if one of them looks at the lease every so many seconds."""
MAX_REPORTED = 100
"""How many peers a worker reports at most. So forged ones do not fill its log."""
MAX_URL_BYTES = 240
"""A longer store URL does not fit in one TXT string, and is not announced."""

PeerChange = Literal["joined", "left"]


@dataclass(frozen=True, slots=True)
class Peer:
    """A member of a group, as it was last heard. This is a hint: only the store says who leads.

    `id` is random for each worker. `store` is the identity of the store that has the lease, or empty while the store
    does not answer. `fence` is the fence of the worker's term, or None while it does not lead. Where no multicast
    passes, it is always None.

    `store_url` is the store's address without credentials. It is empty for peers found only through the store, for
    custom registers and for releases that do not announce it.
    """

    group: str
    id: str
    host: str
    pid: int
    store: str = ""
    fence: int | None = None
    store_url: str = ""

    @property
    def leads(self) -> bool:
        """Whether the worker says that it leads."""
        return self.fence is not None

    def properties(self) -> dict[str, str]:
        """Return the properties of the worker's announcement, which `parse` reads."""
        texts = {"group": self.group, "id": self.id, "host": self.host, "pid": str(self.pid), "store": self.store}
        texts |= {"url": self.store_url} if self.store_url else {}
        return texts | ({} if self.fence is None else {"fence": str(self.fence)})


_FORMS = {"id": r"[\w-]{1,64}", "host": r"[\w.:-]{1,64}", "pid": "[0-9]{1,10}", "fence": "([0-9]{1,19})?"}
"""Patterns of the properties, in ASCII. Beside them there are `group`, the name of a lease, and `store`, any text."""


def parse(properties: Mapping[str, str]) -> Peer | None:
    """Return the peer that these properties announce; None if no worker would announce them.

    So you can safely look up the group of a peer in a store, and show its properties to people.
    """
    parts = {key: properties.get(key, "") for key in ("group", "store", *_FORMS)}
    well_formed = all(re.fullmatch(form, parts[key], re.ASCII) for key, form in _FORMS.items())
    try:
        group = check_name(parts["group"])
    except BadPolicy:
        return None
    if not well_formed or not parts["store"].isprintable():
        return None
    fence = int(parts["fence"]) if parts["fence"] else None
    return Peer(
        group, parts["id"], parts["host"], int(parts["pid"]), parts["store"], fence, safe_url(properties.get("url", ""))
    )


def safe_url(url: str) -> str:
    """Return `url` if it is a store URL that can be announced and displayed, otherwise an empty string."""
    fits = url.isprintable() and len(url.encode()) <= MAX_URL_BYTES
    return url if fits and re.fullmatch(r"[a-z+]+://[^@]*", url) else ""


def changes(before: Sequence[Peer], after: Sequence[Peer]) -> list[tuple[PeerChange, Peer]]:
    """Return the peers that left, then the peers that joined. A change of leadership is neither."""
    old, new = {peer.id for peer in before}, {peer.id for peer in after}
    left: list[tuple[PeerChange, Peer]] = [("left", peer) for peer in before if peer.id not in new]
    return left + [("joined", peer) for peer in after if peer.id not in old]


def normalize_hostname(host: str) -> str:
    """Return the name of a host in a form that `parse` accepts."""
    return re.sub(r"[^\w.:-]", "_", host, flags=re.ASCII)[:64] or "_"


def heard_all_at(begun: float, last: float | None, heartbeat: float) -> float:
    """Return when a listener has heard all members, unless another one answers before.

    Members answer within milliseconds, and in a large group there is no pause of `QUIET` seconds between two answers.

    Args:
        begun: when it asked, in seconds.
        last: when it last heard of a member, on the same clock; None if it has heard of none.
        heartbeat: seconds between two announcements of a member.
    """
    if last is None:
        return begun + LISTEN
    return min(begun + LISTEN, max(last, begun + ASKED_AGAIN * heartbeat) + QUIET)


class DiscoveredPeers:
    """The peers that were heard, by the name of their announcement: at most `MAX_PEERS` of each group.

    One thread calls `take`. Any thread may call the other methods.
    """

    def __init__(self) -> None:
        self._peers: dict[str, Peer] = {}
        self._groups: dict[str, dict[str, Peer]] = {}

    def take(self, name: str, after: Peer | None) -> tuple[Peer | None, Peer | None]:
        """Replace the peer of an announcement; None removes it. Return the peer before, and the one that is kept."""
        before = self._peers.pop(name, None)
        if before:
            self._groups[before.group].pop(name)
            if not self._groups[before.group]:
                del self._groups[before.group]
        if after and len(self._groups.get(after.group, ())) >= MAX_PEERS:
            after = None
        if after:
            self._peers[name] = self._groups.setdefault(after.group, {})[name] = after
        return before, after

    def __len__(self) -> int:
        return len(self._peers)

    def count(self, group: str) -> int:
        """Return how many peers of a group are kept."""
        return len(self._groups.get(group, ()))

    def of(self, group: str) -> list[Peer]:
        """Return the peers of a group."""
        return list(self._groups.get(group, {}).values())

    def all(self) -> list[Peer]:
        """Return the peers of all groups, ordered by group, host and pid."""
        return sorted(self._peers.values(), key=lambda peer: (peer.group, peer.host, peer.pid))

    def clear(self) -> None:
        self._peers, self._groups = {}, {}


def union(*places: Iterable[Peer]) -> list[Peer]:
    """Return the peers of all places, ordered by group, host and pid. If one is in several places, the last counts."""
    found = {peer.id: peer for place in places for peer in place}
    return sorted(found.values(), key=lambda peer: (peer.group, peer.host, peer.pid))


def may_be_free(before: Peer | None, after: Peer | None) -> bool:
    """Return whether the change of an announcement may mean that the lease of its group is free.

    A leader that resigns announces this after the swap to `open`. But it may have announced before that it does not
    lead any more, as its term has ended. So an update that changes nothing counts as well, and so does each goodbye. If
    a peer leads now, nobody else can take the lease.
    """
    if after is None:
        return before is not None
    return not after.leads and before is not None and (before == after or before.leads)


def looks(peers: int, chance: float) -> bool:
    """Return whether a standby looks at the store when the lease may be free.

    About `LOOKERS` of all standbys do. If two hundred did, the store and the processor would be busy with all of them
    before one could take the lease. The others find it free by their polls, if by chance nobody looks (three times in
    ten thousand), or if none that looks may lead.

    Args:
        peers: how many peers of the group are heard.
        chance: a random number, at least 0 and less than 1.
    """
    return chance * peers < LOOKERS


def polls_suffice(peers: int, poll: float) -> bool:
    """Return whether so many standbys notice a free lease soon enough if each looks every `poll` seconds."""
    return poll <= SOON * peers


def distinct_stores(peers: Iterable[Peer]) -> set[str]:
    """Return the stores of these peers. If a group has more than one, it is split."""
    return {peer.store for peer in peers if peer.store}


@dataclass(slots=True)
class SplitDetector:
    """Finds the peers that use another store than ours.

    A difference must last for `confirm` seconds before it is reported. A memcached that restarts has a new identity,
    and its users do not learn it all at once. A peer that died meanwhile seems to use the old store until the beacon
    forgets it. So `confirm` must be longer than that takes.

    Both sides report a difference, since each hears the other.
    """

    confirm: float
    suspects: dict[tuple[str, str, str], float] = field(default_factory=dict)
    """Since when each peer has differed, by its id, its store and our store."""
    reported: set[str] = field(default_factory=set)
    """The ids of the peers that were reported."""

    def check(self, store: str, peers: Iterable[Peer], asked: float, now: float) -> list[Peer]:
        """Return the peers to report now. Each is returned once.

        Args:
            store: the identity of our own store; empty while it is unknown.
            peers: the other members of the group.
            asked: when our own store was last asked for its identity. A peer that differs only since then is not
                reported: our own store may have a new identity.
            now: the time, in seconds on the same clock.
        """
        differing = {(p.id, p.store, store): p for p in peers if store and p.store and p.store != store}
        self.suspects = {key: self.suspects.get(key, now) for key in differing}
        confirmed = [
            peer
            for key, peer in differing.items()
            if asked >= self.suspects[key] and now - self.suspects[key] >= self.confirm and peer.id not in self.reported
        ][: MAX_REPORTED - len(self.reported)]
        self.reported |= {peer.id for peer in confirmed}
        return confirmed


Peer.__module__ = "politics"  # the path that pickles use, which every release can import
