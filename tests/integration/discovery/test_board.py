"""What processes announce in a store: the store loses it, goes away, and is full of dead and of strange cells."""

import json
import math
import secrets
import sqlite3
import subprocess
import sys
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress

import pytest

from discovery import Registry
from discovery.beacon import new_name
from discovery.board import Board, Notices, Voice
from discovery.board.cells import ROSTER, read_roster
from discovery.board.reader import NEAR
from discovery.board.writer import OwnCells
from discovery.errors import BadAnnouncement, ServiceNotFound, ServiceTaken
from discovery.registry import Service
from discovery.registry.offer import Offer
from discovery.registry.store_transport import StoreTransport
from discovery.registry.transport import is_for_others
from election import Register, StoreUnavailable, open_register
from election.stores.memory import MemoryRegister
from tests.support.processes import free_port
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

BEAT = 0.2
LOOPBACK = ["127.0.0.1"]


class Speaker:
    """A process on the board: what it says, and what it hears of others."""

    def __init__(self, store: Register, says: Notices | None = None, period: float = BEAT, haste: bool = True) -> None:
        self.says: Notices = says or {}
        self.pause: Callable[[], object] = list
        self.heard: dict[str, object] = {}
        self.told = list[tuple[str, bool]]()
        self.voice = Voice("thing", store, self._say, self._hear, closes=True, haste=haste)
        self.board = Board((0, id(self), period), period)
        self.board.add(self.voice)

    def _say(self) -> Notices:
        self.pause()
        return self.says

    def _hear(self, name: str, properties: object) -> None:
        if name in self.says:
            return
        if properties == {"text": "strange"}:
            raise ValueError(name)
        self.told.append((name, properties is not None))
        if properties is None:
            self.heard.pop(name, None)
        else:
            self.heard[name] = properties

    def say(self, **says: str) -> None:
        self.says = {name: {"text": text} for name, text in says.items()}
        self.board.change()

    def leave(self) -> None:
        self.board.leave(self.voice, DEADLINE)


Speak = Callable[..., Speaker]


@pytest.fixture
def speak() -> Iterator[Speak]:
    """Speakers that are silenced at the end."""
    with ExitStack() as stack:

        def start(store: Register, says: Notices | None = None, period: float = BEAT, haste: bool = True) -> Speaker:
            speaker = Speaker(store, says, period, haste)
            stack.callback(speaker.leave)
            return speaker

        yield start


class Counting(MemoryRegister):
    """Counts what is written."""

    def __init__(self) -> None:
        super().__init__()
        self.written: list[str] = []

    def swap(self, name: str, data: bytes, expected: object) -> object:
        self.written.append(name)
        return super().swap(name, data, expected)


def test_a_process_writes_one_cell_a_heartbeat_and_a_reader_none(speak: Speak) -> None:
    """However much it says."""
    store = Counting()
    speaker, listener = speak(store, {str(number): {"a": "b"} for number in range(500)}), speak(store)
    until(lambda: len(listener.heard) == 500)
    until(lambda: len(store.written) > 10)
    begun, pulses = len(store.written), 10
    until(lambda: len(store.written) >= begun + pulses)
    assert {name.startswith("\t") for name in store.written[begun:]} == {True}
    assert sum(name.startswith("\t") for name in store.written) == len(store.written) - 3
    speaker.leave()
    until(lambda: not listener.heard)
    assert list(store.names()) == []


def test_fifty_newcomers_at_once_hear_each_other(speak: Speak) -> None:
    """And what one of them changes is heard by all."""
    store = MemoryRegister()
    speakers = [speak(store, {f"n{number}": {"text": "a"}}, 3.0) for number in range(50)]
    until(lambda: all(len(speaker.heard) == 49 for speaker in speakers))
    speakers[0].say(n0="b")
    until(lambda: all(speaker.heard["n0"] == {"text": "b"} for speaker in speakers[1:]))
    assert all(told for speaker in speakers for _, told in speaker.told), "nobody was taken for dead"


