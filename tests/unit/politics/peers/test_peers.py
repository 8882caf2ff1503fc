"""Peer announcements, split detection and store identity checks."""

import hashlib
from dataclasses import replace
from typing import Any, cast

import pytest

from discovery.beacon import Beacon, Sighting
from election import BadPolicy, Candidate, Register, StoreUnavailable
from election.stores.memory import MemoryRegister
from politics import Peer, TokenWorker
from politics.ops.doctor.findings import Level, check_peers
from politics.peers.directory import _directories, listening
from politics.peers.listener import record
from politics.peers.membership import SPLIT_CONFIRM_HEARTBEATS, Membership
from politics.peers.peer import (
    ANNOUNCEMENT_KIND,
    MAX_PEERS,
    MAX_SPLIT_REPORTS,
    NUDGED_STANDBYS,
    DiscoveredPeers,
    SplitDetector,
    listen_deadline,
    normalize_hostname,
    parse,
    should_poll,
)
from politics.settings import heartbeat
from tests.support.fakes import World
from tests.support.waiting import DEADLINE

CONFIRMED = 16.0

ALICE = Peer("pork", "a1", "alice", 17, "memcached:1", fence=5)
BOB = Peer("pork", "b1", "bob", 18, "memcached:1")


@pytest.mark.parametrize("peer", [ALICE, BOB, Peer("schweinebraten ü", "x", "h", 1)])
def test_peer_round_trip(peer: Peer) -> None:
    assert parse(peer.properties()) == peer
    assert peer.leads == (peer is ALICE)


@pytest.mark.parametrize(
    "change",
    [
        {"group": ""}, {"id": ""}, {"host": ""}, {"pid": ""}, {"pid": "-1"}, {"pid": "٣"}, {"fence": "5.0"},
        {"host": "\x1b[2J"}, {"group": "a\nb"}, {"store": "\x07"}, {"group": " "}, {"group": "x" * 100},
        {"group": "ü" * 41}, {"host": "[/x]"}, {"host": "[link=http://x]"}, {"host": "a b"}, {"host": "h" * 65},
        {"id": "[/x]"}, {"id": "x" * 65}, {"pid": "1" * 11}, {"fence": "1" + "0" * 60}, {"fence": "-1"},
        {"fence": "nan"}, {"pid": "1\n"},
    ],
)  # fmt: skip
def test_malformed_peer_parses_to_none(change: dict[str, str]) -> None:
    assert parse(ALICE.properties() | change) is None


@pytest.mark.parametrize(
    ("host", "name"),
    [("web1.example.com", "web1.example.com"), ("[/x]", "__x_"), ("Zoë's", "Zo__s"), ("h" * 99, "h" * 64), ("", "_")],
)
def test_any_host_name_is_normalized_to_a_valid_one(host: str, name: str) -> None:
    assert normalize_hostname(host) == name
    assert parse(ALICE.properties() | {"host": name}) is not None


def test_lasting_mismatch_is_reported_once() -> None:
    splits = SplitDetector(CONFIRMED)
    assert splits.check("memcached:2", [ALICE], checked_at=0.0, now=10.0) == []
    assert splits.check("memcached:2", [ALICE], checked_at=9.0, now=10.0 + CONFIRMED) == []
    assert splits.check("memcached:2", [ALICE], checked_at=10.5, now=10.0 + CONFIRMED) == [ALICE]
    assert splits.check("memcached:2", [ALICE, BOB], checked_at=10.5, now=40.0) == []
    assert splits.check("memcached:2", [ALICE, BOB], checked_at=40.0, now=40.0 + CONFIRMED) == [BOB]


def test_agreement_resets_the_mismatch_timer() -> None:
    splits = SplitDetector(CONFIRMED)
    splits.check("memcached:2", [ALICE], checked_at=0.0, now=0.0)
    splits.check("memcached:1", [ALICE], checked_at=1.0, now=1.0)
    assert splits.check("memcached:2", [ALICE], checked_at=2.0, now=CONFIRMED) == []


