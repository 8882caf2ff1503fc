"""What a beacon sends when, and how long it believes what it heard: without a network, on a loop that only notes."""

import asyncio
import os
from collections.abc import Callable
from typing import Any, cast

import pytest

from discovery.beacon import PERIOD, PERIODS, Change, Sighting
from discovery.beacon.cache import TICKS
from discovery.beacon.engine import Engine, Own
from discovery.beacon.format import goodbye, pack, parse, peek_name, txt_header, with_period
from discovery.beacon.timing import CROWD, MAX_REPLY_DELAY_SECONDS, next_heartbeat_seconds

NAME = "ring-0123456789abcdef"
GOODBYE = goodbye(NAME)
NEIGHBOUR = "10.0.0.9"


class Loop:
    """Note what is to be called later, and call it when told to."""

    def __init__(self) -> None:
        self.time, self.due = 0.0, list[tuple[float, Callable[..., Any], tuple[Any, ...]]]()

    def call_later(self, delay: float, callback: Callable[..., Any], *args: Any) -> asyncio.TimerHandle:
        self.due.append((self.time + delay, callback, args))
        return cast(asyncio.TimerHandle, object())

    def run(self, until: float) -> None:
        """Go on to that moment."""
        while ready := sorted((each for each in self.due if each[0] <= until), key=lambda each: each[0]):
            self.due.remove(ready[0])
            self.time, callback, args = ready[0]
            callback(*args)
        self.time = until


class Network:
    """An engine, the texts it has sent as (moment, name, text), the registered services, and what was heard from it."""

    def __init__(self, period: float = 4.0) -> None:
        self.loop = Loop()
        self.sent: list[tuple[float, str, bytes]] = []
        self.services = {}
        self.addresses = ["10.0.0.1"]
        self.new = False
        self.engine = Engine(cast(asyncio.AbstractEventLoop, self.loop), period)
        self.engine.network = self
        self.heard: list[tuple[Change, Sighting]] = []
        self.engine.cache.watchers[self] = "ring", lambda change, sighting: self.heard.append((change, sighting))

    def is_stale(self):
        return False

    async def refresh(self):
        return self.new

    def announce(self, services):
        self.services |= {service.key: service for service in services}
        self.sent += [(self.loop.time, peek_name(service.text), service.text) for service in services]

    def withdraw(self, key, goodbye=True):
        self.services.pop(key, None)

    def signal(self, texts, ttl):
        self.sent += [(self.loop.time, name, text) for name, text in texts]

    def receive(self, text: bytes, ttl: int = 12, source: str = NEIGHBOUR) -> None:
        """Let a packet with this text come in."""
        self.engine.cache.receive(text, source, ended=ttl == 0)

    def changes(self) -> list[Change]:
        return [change for change, _ in self.heard]

    def advance(self, ticks: int) -> None:
        for _ in range(ticks):
            self.engine.cache.advance()

    def add(self, name: str = NAME, **properties: str) -> None:
        self.engine.add(Own(name, "Stock", 7647, pack(properties)))

    def add_many(self, count: int) -> None:
        for number in range(count):
            self.add(f"ring-{number:016x}")


def text(revision: int, period: float = 4.0, name: str = NAME, **properties: str) -> bytes:
    return txt_header(name, ["10.0.0.1"], period, revision) + pack(properties)


def test_what_is_sent_again_is_the_latest() -> None:
    """A repetition carries what is true when it is sent, so it never takes back an update."""
    network = Network()
    network.add()
    network.loop.run(until=0.1)
    network.engine.update(NAME, b"")
    network.loop.run(until=0.2)
    network.engine.withdraw(NAME)
    network.engine.update(NAME, b"")
    network.loop.run(until=2.0)
    texts = [sent for _, _, sent in network.sent]
    assert texts == [text(1), text(2), *[GOODBYE] * (len(texts) - 2)]
    assert len(texts) >= 5


def test_news_overtakes_heartbeats() -> None:
    """A change is in the next packet, however many heartbeats wait."""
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
    """However short the period is, and however many announcements there are."""
    network = Network(period)
    network.add_many(200)
    network.loop.run(until=10 * period)
    network.sent.clear()
    network.engine.repeat()
    network.loop.run(until=10.6 * period)
    assert len({name for _, name, _ in network.sent}) == len(network.sent) == 200


def test_a_goodbye_is_heard_whatever_else_was_lost() -> None:
    """The last text may never have come; a second goodbye is no news."""
    network = Network()
    network.receive(text(1))
    network.receive(GOODBYE, ttl=1)
    network.receive(GOODBYE, ttl=1)
    assert network.changes() == ["added", "removed"]


