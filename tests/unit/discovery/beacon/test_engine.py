"""The beacon's send schedule and cache expiry, on a fake loop and a fake network."""

import asyncio
import os
from collections.abc import Callable
from typing import Any, cast
from unittest.mock import patch

import pytest

from discovery.beacon import EXPIRY_HEARTBEATS, HEARTBEAT_SECONDS, Change, Sighting
from discovery.beacon.cache import TICKS_PER_PERIOD
from discovery.beacon.engine import Engine, LocalAnnouncement
from discovery.beacon.format import goodbye, instance, pack, parse, peek_name, txt_header, with_period
from discovery.beacon.timing import LARGE_NETWORK_ANNOUNCEMENTS, MAX_REPLY_DELAY_SECONDS, next_heartbeat_seconds
from election.runtime.randomness import own_random

NAME = "ring-0123456789abcdef"
GOODBYE = goodbye(NAME)
NEIGHBOUR = "192.0.2.9"


class Loop:
    """An event loop with a manual clock."""

    def __init__(self) -> None:
        self.time, self.due = 0.0, list[tuple[float, Callable[..., Any], tuple[Any, ...]]]()

    def call_later(self, delay: float, callback: Callable[..., Any], *args: Any) -> asyncio.TimerHandle:
        self.due.append((self.time + delay, callback, args))
        return cast(asyncio.TimerHandle, object())

    def run(self, until: float) -> None:
        """Advance the clock, running the callbacks that become due."""
        while ready := sorted((entry for entry in self.due if entry[0] <= until), key=lambda entry: entry[0]):
            self.due.remove(ready[0])
            self.time, callback, args = ready[0]
            callback(*args)
        self.time = until


class Network:
    """An engine on a fake network, which records sent (time, name, text) tuples, services and browse events."""

    def __init__(self, period: float = 4.0) -> None:
        self.loop = Loop()
        self.sent: list[tuple[float, str, bytes]] = []
        self.services = {}
        self.addresses = ["192.0.2.1"]
        self.new = False
        self.engine = Engine(cast(asyncio.AbstractEventLoop, self.loop), period)
        self.engine.network = self
        self.events: list[tuple[Change, Sighting]] = []
        self.engine.cache.watchers[self] = "ring", lambda change, sighting: self.events.append((change, sighting))

    def is_stale(self):
        return False

    async def refresh(self):
        return self.new

    def announce(self, services):
        self.services |= {service.key: service for service in services}
        self.sent += [(self.loop.time, peek_name(service.text), service.text) for service in services]

    def withdraw(self, key, goodbye=True):
        self.services.pop(key, None)

    def signal(self, txt_records, ttl):
        self.sent += [(self.loop.time, name, text) for name, text in txt_records]

    def receive(self, text: bytes, ttl: int = 12, source: str = NEIGHBOUR) -> None:
        """Deliver a TXT record to the engine."""
        self.engine.cache.receive(text, source, ended=ttl == 0)

    def changes(self) -> list[Change]:
        return [change for change, _ in self.events]

    def advance(self, ticks: int) -> None:
        for _ in range(ticks):
            self.engine.cache.advance()

    def add(self, name: str = NAME, **properties: str) -> None:
        self.engine.add(LocalAnnouncement(name, "Stock", 7647, pack(properties)))

    def add_many(self, count: int) -> None:
        for number in range(count):
            self.add(f"ring-{number:016x}")


def text(revision: int, period: float = 4.0, name: str = NAME, **properties: str) -> bytes:
    return txt_header(name, ["192.0.2.1"], period, revision) + pack(properties)


def test_retransmission_never_reverts_an_update() -> None:
    network = Network()
    network.add()
    network.loop.run(until=0.1)
    network.engine.update(NAME, b"")
    network.loop.run(until=0.2)
    network.engine.withdraw(NAME)
    network.engine.update(NAME, b"")
    network.loop.run(until=2.0)
    txt_records = [sent for _, _, sent in network.sent]
    assert txt_records == [text(1), text(2), *[GOODBYE] * (len(txt_records) - 2)]
    assert len(txt_records) >= 5