def test_repeated_store_restarts_are_not_a_split() -> None:
    splits = SplitDetector(CONFIRMED)
    for number in range(10):
        moment = number * CONFIRMED / 2
        late = Peer("pork", "a1", "alice", 17, f"memcached:{number}")
        assert splits.check(f"memcached:{number + 1}", [late], checked_at=moment, now=moment) == []


def test_dead_peer_expires_before_a_split_is_reported() -> None:
    believed = 3.0 + 0.25  # heartbeats: expiry can be up to one tick late
    assert believed < SPLIT_CONFIRM_HEARTBEATS
    assert (
        membership().splits.confirm
        == SPLIT_CONFIRM_HEARTBEATS * heartbeat()
        == SPLIT_CONFIRM_HEARTBEATS * Beacon().pace
    )


@pytest.mark.parametrize(("text", "seconds"), [("", 3.0), ("0.4", 0.4), ("60", 60.0), ("1e1", 10.0)])
def test_heartbeat_is_read_from_the_environment(monkeypatch: pytest.MonkeyPatch, text: str, seconds: float) -> None:
    monkeypatch.setenv("POLITICS_HEARTBEAT", text)
    assert heartbeat() == seconds
    assert membership().splits.confirm == SPLIT_CONFIRM_HEARTBEATS * seconds