def test_one_that_is_not_in_haste_reads_all_only_when_somebody_asks(speak: Speak) -> None:
    """Until then it knows its neighbours, since it finds out whether they live."""
    store = MemoryRegister()
    for number in range(2 * NEAR):
        speak(store, {str(number): {}}, 3.0)
    until(lambda: len(listed(store)) == 2 * NEAR)
    calm = speak(store, {"calm": {}}, haste=False)
    until(lambda: len(listed(store)) == 2 * NEAR + 1)
    until(lambda: len(calm.heard) >= NEAR)
    assert len(calm.heard) == NEAR
    calm.board.settle(DEADLINE)
    assert len(calm.heard) == 2 * NEAR


def listed(store: Register) -> set[str]:
    """The processes in the roster."""
    cell = store.read(ROSTER)
    return {*read_roster(cell.data if cell else b"").revisions}


def test_a_flushed_store_has_everything_back_after_a_heartbeat(own_memcached: Memcached, speak: Speak) -> None:
    """Nobody hears that anything was gone."""
    one, two, reader = (speak(open_register(own_memcached.url), says) for says in ({"1": {}}, {"2": {}}, {}))
    until(lambda: reader.heard.keys() == {"1", "2"})
    store = open_register(own_memcached.url)
    own_memcached.ask("flush_all")
    until(lambda: len(listed(store)) == 2)
    store.close()
    one.say(**{"1": "new"})
    until(lambda: two.heard == {"1": {"text": "new"}} and reader.heard == {"1": {"text": "new"}, "2": {}})
    assert all(told for speaker in (one, two, reader) for _, told in speaker.told)


def test_a_store_that_goes_away_and_comes_back_empty(
    own_memcached: Memcached, speak: Speak, caplog: pytest.LogCaptureFixture
) -> None:
    """What was known is believed meanwhile, and said again when the store is back."""
    caplog.set_level("INFO", "discovery")
    speakers = [speak(open_register(own_memcached.url), {str(number): {}}) for number in range(2)]
    until(lambda: all(speaker.heard for speaker in speakers))
    own_memcached.stop()
    until(lambda: sum("until the store answers" in line for line in caplog.messages) == 2)
    assert all(speaker.heard and speaker.board.trouble for speaker in speakers)
    own_memcached.start()
    until(lambda: not any(speaker.board.trouble for speaker in speakers))
    speakers[0].say(**{"0": "new"})
    until(lambda: speakers[1].heard == {"0": {"text": "new"}})
    assert all(told for speaker in speakers for _, told in speaker.told), "nobody was taken for dead"
    assert sum("answers again" in line for line in caplog.messages) == 2


def test_the_dead_are_removed(speak: Speak) -> None:
    """By any process that lives. One that was only stopped for a while comes back."""
    store = Counting()
    dead, living = speak(store, {"dead": {}}), speak(store, {"living": {}})
    until(lambda: living.heard and dead.heard)
    stopped, go_on = threading.Event(), threading.Event()

    def pause() -> None:
        stopped.set()
        go_on.wait(DEADLINE)

    dead.pause = pause
    assert stopped.wait(DEADLINE)
    until(lambda: not living.heard)
    until(lambda: len(listed(store)) == 1)
    until(lambda: sum(store.read(name) is not None for name in {*store.written}) == 3)
    go_on.set()
    until(lambda: living.heard and len(listed(store)) == 2)


def test_those_who_died_long_ago_are_not_heard(speak: Speak, monkeypatch: pytest.MonkeyPatch) -> None:
    """A newcomer does not wait for three heartbeats to find that out, unless the clocks differ."""
    store, clock = Counting(), [time.time() - 60]
    with monkeypatch.context() as patched:
        patched.setattr("time.time", lambda: clock[0])
        speak(store, {"slow": {}})
        until(lambda: len(store.written) > 3)
    reader = speak(store, period=60.0)
    reader.board.settle(DEADLINE)
    assert reader.heard == {}