def test_a_goodbye_of_ordinary_dns_is_heard() -> None:
    """A lifetime of 0 ends an announcement as well."""
    network = Network()
    network.receive(text(1))
    network.receive(text(1), ttl=0)
    assert network.changes() == ["added", "removed"]


def test_each_update_is_one_change() -> None:
    """Even to the same properties, and back again; a repetition is none."""
    network = Network()
    for sent in (text(1, a="1"), text(1, a="1"), text(2, a="1"), text(3, a="2"), text(4, a="1"), text(4, a="1")):
        network.receive(sent)
    assert [(change, sighting.properties["a"]) for change, sighting in network.heard] == [
        ("added", "1"), ("changed", "1"), ("changed", "2"), ("changed", "1"),
    ]  # fmt: skip


@pytest.mark.parametrize(("own", "theirs"), [(4.0, 4.0), (4.0, 0.4), (0.4, 4.0), (0.4, 0.4), (60.0, 0.1)])
def test_who_is_silent_is_forgotten_after_three_of_its_periods(own: float, theirs: float) -> None:
    """Whatever the listener's own period is, which only says how exactly the time is kept."""
    network = Network(own)
    network.receive(text(1, period=theirs))
    ticks = 0
    while network.changes() == ["added"]:
        network.engine.cache.advance()
        ticks += 1
    tick = own / TICKS
    assert PERIODS * theirs <= (ticks - 1) * tick + 1e-9 <= PERIODS * theirs + tick
    assert network.changes() == ["added", "removed"]


def test_who_crashes_among_few_is_forgotten_within_ten_seconds() -> None:
    """With the usual period, at the latest; two heartbeats may be lost meanwhile."""
    network, tick = Network(PERIOD), PERIOD / TICKS
    network.receive(text(1, period=PERIOD))
    passed = 0.0
    while network.changes() == ["added"]:
        network.engine.cache.advance()
        passed += tick
    assert 3 * PERIOD <= passed <= 10.0


def test_a_heartbeat_prolongs_belief() -> None:
    """Two of three may be lost."""
    network = Network()
    for _ in range(5):
        network.receive(text(1))
        network.advance(PERIODS * TICKS)
    assert network.changes() == ["added"]


def test_who_asks_is_answered_by_everything() -> None:
    """A question repeats all announcements within a moment."""
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    network.sent.clear()
    network.receive(text(1, name="-0123456789abcdef"))
    network.loop.run(until=2.1)
    assert [(name, sent) for _, name, sent in network.sent] == [(NAME, text(1))]


def test_many_questions_have_one_answer() -> None:
    """Whoever asks is answered, and however many ask, ten times a second at most where few are heard."""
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


def test_news_do_not_wait_for_an_answer() -> None:
    """Where many are heard an answer may wait most of a second; a change is sent at once."""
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


def test_who_hears_many_speaks_less_often_and_says_so() -> None:
    """The new period is in all announcements; for those who hear them it is no change."""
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
    listener.advance(round(PERIODS * 9.0 / 4.0 * TICKS))
    assert listener.changes() == ["added", "changed"]
    listener.engine.cache.advance()
    assert listener.changes() == ["added", "changed", "removed"]


def test_a_period_is_put_into_any_head() -> None:
    """What follows is untouched, and so is a text without one."""
    assert with_period(text(7, 4.0, every="_every=4"), 13.5) == text(7, 13.5, every="_every=4")
    assert with_period(pack({"a": "b"}), 13.5) == pack({"a": "b"})
    assert with_period(b"", 1.0) == b""