@pytest.mark.parametrize("text", ["often", "0", "-4", "0.09", "61", "nan", "inf"])
def test_invalid_heartbeat_is_rejected_at_construction(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setenv("POLITICS_HEARTBEAT", text)
    with pytest.raises(BadPolicy, match=r"\$POLITICS_HEARTBEAT must be"):
        TokenWorker(group="pork", store="memory://")


@pytest.mark.parametrize(("ours", "theirs"), [("", "memcached:1"), ("memcached:1", ""), ("", "")])
def test_unknown_identity_is_not_a_mismatch(ours: str, theirs: str) -> None:
    splits = SplitDetector(CONFIRMED)
    for moment in (0.0, SPLIT_CONFIRM_HEARTBEATS, 2 * CONFIRMED):
        assert splits.check(ours, [Peer("pork", "a1", "alice", 17, theirs)], checked_at=moment, now=moment) == []


def test_split_reports_are_bounded() -> None:
    crowd = [Peer("pork", str(number), "h", number, "other") for number in range(2 * MAX_SPLIT_REPORTS)]
    splits = SplitDetector(CONFIRMED)
    splits.check("ours", crowd, checked_at=0.0, now=0.0)
    assert len(splits.check("ours", crowd, checked_at=1.0, now=CONFIRMED)) == MAX_SPLIT_REPORTS


def test_latest_announcement_replaces_or_removes_a_peer() -> None:
    discovered = DiscoveredPeers()

    def receive(change: Any, properties: dict[str, str]) -> tuple[Peer | None, Peer | None]:
        return record(discovered, change, Sighting("peer", "peer-1", properties, ()))

    assert receive("added", BOB.properties()) == (None, BOB)
    led = BOB.properties() | {"fence": "6"}
    assert receive("changed", led) == (BOB, parse(led))
    assert receive("changed", {"group": "pork"}) == (parse(led), None)
    assert receive("removed", BOB.properties()) == (None, None)
    assert discovered.all() == discovered.of("pork") == []


def test_peers_are_bounded_per_group() -> None:
    discovered = DiscoveredPeers()
    crowd = [Peer("pork", str(number), "h", number) for number in range(MAX_PEERS + 1)]
    for peer in crowd:
        discovered.update_peer(f"peer-{peer.id}", peer)
    assert discovered.count("pork") == len(discovered.of("pork")) == MAX_PEERS
    assert discovered.update_peer("peer-0", crowd[0]) == (crowd[0], crowd[0])
    assert discovered.update_peer("other", Peer("beef", "b", "h", 1))[1] is not None
    assert discovered.update_peer("late", crowd[-1]) == (None, None)
    discovered.update_peer("peer-0", None)
    assert discovered.update_peer("late", crowd[-1]) == (None, crowd[-1])


def test_about_eight_standbys_poll_when_a_lease_is_free() -> None:
    chances = [number / 1000 for number in range(1000)]
    for peers in (1, 8):
        assert all(should_poll(peers, chance) for chance in chances)
    for peers in (10, 200, 1000):
        assert sum(should_poll(peers, chance) for chance in chances) / 1000 * peers == pytest.approx(
            NUDGED_STANDBYS, rel=0.05
        )


class FixedIdentity(MemoryRegister):
    """A store whose `identity` returns or raises a given value."""

    def __init__(self, answer: str | Exception) -> None:
        super().__init__()
        self.answer = answer

    def identity(self) -> str:
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


def membership(register: Register | None = None) -> Membership:
    """Return a membership that has not joined its group."""
    return Membership(Candidate(MemoryRegister(), "pork"), register or MemoryRegister())


def test_identity_is_empty_on_errors_and_only_unexpected_ones_are_logged(own_log: pytest.LogCaptureFixture) -> None:
    assert membership(FixedIdentity(StoreUnavailable("gone"))).fetch_identity() == ""
    assert own_log.text == ""
    assert membership(FixedIdentity(ZeroDivisionError("odd"))).fetch_identity() == ""
    assert "a split cannot be detected" in own_log.text


class Counting(MemoryRegister):
    """Counts `identity` calls, which reopen the store after `close`."""

    def __init__(self) -> None:
        super().__init__()
        self.requests, self.closed = 0, False

    def identity(self) -> str:
        self.requests, self.closed = self.requests + 1, False
        return "one"

    def close(self) -> None:
        self.closed = True


def test_identity_requests_are_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    moment, store = [100.0], Counting()
    monkeypatch.setattr("politics.peers.membership.now", lambda: moment[0])
    member, beacon = membership(store), cast(Beacon, FakeBeacon())
    crowd: list[Peer] = []
    monkeypatch.setattr(member, "mdns_peers", lambda: crowd)
    for _ in range(1000):
        member.update(beacon)
        moment[0] += 0.1
    assert store.requests == 4
    for number in range(300):
        crowd.append(Peer("pork", str(number), "h", number, f"other {number}"))
        member.update(beacon)
        moment[0] += 0.03
    assert 4 < store.requests <= 4 + 6


def test_first_announcement_has_the_identity_of_a_worker_owned_store() -> None:
    """An application-owned register might hang, so the first announcement does not wait for it."""
    for closes in (True, False):
        beacon = FakeBeacon()
        Membership(Candidate(MemoryRegister(), "pork"), Counting(), closes=closes).update(cast(Beacon, beacon))
        assert beacon.stores == ["one" if closes else ""]


def test_identity_request_after_leaving_closes_a_worker_owned_store() -> None:
    for closes in (True, False):
        store = Counting()
        member = Membership(Candidate(MemoryRegister(), "pork"), store, closes=closes)
        assert member.fetch_identity() == "one"
        assert not store.closed
        member.leave()
        store.close()
        assert member.fetch_identity() == "one"
        assert store.closed == closes


@pytest.mark.parametrize("name", ["x" * 201, "ü" * 101, "a\nb"])
def test_long_or_unprintable_identity_is_hashed(name: str) -> None:
    assert membership(FixedIdentity(name)).fetch_identity() == hashlib.sha256(name.encode()).hexdigest()
    assert membership(FixedIdentity("x" * 200)).fetch_identity() == "x" * 200


def test_nudges_are_limited_to_fifty_per_second(monkeypatch: pytest.MonkeyPatch) -> None:
    moment, nudges = [100.0], []
    monkeypatch.setattr("politics.peers.membership.now", lambda: moment[0])
    member = membership()
    monkeypatch.setattr(member.candidate, "nudge", lambda: nudges.append(moment[0]))
    for _ in range(100):
        member.nudge()
        moment[0] += 0.001
    assert len(nudges) == 5


class FakeBeacon:
    """Acts as both a beacon and its announcement, and records what is published."""

    pace = 4.0

    def __init__(self) -> None:
        self.fences: list[str | None] = []
        self.stores: list[str] = []

    def announce(self, kind: str, properties: dict[str, str], **_: Any) -> Any:
        self.stores.append(properties["store"])
        self.update(properties)
        return self

    def update(self, properties: dict[str, str]) -> None:
        self.fences.append(properties.get("fence"))


def test_expired_term_is_not_announced_as_leading() -> None:
    beacon, world = FakeBeacon(), World()
    candidate = world.candidate("pork")
    term = candidate.attempt()
    assert term is not None
    member = Membership(candidate, MemoryRegister())
    member.set_term(term)
    member.announce(beacon)  # type: ignore[arg-type]
    world.clock.advance(world.policy.ttl)
    member.announce(beacon)  # type: ignore[arg-type]
    assert beacon.fences == [str(term.fence), None]


def test_unjoined_member_has_no_peers_and_can_leave() -> None:
    before = dict(_directories)
    member = membership()
    member.set_term(None)
    member.leave()
    assert member.peers() == ()
    assert _directories == before


def test_doctor_findings_for_peers() -> None:
    apart = Peer("pork", "c1", "carol", 19, "memcached:2")

    def worst(peers: list[Peer], ours: dict[str, str], error: str = "") -> tuple[Level, str]:
        found = list(check_peers(peers, ours, error))
        return found[-1].level, found[-1].text

    assert worst([], {}) == (Level.FINE, "no workers discovered")
    assert worst([ALICE, BOB], {"pork": "memcached:1"}) == (Level.FINE, "2 discovered: pork (2)")
    assert worst([ALICE, BOB], {}) == (Level.FINE, "2 discovered: pork (2)")
    level, text = worst([ALICE, BOB], {"pork": "memcached:2"})
    assert (level, "different store" in text, "alice:17, bob:18" in text) == (Level.ADVICE, True, True)
    others = [replace(ALICE, group=f"pork {number:02}") for number in range(12)]
    (_, advice) = check_peers(others, dict.fromkeys((peer.group for peer in others), "memcached:2"))
    assert advice.subject.endswith("pork 09 and 2 more groups")  # merged into one finding
    level, text = worst([ALICE, BOB, apart], {})
    assert (level, "memcached:2 (carol:19)" in text) == (Level.DANGER, True)
    assert worst([], {}, "no network")[0] is Level.ADVICE
    many = [Peer(f"group {number:02}", "x", "h", 1) for number in range(12)]
    assert worst(many, {})[1].endswith("group 09 (1) and 2 more groups")


@pytest.mark.parametrize(
    ("last", "heartbeat", "expected", "why"),
    [
        (None, 4.0, 101.0, "no reply"),
        (100.05, 4.0, 100.45, "waits for replies to the retransmitted query"),
        (100.4, 4.0, 100.6, "recent reply"),
        (100.95, 4.0, 101.0, "capped at one second"),
        (100.05, 60.0, 101.0, "late retransmission"),
        (100.05, 0.4, 100.25, "early retransmission"),
    ],
)
def test_listening_ends_when_replies_stop(last: float | None, heartbeat: float, expected: float, why: str) -> None:
    assert listen_deadline(100.0, last, heartbeat) == pytest.approx(expected), why


@pytest.mark.multicast
def test_listening_discovers_all_members_by_the_first_call(monkeypatch: pytest.MonkeyPatch) -> None:
    class WaitsForAll(DiscoveredPeers):
        """Appears empty until all have replied, because a busy host may delay a reply beyond the quiet period."""

        def __bool__(self) -> bool:
            return len({peer.pid for peer in self.all() if peer.id.startswith("id")}) >= 20

    monkeypatch.setattr("politics.peers.listener.DiscoveredPeers", WaitsForAll)
    monkeypatch.setattr("politics.peers.peer.DISCOVERY_SECONDS", DEADLINE)
    with Beacon(["127.0.0.1"]) as beacon:
        for number in range(20):
            beacon.announce(ANNOUNCEMENT_KIND, Peer("pork", f"id{number}", "alice", number + 1).properties())
        with listening() as peers:
            assert {peer.pid for peer in peers() if peer.id.startswith("id")} == set(range(1, 21))