def test_changes_overtake_queued_heartbeats() -> None:
    network = Network()
    network.add_many(100)
    network.loop.run(until=4.0)
    network.sent.clear()
    network.engine.repeat()
    network.add()
    network.loop.run(until=4.0)
    assert (4.0, NAME, text(101)) in network.sent
    assert len(network.sent) <= 10


@pytest.mark.parametrize("period", [0.1, 0.4, 60.0])
def test_heartbeats_fit_into_half_a_period(period: float) -> None:
    network = Network(period)
    network.add_many(200)
    network.loop.run(until=10 * period)
    network.sent.clear()
    network.engine.repeat()
    network.loop.run(until=10.6 * period)
    assert len({name for _, name, _ in network.sent}) == len(network.sent) == 200


def test_goodbye_removes_an_announcement_once() -> None:
    network = Network()
    network.receive(text(1))
    network.receive(GOODBYE, ttl=1)
    network.receive(GOODBYE, ttl=1)
    assert network.changes() == ["added", "removed"]


def test_zero_ttl_removes_an_announcement() -> None:
    network = Network()
    network.receive(text(1))
    network.receive(text(1), ttl=0)
    assert network.changes() == ["added", "removed"]


def test_each_revision_is_one_change_and_repeats_are_none() -> None:
    network = Network()
    for sent in (text(1, a="1"), text(1, a="1"), text(2, a="1"), text(3, a="2"), text(4, a="1"), text(4, a="1")):
        network.receive(sent)
    assert [(change, sighting.properties["a"]) for change, sighting in network.events] == [
        ("added", "1"), ("changed", "1"), ("changed", "2"), ("changed", "1"),
    ]  # fmt: skip


@pytest.mark.parametrize(("own", "theirs"), [(4.0, 4.0), (4.0, 0.4), (0.4, 4.0), (0.4, 0.4), (60.0, 0.1)])
def test_announcement_expires_after_three_of_the_senders_periods(own: float, theirs: float) -> None:
    network = Network(own)
    network.receive(text(1, period=theirs))
    ticks = 0
    while network.changes() == ["added"]:
        network.engine.cache.advance()
        ticks += 1
    tick = own / TICKS_PER_PERIOD
    assert EXPIRY_HEARTBEATS * theirs <= (ticks - 1) * tick + 1e-9 <= EXPIRY_HEARTBEATS * theirs + tick
    assert network.changes() == ["added", "removed"]


def test_crash_is_detected_within_ten_seconds_by_default() -> None:
    network, tick = Network(HEARTBEAT_SECONDS), HEARTBEAT_SECONDS / TICKS_PER_PERIOD
    network.receive(text(1, period=HEARTBEAT_SECONDS))
    passed = 0.0
    while network.changes() == ["added"]:
        network.engine.cache.advance()
        passed += tick
    assert 3 * HEARTBEAT_SECONDS <= passed <= 10.0


def test_heartbeat_extends_the_expiry() -> None:
    network = Network()
    for _ in range(5):
        network.receive(text(1))
        network.advance(EXPIRY_HEARTBEATS * TICKS_PER_PERIOD)
    assert network.changes() == ["added"]


def test_query_is_answered_with_all_announcements() -> None:
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    network.sent.clear()
    network.receive(text(1, name="-0123456789abcdef"))
    network.loop.run(until=2.1)
    assert [(name, sent) for _, name, sent in network.sent] == [(NAME, text(1))]


def test_replies_are_rate_limited_but_never_dropped() -> None:
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    network.sent.clear()
    for number in range(1000):
        network.receive(text(1, name=f"-{number:016x}"))
        network.loop.run(until=2.0 + number / 1000)
    assert 8 <= len(network.sent) <= 11
    last = network.loop.time
    network.loop.run(until=last + 1)
    assert network.sent[-1][0] >= last