def test_that_no_more_can_be_heard_is_said_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Once, until there was room again."""
    monkeypatch.setattr("discovery.beacon.cache.MAX_HEARD", 2)
    network = Network()
    for number in (1, 2, 3, 4):
        network.receive(text(1, name=f"ring-{number:016x}"))
    assert caplog.text.count("more are ignored") == 1
    network.receive(goodbye(f"ring-{1:016x}"))
    for number in (5, 6):
        network.receive(text(1, name=f"ring-{number:016x}"))
    assert caplog.text.count("more are ignored") == 2
    assert network.changes().count("added") == 3


def test_a_question_is_asked_twice() -> None:
    """One packet may be lost; those that have heard the first ignore the second, as it is the same."""
    network = Network()
    network.engine.watch(object(), "ring", print)
    network.loop.run(until=3.0)
    (first, *asked), (second, *again) = network.sent
    assert asked == again
    assert (first, second) == (0.0, 0.125)


@pytest.mark.parametrize(("others", "asked"), [(0, 2), (CROWD, 0)])
def test_who_misses_two_heartbeats_of_another_asks_for_it(others: int, asked: int) -> None:
    """Wi-Fi loses many packets. In a crowd nobody asks, as all would answer all."""
    network = Network()
    for number in range(1 + others):
        network.receive(text(1, name=f"ring-{number:016x}"))
    network.engine.beat()
    network.loop.run(until=7.9)
    assert not network.sent
    network.loop.run(until=11.9)
    assert len({name for _, name, _ in network.sent}) == asked
    assert "removed" not in network.changes()


@pytest.mark.parametrize(("others", "kind", "asked"), [(0, "ring", 2), (1, "ring", 2), (CROWD, "ring", 0), (1, "", 0)])
def test_who_is_in_no_hurry_asks_a_few_if_nobody_else_does(others: int, kind: str, asked: int) -> None:
    """A crowd that starts together would answer each newcomer, and each of its members would hear all the answers."""
    network = Network()
    network.engine.watch(object(), "ring", print, hurry=False)
    for number in range(others):
        network.receive(text(1, name=f"{kind}-{number:016x}"))
    assert not network.sent
    network.loop.run(until=2.0)
    assert len(network.sent) == asked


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


def test_what_was_never_sent_needs_no_goodbye() -> None:
    """A program that announces and withdraws all the time has no pile of goodbyes to send when it ends."""
    network = Network()
    for _ in range(100):
        network.add()
        network.engine.withdraw(NAME)
    assert len(network.engine.changes) == 1
    network.loop.run(until=4.0)
    assert not network.sent


def test_a_goodbye_does_not_wait_for_later_changes() -> None:
    """Changes are sent in their order, so a program that announces all the time does not keep its goodbyes back."""
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    network.engine.withdraw(NAME)
    network.add_many(100)
    network.loop.run(until=2.0)
    assert (2.0, NAME, GOODBYE) in network.sent


def test_heartbeats_do_not_wait_for_changes() -> None:
    """Otherwise what a program offers is forgotten while it announces other things all the time."""
    network = Network()
    network.add()
    network.loop.run(until=4.0)
    network.sent.clear()
    network.add_many(100)
    network.engine.repeat()
    network.loop.run(until=4.0)
    assert (4.0, NAME, text(1)) in network.sent


@pytest.mark.parametrize("new", [True, False])
def test_who_is_behind_a_new_interface_hears_everything_and_is_asked(new: bool) -> None:
    """All records are sent once more when an interface has come, with the addresses of now, and only then."""
    network = Network()
    network.add()
    network.loop.run(until=2.0)
    network.sent.clear()
    network.new, network.addresses = new, ["10.0.0.2", "fd00::2"]
    asyncio.run(network.engine.follow_network())
    network.loop.run(until=2.0)
    assert {name.partition("-")[0] for _, name, _ in network.sent} == ({"", "ring"} if new else set())
    heard = [parse(sent) for _, name, sent in network.sent if name == NAME]
    assert [each.addresses for each in heard if each] == ([("10.0.0.2", "fd00::2")] if new else [])


def test_a_goodbye_spares_what_is_called_the_same() -> None:
    """Two by one process differ by a number; what takes over a name is not ended by the goodbyes of the one before."""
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


def test_who_is_called_the_same_elsewhere_is_another() -> None:
    """Two machines may have the same name and the same process ids: the name in the text counts."""
    network = Network()
    twin = "ring-1123456789abcdef"
    network.receive(text(1))
    network.receive(text(1, name=twin))
    network.receive(goodbye(twin), ttl=1)
    assert [(change, sighting.name) for change, sighting in network.heard] == [
        ("added", NAME), ("added", twin), ("removed", twin),
    ]  # fmt: skip


def test_a_late_copy_is_no_news() -> None:
    """What came through one interface was replaced, or has ended, before its copy from another one is read."""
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


def test_the_source_is_an_address_that_is_heard_now() -> None:
    """The first one, until nothing has come from there for three periods."""
    network = Network()
    for source in ("10.0.0.9", "fe80::9%eth0"):
        network.receive(text(1), source=source)
    for _ in range(PERIODS + 1):
        assert [(change, sighting.source) for change, sighting in network.heard] == [("added", "10.0.0.9")]
        network.advance(TICKS)
        network.receive(text(1), source="fe80::9%eth0")
    assert [(change, sighting.source) for change, sighting in network.heard[1:]] == [("changed", "fe80::9%eth0")]
