"""Which announcements nudge a standby to poll the store, with a manual clock and no network."""

import math
from types import SimpleNamespace
from typing import Any, cast

import pytest

from discovery import Beacon
from discovery.beacon import Change, Sighting
from election import Candidate, LeasePolicy, LeaseTerm
from election.stores.memory import MemoryRegister
from politics import Peer
from politics.peers import membership
from politics.peers.directory import PeerDirectory
from politics.peers.membership import IDENTITY_RETRY_SECONDS, MIN_NUDGE_SECONDS, Membership
from politics.peers.peer import DISCOVERY_SECONDS, DiscoveredPeers

LEADER = Peer("pork", "a1", "alice", 17, "memory:1", fence=5)
STANDBY = Peer("pork", "a1", "alice", 17, "memory:1")


class Standby:
    """A membership that counts its nudges and records its announcements."""

    def __init__(self) -> None:
        self.nudges, self.announced = 0, list[dict[str, str]]()
        candidate = SimpleNamespace(name="pork", id="me", nudge=self._nudge, policy=LeasePolicy(ttl=10))
        self.membership = Membership(cast(Candidate, candidate), MemoryRegister())
        self.directory = PeerDirectory()
        self.directory.members = (self.membership,)
        self.directory._serving = True  # keeps the directory from starting a thread
        self.mdns_peers = DiscoveredPeers()
        announcement = SimpleNamespace(update=self.announced.append)
        self.beacon = cast(Beacon, SimpleNamespace(announce=lambda *_, **__: announcement, pace=4.0))

    def _nudge(self) -> None:
        self.nudges += 1

    def receive(self, change: Change, peer: Peer) -> None:
        sighting = Sighting("peer", f"peer-{peer.id}", peer.properties(), ())
        self.directory._on_sighting(self.mdns_peers, change, sighting)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The current time, as a mutable one-element list."""
    time = [1000.0]
    monkeypatch.setattr(membership, "now", lambda: time[0])
    return time


@pytest.mark.parametrize(
    ("before", "change", "after", "nudges"),
    [
        (LEADER, "changed", STANDBY, 1),
        (STANDBY, "changed", LEADER, 0),
        (LEADER, "removed", LEADER, 1),
        (STANDBY, "removed", STANDBY, 1),
        (STANDBY, "changed", STANDBY, 1),
        (STANDBY, "changed", Peer("pork", "a1", "alice", 17, "memory:2"), 0),
        (None, "added", STANDBY, 0),
        (None, "added", LEADER, 0),
        (None, "removed", STANDBY, 0),
    ],
)
def test_standby_is_nudged_when_the_lease_may_be_free(
    clock: list[float], before: Peer | None, change: Change, after: Peer, nudges: int
) -> None:
    standby = Standby()
    if before:
        standby.receive("added", before)
        clock[0] += 1
        standby.nudges = 0
    standby.receive(change, after)
    assert standby.nudges == nudges


def test_resignation_is_announced_again_after_the_store_write(clock: list[float]) -> None:
    """The directory's thread may announce between the end of the term and the write of the open record."""
    leader = Standby()
    term = SimpleNamespace(fence=5, valid=True)
    leader.membership.set_term(cast(LeaseTerm, term))
    leader.membership.announce(leader.beacon)
    term.valid = False
    leader.membership.announce(leader.beacon)
    early = len(leader.announced)
    leader.membership.announce(leader.beacon)
    assert len(leader.announced) == early == 1
    leader.membership.set_term(None)
    leader.membership.announce(leader.beacon)
    assert leader.announced[early:] == leader.announced[:early]


def test_large_group_delays_announcing_a_resignation_by_one_poll(clock: list[float]) -> None:
    leader = Standby()
    leader.membership._joined = leader.directory
    term = SimpleNamespace(fence=5, valid=True)

    def announced() -> list[str | None]:
        leader.membership.announce(leader.beacon)
        return [properties.get("fence") for properties in leader.announced]

    announced()
    for number in range(50):
        leader.directory.mdns_peers.update_peer(f"peer-{number}", Peer("pork", str(number), "h", number))
    leader.membership.set_term(cast(LeaseTerm, term))
    assert announced() == ["5"]
    leader.membership.set_term(None)
    assert announced() == ["5"]
    assert leader.membership.due == clock[0] + 0.25
    clock[0] += 0.26
    assert announced() == announced() == ["5", None]
    assert leader.membership.due > clock[0] + 0.25
    leader.directory.mdns_peers.update_peer("peer-0", None)
    leader.membership.set_term(cast(LeaseTerm, term))
    assert announced() == ["5", None, "5"]
    leader.membership.set_term(None)
    assert announced() == ["5", None, "5", None]


def test_rate_limited_nudge_is_deferred_not_dropped(clock: list[float]) -> None:
    standby = Standby()
    standby.receive("added", LEADER)
    standby.receive("changed", STANDBY)
    standby.directory.wake.clear()
    clock[0] += MIN_NUDGE_SECONDS / 2
    standby.receive("changed", STANDBY)
    assert standby.nudges == 1
    assert standby.directory.wake.is_set()
    update(standby)
    assert standby.nudges == 1
    clock[0] += MIN_NUDGE_SECONDS
    update(standby)
    update(standby)
    assert standby.nudges == 2


def test_new_member_polls_again_after_discovery(clock: list[float]) -> None:
    """A leader that resigns before it is discovered causes no nudge."""
    standby = Standby()
    update(standby)
    assert standby.nudges == 0
    clock[0] += DISCOVERY_SECONDS
    update(standby)
    update(standby)
    assert standby.nudges == 1


def test_member_wakes_up_to_recheck_its_store_once_a_peer_names_another(clock: list[float]) -> None:
    """The store may have restarted. Until the recheck, observers would take that for a split."""
    standby = Standby()
    standby.membership._joined = standby.directory
    update(standby)
    clock[0] += DISCOVERY_SECONDS
    standby.membership._update_identity()
    checked_at = clock[0]
    update(standby)
    assert standby.membership.due == math.inf

    clock[0] += IDENTITY_RETRY_SECONDS / 2
    standby.directory.mdns_peers.update_peer("peer-a1", Peer("pork", "a1", "alice", 17, "memory:restarted"))
    update(standby)
    assert standby.membership.due == checked_at + IDENTITY_RETRY_SECONDS

    clock[0] = standby.membership.due
    update(standby)
    assert (standby.membership.checked_at, standby.membership.due) == (clock[0], math.inf)


def update(standby: Standby) -> Any:
    return standby.membership.update(standby.beacon)