IDS = [f"{number:016x}" for number in range(4)]
STRANGE = [
    b"",
    b"5",
    b"[]",
    b'["x", {"a": 1}]',
    b"[" * 50_000,
    b"\xff",
    json.dumps(["x", dict.fromkeys(IDS, 1)]).encode(),
]


@pytest.mark.parametrize("data", STRANGE)
def test_strange_cells_harm_nobody(speak: Speak, data: bytes) -> None:
    """A roster that nobody can read is replaced, and strange sheets are not heard."""
    store = MemoryRegister()
    store.swap(ROSTER, data, None)
    bomb = zlib.compress(json.dumps([1, 1, {"x" * 30_000_000: {}}]).encode())
    for key, sheet in zip(IDS, [b"", data, zlib.compress(data), bomb], strict=True):
        store.swap(f"{ROSTER}{key}", sheet, None)
    speakers = [speak(store, {str(number): {}}) for number in range(2)]
    until(lambda: [list(speaker.heard) for speaker in speakers] == [["1"], ["0"]])


def test_a_strange_announcement_hides_no_other(speak: Speak) -> None:
    """Nor does it end the thread."""
    store = MemoryRegister()
    speaker, listener = speak(store, {"a": {"text": "strange"}, "b": {}}), speak(store)
    until(lambda: listener.heard == {"b": {}})
    speaker.say(c="fine")
    until(lambda: listener.heard == {"c": {"text": "fine"}})


def test_five_hundred_services_fit_and_what_is_too_much_is_refused() -> None:
    """By the call that offers it. They are signed, and each has a text."""
    transport, port = StoreTransport(MemoryRegister(), lambda *_: None, 3.0), 41234

    def publish(*texts: str) -> None:
        for number, text in enumerate(texts):
            url, lender = (f"remote://192.168.100.200:{port}/{secrets.token_hex(8)}" for _ in range(2))
            offer = Offer(new_name("service"), Service("shop", f"Service{number}", url, text), lender)
            transport.publish(offer.name, offer.properties(b"secret", time.time()))

    transport.start()
    publish(*(f"The stock of shelf {number}" for number in range(500)))
    with pytest.raises(BadAnnouncement, match="shorten the descriptions"):
        publish(*(secrets.token_hex(100) for _ in range(500)))
    transport.close()


def test_a_registry_may_start_before_its_store(own_memcached: Memcached) -> None:
    """It says where it looked, and finds what is there as soon as the store answers."""
    own_memcached.stop()
    with Registry("shop", interfaces=LOOPBACK, store=own_memcached.url, heartbeat=BEAT) as registry:
        registry.register("Stock", url="http://10.0.0.1")
        with pytest.raises(ServiceNotFound, match=r"from the store memcached://.*, which does not answer"):
            registry.find("Billing", timeout=0)
        own_memcached.start()
        with Registry(interfaces=LOOPBACK, store=own_memcached.url) as other:
            assert other.find("Stock", timeout=DEADLINE) == "http://10.0.0.1"


def test_all_that_a_process_announces_shares_one_heartbeat(own_memcached: Memcached) -> None:
    """Its registries find each other's services all the same."""
    url = own_memcached.url
    with Registry("a", interfaces=LOOPBACK, store=url) as one, Registry("b", interfaces=LOOPBACK, store=url) as two:
        one.register("Stock", url="http://10.0.0.1")
        two.register("Billing", url="http://10.0.0.2")
        assert one.find("Billing", timeout=DEADLINE) == "http://10.0.0.2"
        assert two.find("Stock", timeout=DEADLINE) == "http://10.0.0.1"
        with closing(open_register(url)) as store:
            assert len(listed(store)) == 1