def test_changes_do_not_wait_for_a_delayed_reply() -> None:
    network = Network()
    for number in range(1000):
        network.receive(text(1, name=f"ring-{number:016x}"))
    network.add()
    network.loop.run(until=2.0)
    network.receive(text(1, name="-0123456789abcdef"))
    network.sent.clear()
    network.engine.update(NAME, b"")
    network.loop.run(until=2.0)
    assert network.sent == [(2.0, NAME, text(2))]


def test_slower_pace_is_announced_and_is_not_a_change() -> None:
    network = Network()
    network.add(a="1")
    network.loop.run(until=2.0)
    for number in range(5000):
        network.receive(text(1, name=f"ring-{number:016x}"))
    network.engine.pace = next_heartbeat_seconds(4.0, 4.0, len(network.engine.cache.known))
    network.sent.clear()
    network.engine.repeat()
    network.loop.run(until=3.0)
    assert network.sent == [(2.0, NAME, text(1, period=6.0, a="1"))]
    listener = Network()
    for period in (4.0, 6.0, 9.0):
        listener.receive(text(1, period, a="1"))
    listener.receive(text(2, 9.0, a="1"))
    assert listener.changes() == ["added", "changed"]
    listener.advance(round(EXPIRY_HEARTBEATS * 9.0 / 4.0 * TICKS_PER_PERIOD))
    assert listener.changes() == ["added", "changed"]
    listener.engine.cache.advance()
    assert listener.changes() == ["added", "changed", "removed"]


def test_with_period_changes_only_the_header() -> None:
    assert with_period(text(7, 4.0, every="_every=4"), 13.5) == text(7, 13.5, every="_every=4")
    assert with_period(pack({"a": "b"}), 13.5) == pack({"a": "b"})
    assert with_period(b"", 1.0) == b""


def test_full_cache_is_logged_once_each_time_it_fills(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("discovery.beacon.cache.MAX_CACHED_ANNOUNCEMENTS", 2)
    network = Network()
    for number in (1, 2, 3, 4):
        network.receive(text(1, name=f"ring-{number:016x}"))
    assert caplog.text.count("more are ignored") == 1
    network.receive(goodbye(f"ring-{1:016x}"))
    for number in (5, 6):
        network.receive(text(1, name=f"ring-{number:016x}"))
    assert caplog.text.count("more are ignored") == 2
    assert network.changes().count("added") == 3


def test_query_is_sent_twice() -> None:
    network = Network()
    network.engine.watch(object(), "ring", print)
    network.loop.run(until=3.0)
    (first, *queries), (second, *again) = network.sent
    assert queries == again
    assert (first, second) == (0.0, 0.125)


@pytest.mark.parametrize(("others", "queries"), [(0, 2), (LARGE_NETWORK_ANNOUNCEMENTS, 0)])
def test_two_missed_heartbeats_trigger_a_query_on_small_networks(others: int, queries: int) -> None:
    network = Network()
    for number in range(1 + others):
        network.receive(text(1, name=f"ring-{number:016x}"))
    network.engine.tick()
    network.loop.run(until=7.9)
    assert not network.sent
    network.loop.run(until=11.9)
    assert len({name for _, name, _ in network.sent}) == queries
    assert "removed" not in network.changes()


@pytest.mark.parametrize(
    ("others", "kind", "queries"),
    [(0, "ring", 5), (1, "ring", 5), (LARGE_NETWORK_ANNOUNCEMENTS, "ring", 0), (1, "", 0)],
)
def test_unhurried_browser_queries_only_small_unqueried_networks(others: int, kind: str, queries: int) -> None:
    network = Network()
    network.engine.watch(object(), "ring", print, hurry=False)
    for number in range(others):
        network.receive(text(1, name=f"{kind}-{number:016x}"))
    assert not network.sent
    network.loop.run(until=60.0)
    assert len(query_times(network)) == queries


def query_times(network: Network) -> list[float]:
    """Return when each distinct query was first sent."""
    first_sent: dict[str, float] = {}
    for sent_at, name, _ in network.sent:
        first_sent.setdefault(name, sent_at)
    return list(first_sent.values())


@pytest.mark.parametrize(
    ("waits_from", "waits_until", "expected"),
    [
        (0.0, 60.0, [0.25, 0.5, 0.75, 1.0]),
        (0.0, 0.1, []),
        (0.0, 0.6, [0.25, 0.5]),
        (1.6, 60.0, [1.75, 2.0, 2.25, 2.5]),
        (2.9, 60.0, [3.0]),
        (3.1, 60.0, []),
    ],
)
def test_new_browser_queries_again_while_it_waits(waits_from: float, waits_until: float, expected: list[float]) -> None:
    network = Network()
    network.engine.requery_while(lambda: waits_from <= network.loop.time < waits_until)
    network.loop.run(until=60.0)
    assert query_times(network) == expected
    assert not network.loop.due


def test_new_browser_stops_querying_once_the_network_proves_large() -> None:
    network = Network()
    network.engine.requery_while(lambda: True)
    network.loop.run(until=0.3)
    for number in range(LARGE_NETWORK_ANNOUNCEMENTS):
        network.receive(text(1, name=f"ring-{number:016x}"))
    network.loop.run(until=60.0)
    assert query_times(network) == [0.25]


def test_announcement_is_registered_with_a_name_a_host_and_a_port() -> None:
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    (service,) = network.services.values()
    assert service.instance == f"Stock on {network.engine.host[0]} ({os.getpid()})"
    assert (service.port, service.ttl, service.text) == (7647, 12, text(1))
    assert service.host.endswith(".local.")
    assert service.host != Network().engine.host[1]
    network.engine.withdraw(NAME)
    network.loop.run(until=4.0)
    assert not network.services


def test_unsent_announcement_needs_no_goodbye() -> None:
    network = Network()
    for _ in range(100):
        network.add()
        network.engine.withdraw(NAME)
    assert len(network.engine.changes) == 1
    network.loop.run(until=4.0)
    assert not network.sent


def test_goodbye_does_not_wait_for_later_changes() -> None:
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    network.engine.withdraw(NAME)
    network.add_many(100)
    network.loop.run(until=2.0)
    assert (2.0, NAME, GOODBYE) in network.sent


def test_heartbeats_do_not_wait_for_changes() -> None:
    network = Network()
    network.add()
    network.loop.run(until=4.0)
    network.sent.clear()
    network.add_many(100)
    network.engine.repeat()
    network.loop.run(until=4.0)
    assert (4.0, NAME, text(1)) in network.sent


@pytest.mark.parametrize("new", [True, False])
def test_new_interface_triggers_announcements_and_a_query(new: bool) -> None:
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    network.sent.clear()
    network.new, network.addresses = new, ["192.0.2.2", "2001:db8::2"]
    asyncio.run(network.engine.follow_network())
    network.loop.run(until=2.0)
    assert {name.partition("-")[0] for _, name, _ in network.sent} == ({"", "ring"} if new else set())
    events = [parse(sent) for _, name, sent in network.sent if name == NAME]
    assert [entry.addresses for entry in events if entry] == ([("192.0.2.2", "2001:db8::2")] if new else [])


def test_goodbye_does_not_remove_the_next_user_of_an_instance_name() -> None:
    network = Network()
    other, third = "ring-1123456789abcdef", "ring-2123456789abcdef"
    network.add()
    network.add(other)
    network.loop.run(until=2.0)
    keys = set(network.services)
    assert {service.instance[-3:] for service in network.services.values()} == {f"{os.getpid()})"[-3:], ") 2"}
    network.engine.withdraw(NAME)
    network.add(third)
    network.loop.run(until=4.0)
    assert set(network.services) == keys
    assert {peek_name(service.text) for service in network.services.values()} == {other, third}
    assert [name for _, name, sent in network.sent if sent == GOODBYE] == [NAME] * 3


def instance_numbers(network: Network) -> dict[str, int]:
    """Return the number at the end of each announcement's instance name. The first has none, and counts as 1."""
    suffixes = {name: local.instance_name.rpartition(")")[2] for name, local in network.engine.local.items()}
    return {name: int(suffix or 1) for name, suffix in suffixes.items()}


def test_each_device_of_a_service_tries_one_instance_name() -> None:
    network = Network()
    with patch("discovery.beacon.engine.instance", wraps=instance) as tried:
        for number in range(100):
            network.add(f"ring-{number}")
            network.engine.add(LocalAnnouncement(f"camera-{number}", "Camera", 7647, b""))
    assert tried.call_count == 200
    assert sorted(instance_numbers(network).values()) == sorted(2 * [*range(1, 101)])


def test_new_devices_take_the_instance_numbers_of_withdrawn_ones_first() -> None:
    network = Network()
    for name in "abcd":
        network.add(name)
    for name in "ac":
        network.engine.withdraw(name)
    for name in "efg":
        network.add(name)
    assert instance_numbers(network) == {"e": 1, "b": 2, "f": 3, "d": 4, "g": 5}


def test_new_device_skips_the_instance_number_of_a_renamed_one() -> None:
    network = Network()
    network.add("renamed")
    with patch.object(own_random, "randint", return_value=3):
        network.engine.rename(network.engine.local["renamed"].key)
    for name in "ab":
        network.add(name)
    assert instance_numbers(network) == {"a": 2, "renamed": 3, "b": 4}


def test_announcements_are_identified_by_their_header_name() -> None:
    network = Network()
    twin = "ring-1123456789abcdef"
    network.receive(text(1))
    network.receive(text(1, name=twin))
    network.receive(goodbye(twin), ttl=1)
    assert [(change, sighting.name) for change, sighting in network.events] == [
        ("added", NAME), ("added", twin), ("removed", twin),
    ]  # fmt: skip


def test_delayed_copy_of_a_superseded_record_is_ignored() -> None:
    network = Network()
    for sent in (text(1), text(2), text(1), text(2), GOODBYE, text(2), GOODBYE):
        network.receive(sent)
    assert network.changes() == ["added", "changed", "removed"]
    network.advance(int(MAX_REPLY_DELAY_SECONDS) + 1)  # a tick is a second
    network.receive(text(2))
    assert network.changes()[3:] == []
    network.advance(1)
    network.receive(text(2))
    assert network.changes()[3:] == ["added"]


def test_source_changes_only_after_the_first_one_expires() -> None:
    network = Network()
    for source in ("192.0.2.9", "fe80::9%eth0"):
        network.receive(text(1), source=source)
    for _ in range(EXPIRY_HEARTBEATS + 1):
        assert [(change, sighting.source) for change, sighting in network.events] == [("added", "192.0.2.9")]
        network.advance(TICKS_PER_PERIOD)
        network.receive(text(1), source="fe80::9%eth0")
    assert [(change, sighting.source) for change, sighting in network.events[1:]] == [("changed", "fe80::9%eth0")]


def test_heartbeat_is_sent_at_the_first_tick_after_a_stall(monkeypatch: pytest.MonkeyPatch) -> None:
    network = Network()
    network.engine.add(LocalAnnouncement(NAME, "ring", 0, pack({})))
    network.engine.tick()
    network.engine.next_heartbeat_tick = TICKS_PER_PERIOD
    network.loop.run(1.5)
    network.sent.clear()
    monkeypatch.setattr("discovery.beacon.engine.uptime", lambda: network.engine.last_heartbeat_at + 6)
    network.loop.run(2.5)
    assert [name for _, name, _ in network.sent] == [NAME]