def test_a_name_that_was_taken_a_moment_ago_is_taken(own_memcached: Memcached) -> None:
    """Other processes look at the store only now and then, but also before they take a name."""
    url = own_memcached.url  # two heartbeats, so that there are two boards
    with Registry("a", store=url, heartbeat=3.0) as one, Registry("a", store=url, heartbeat=4.0) as two:
        for number in range(3):
            one.register(f"Stock{number}", url="http://10.0.0.1")
            with pytest.raises(ServiceTaken):
                two.register(f"Stock{number}", url="http://10.0.0.2")


def test_a_service_behind_a_published_port(own_memcached: Memcached) -> None:
    """As in a container: it is announced under the address of the host."""
    url, port = own_memcached.url, free_port()
    with Registry("a", interfaces=LOOPBACK, store=url, port=port, advertise="localhost") as inside:
        inside.register("Text", str)
        with Registry(interfaces=LOOPBACK, store=url) as outside:
            assert outside.services()[0].url.startswith(f"remote://localhost:{port}/")
            assert outside.find("Text")(5).upper() == "5"


@pytest.mark.parametrize(
    ("host", "place", "told"),
    [
        ("127.0.0.1", ["10.0.0.5"], False),
        ("[::1]", ["10.0.0.5", "localhost"], False),
        ("127.0.0.1", ["127.0.0.1", "localhost", "::1"], True),
        ("127.0.0.1", [], True),  # a file
        ("10.0.0.7", ["10.0.0.5"], True),
    ],
)
def test_nobody_is_sent_to_a_loopback_of_his_own(host: str, place: list[str], told: bool) -> None:
    """A machine without a network has no other address."""
    assert is_for_others({"name": "Stock", "lender": f"remote://{host}:7650/id"}, place) is told


class Crashing(Counting):
    """Kills its caller after a number of writes."""

    def __init__(self, writes):
        super().__init__()
        self.writes_left = writes

    def count(self):
        self.writes_left -= 1
        if self.writes_left < 0:
            raise SystemExit

    def swap(self, *args):
        self.count()
        return super().swap(*args)

    def remove(self, cells):
        if cells:
            self.count()
        return super().remove(cells)


@pytest.mark.parametrize("writes", range(1, 6))
def test_keys_are_collected_wherever_a_process_is_killed(speak, writes):
    store, killed = Crashing(writes), OwnCells(BEAT)
    with suppress(SystemExit):
        killed.write(store, {"thing a": {}}, None, read_roster(b""), due=True)
        killed.remove(store)
    store.writes_left = math.inf
    speak(store, {"survivor": {}})
    until(lambda: killed.id not in listed(store))
    assert [name for name in store.written if killed.id in name and store.read(name)] == []


def test_missing_delete_permission_is_reported(speak, caplog):
    class NoDelete(MemoryRegister):
        def remove(self, cells):
            if cells:
                raise StoreUnavailable("grant DELETE", permanent=True)
            return 0

    store = NoDelete()
    speaker = speak(store, {"a": {}})
    speaker.board.settle(DEADLINE)
    speaker.leave()
    assert not listed(store)
    assert [record.levelname for record in caplog.records if "grant DELETE" in record.message] == ["WARNING"]


STOP_AND_EXIT = """
import sys, time
from discovery import board
from election import open_register

board.EXIT_TIMEOUT_SECONDS = 60
store = open_register(sys.argv[1])
remove, store.remove = store.remove, lambda cells: time.sleep(0.1) or remove(cells)  # a distant store
voice = board.Voice("thing", store, lambda: {"a": {}}, lambda *_: None)
joined = board.join(voice, 3.0)
joined.settle(60)
joined.leave(voice)
"""


def test_exit_waits_until_keys_are_deleted(old_store):
    subprocess.run([sys.executable, "-c", STOP_AND_EXIT, old_store], check=True, timeout=DEADLINE)
    with closing(sqlite3.connect(old_store.removeprefix("sqlite:///"))) as database:
        assert database.execute("SELECT count(*) FROM cells").fetchone() == (1,)  # the empty roster
