"""Beacons in real processes, over real multicast on loopback."""

import asyncio
import queue
import secrets
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator

import pytest
from zeroconf import ServiceInfo, Zeroconf

import discovery.beacon.cache
from discovery import Beacon
from discovery.beacon import Change, Sighting, pack
from discovery.beacon.loop import BeaconLoop, running_loop
from discovery.errors import BadAnnouncement, MulticastUnavailable
from tests.support import warm
from tests.support.processes import python, running
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]
EVENT_TIMEOUT = 10.0
SHORT_PERIOD = 0.4
LONG_PERIOD = 60.0
"""Longer than any of these tests, so that no heartbeat can hide a lost packet."""
Other = Callable[..., subprocess.Popen[str]]
OTHER = """
import sys
from discovery import Beacon
with Beacon(["127.0.0.1"], period=float(sys.argv[2])) as beacon:
    announcement = beacon.announce(sys.argv[1], {"step": "0"})
    for line in sys.stdin:
        announcement.update({"step": line.strip()})
"""


FORKING = """
import os, warnings
from discovery import Beacon
warnings.simplefilter("ignore", DeprecationWarning)  # Python warns about forking with threads
with Beacon(["127.0.0.1"]) as beacon:
    announcement = beacon.announce("fork", {})
    if not (child := os.fork()):
        announcement.withdraw()
        beacon.close()
        os._exit(7)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


OTHER_LOOPS = """
import asyncio, queue
from discovery import Beacon
class Others(asyncio.DefaultEventLoopPolicy):
    def new_event_loop(self):
        raise RuntimeError("a beacon cannot use this loop")
asyncio.set_event_loop_policy(Others())
heard = queue.Queue()
with Beacon(["127.0.0.1"]) as beacon:
    beacon.browse("loop", lambda change, _: heard.put(change))
    beacon.announce("loop", {})
    print(heard.get())
"""
GREEN = """
import sys, time
from discovery import Beacon
from discovery.beacon.dnssd import browse
with Beacon(["127.0.0.1"]) as beacon:
    beacon.browse(sys.argv[1], lambda _, sighting: print("discovered", sighting.properties["by"]))
    beacon.announce(sys.argv[1], {"by": "green"})
    print("browsed", browse("_unused._tcp", 0, ["127.0.0.1"]))  # on the beacon's loop, since no second one can run
    time.sleep(600)
"""
NO_LOOP = """
import asyncio, threading
from discovery import Beacon
from discovery.errors import MulticastUnavailable
class Occupied(threading.Thread):
    def run(self):
        asyncio._set_running_loop(asyncio.new_event_loop())
        super().run()
threading.Thread = Occupied
try:
    Beacon(["127.0.0.1"]).start()
except MulticastUnavailable as exc:
    print(exc)
"""


@pytest.fixture
def kind() -> str:
    """A unique announcement kind, because all tests on a host share its loopback."""
    return "".join(secrets.choice("abcdefgh") for _ in range(12))


@pytest.fixture
def beacon() -> Iterator[Beacon]:
    with Beacon(LOOPBACK, period=SHORT_PERIOD) as beacon:
        yield beacon


@pytest.fixture
def other(kind: str) -> Iterator[Other]:
    """Start a process that publishes an announcement, and updates it with each line of its stdin."""
    started: list[subprocess.Popen[str]] = []

    def start(period: float = SHORT_PERIOD) -> subprocess.Popen[str]:
        command = [sys.executable, "-c", OTHER, kind, str(period)]
        started.append(warm.Popen(command, stdin=subprocess.PIPE, text=True))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def event_reader(beacon: Beacon, kind: str) -> Callable[[float], tuple[Change, Sighting]]:
    """Browse a kind, and return a function that waits for the next event."""
    events: queue.Queue[tuple[Change, Sighting]] = queue.Queue()
    beacon.browse(kind, lambda change, sighting: events.put((change, sighting)))
    return lambda seconds: events.get(timeout=seconds)


def transport_of(beacon):
    """The transport through which a loopback beacon multicasts."""
    (responder,) = beacon._engine.network.responders.values()
    return responder._transports[-1]


def send_line(process: subprocess.Popen[str], text: str) -> None:
    assert process.stdin is not None
    print(text, file=process.stdin, flush=True)


def test_browser_sees_added_changed_and_removed(beacon: Beacon, kind: str, other: Other) -> None:
    next_event = event_reader(beacon, kind)
    process = other(LONG_PERIOD)
    change, first = next_event(DEADLINE)  # includes process start-up
    assert (change, first.kind, first.properties, first.addresses) == ("added", kind, {"step": "0"}, ("127.0.0.1",))
    assert first.source == "127.0.0.1"
    send_line(process, "1")
    change, second = next_event(EVENT_TIMEOUT)
    assert (change, second.name, second.properties) == ("changed", first.name, {"step": "1"})
    assert process.stdin is not None
    process.stdin.close()
    assert next_event(EVENT_TIMEOUT) == ("removed", second)
    assert process.wait(EVENT_TIMEOUT) == 0


def test_new_beacon_discovers_existing_ones_without_a_heartbeat(kind: str, other: Other) -> None:
    with Beacon(LOOPBACK, period=LONG_PERIOD) as first:
        next_event = event_reader(first, kind)
        for _ in range(3):
            other(LONG_PERIOD)
        names = {next_event(EVENT_TIMEOUT)[1].name for _ in range(3)}
    with Beacon(LOOPBACK, period=LONG_PERIOD) as late:
        next_event = event_reader(late, kind)
        assert {next_event(EVENT_TIMEOUT)[1].name for _ in range(3)} == names


def test_killed_process_expires_and_live_one_does_not(beacon: Beacon, kind: str, other: Other) -> None:
    with Beacon(LOOPBACK, period=LONG_PERIOD) as survivor:
        survivor.announce(kind, {"who": "survivor"})
        next_event = event_reader(beacon, kind)
        assert next_event(EVENT_TIMEOUT)[0] == "added"
        process = other()
        _, killed = next_event(DEADLINE)  # includes process start-up
        process.kill()
        assert next_event(EVENT_TIMEOUT) == ("removed", killed)


def test_goodbye_right_after_an_update_is_received(kind: str) -> None:
    with Beacon(LOOPBACK, period=LONG_PERIOD) as listener, Beacon(LOOPBACK, period=LONG_PERIOD) as beacon:
        next_event = event_reader(listener, kind)
        announcement = beacon.announce(kind, {"fence": "1"})
        assert next_event(EVENT_TIMEOUT)[0] == "added"
        announcement.update({})
        beacon.close()
        while (change := next_event(EVENT_TIMEOUT)[0]) == "changed":
            pass
        assert change == "removed"


def test_reverted_and_identical_updates_are_received(kind: str) -> None:
    with Beacon(LOOPBACK, period=LONG_PERIOD) as listener, Beacon(LOOPBACK, period=LONG_PERIOD) as beacon:
        next_event = event_reader(listener, kind)
        announcement = beacon.announce(kind, {"n": "1"})
        assert next_event(EVENT_TIMEOUT)[0] == "added"
        for number in ("2", "1", "1"):
            announcement.update({"n": number})
            change, sighting = next_event(EVENT_TIMEOUT)
            assert (change, sighting.properties) == ("changed", {"n": number})


@pytest.mark.parametrize("what", ["update", "goodbye"])
def test_lost_packet_is_retransmitted_before_the_next_heartbeat(kind: str, what: str) -> None:
    with Beacon(LOOPBACK, period=LONG_PERIOD) as listener, Beacon(LOOPBACK, period=2 * EVENT_TIMEOUT) as beacon:
        next_event = event_reader(listener, kind)
        announcement = beacon.announce(kind, {"n": "1"})
        assert next_event(EVENT_TIMEOUT)[0] == "added"
        transport, lost = transport_of(beacon), queue.Queue()
        transport.sendto = lambda data, _: lost.put(data)
        announcement.update({"n": "2"}) if what == "update" else announcement.withdraw()
        lost.get(timeout=EVENT_TIMEOUT)
        del transport.sendto
        assert next_event(EVENT_TIMEOUT)[0] == {"update": "changed", "goodbye": "removed"}[what]


def test_lost_goodbye_is_retransmitted_on_close(kind: str) -> None:
    with Beacon(LOOPBACK, period=LONG_PERIOD) as listener, Beacon(LOOPBACK, period=LONG_PERIOD) as beacon:
        next_event = event_reader(listener, kind)
        beacon.announce(kind, {})
        assert next_event(EVENT_TIMEOUT)[0] == "added"
        transport, lost = transport_of(beacon), []
        send = transport.sendto
        # The first two packets are the private goodbye and zeroconf's.
        transport.sendto = lambda data, to: send(data, to) if len(lost) >= 2 else lost.append(data)
        beacon.close()
        assert next_event(EVENT_TIMEOUT)[0] == "removed"


def test_prepacked_properties_are_accepted(beacon: Beacon, kind: str) -> None:
    next_event = event_reader(beacon, kind)
    announcement = beacon.announce(kind, pack({"a": "1"}))
    assert next_event(EVENT_TIMEOUT)[1].properties == {"a": "1"}
    announcement.update(pack({"a": "2"}))
    assert next_event(EVENT_TIMEOUT)[1].properties == {"a": "2"}


def test_beacon_discovers_its_own_announcements(beacon: Beacon, kind: str) -> None:
    announcement = beacon.announce(kind, {"a": "1"})
    early = event_reader(beacon, kind)
    assert early(EVENT_TIMEOUT)[0] == "added"
    late = event_reader(beacon, kind)
    assert late(EVENT_TIMEOUT)[1].properties == {"a": "1"}
    announcement.update({"a": "2"})
    assert [early(EVENT_TIMEOUT)[0], late(EVENT_TIMEOUT)[0]] == ["changed", "changed"]
    announcement.withdraw()
    announcement.update({"a": "3"})
    assert [early(EVENT_TIMEOUT)[0], late(EVENT_TIMEOUT)[0]] == ["removed", "removed"]


def test_failing_callback_is_logged_and_cancelled_one_is_not_called(
    beacon: Beacon, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    def raising(change: Change, sighting: Sighting) -> None:
        raise ZeroDivisionError(change)

    ended: list[Change] = []
    beacon.browse(kind, raising)
    beacon.browse(kind, lambda change, _: ended.append(change))()
    next_event = event_reader(beacon, kind)
    beacon.announce(kind, {})
    assert next_event(EVENT_TIMEOUT)[0] == "added"
    assert "ZeroDivisionError" in caplog.text
    assert ended == []


def test_send_error_is_logged_once_and_heartbeats_continue(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    with Beacon(LOOPBACK, period=LONG_PERIOD) as listener, Beacon(LOOPBACK, period=0.1) as beacon:
        transport, lost = transport_of(beacon), queue.Queue()

        def fail(data, _):
            lost.put(data)
            raise ZeroDivisionError

        transport.sendto = fail
        next_event = event_reader(listener, kind)
        beacon.announce(kind, {})
        for _ in range(6):
            lost.get(timeout=EVENT_TIMEOUT)
        del transport.sendto
        assert next_event(EVENT_TIMEOUT)[0] == "added"
    assert [record.levelname for record in caplog.records if "mDNS" in record.getMessage()] == ["WARNING"]
    assert "ZeroDivisionError" in caplog.text


def test_sys_exit_in_a_callback_does_not_stop_the_beacon(beacon: Beacon, kind: str) -> None:
    beacon.browse(kind, lambda change, _: sys.exit(change))
    next_event = event_reader(beacon, kind)
    beacon.announce(kind, {}).withdraw()
    beacon.announce(kind, {})
    assert next_event(EVENT_TIMEOUT)[0] == "added"


def test_beacon_ignores_the_event_loop_policy() -> None:
    with python(OTHER_LOOPS) as process:
        assert process.line("added")


def test_pending_tasks_are_cancelled_when_the_loop_stops() -> None:
    """Otherwise Ctrl-C during start-up leaks sockets and prints asyncio errors."""
    with running_loop() as loop:
        waits = asyncio.run_coroutine_threadsafe(asyncio.sleep(DEADLINE), loop)
    assert waits.cancelled()


def test_ctrl_c_during_loop_start_up_propagates(monkeypatch: pytest.MonkeyPatch) -> None:
    runs = threading.Event()

    class Loop(BeaconLoop):
        def run_forever(self) -> None:
            self.call_soon(runs.set)
            super().run_forever()

    class Interrupted(threading.Thread):
        def start(self) -> None:
            super().start()
            runs.wait(DEADLINE)
            raise KeyboardInterrupt

    monkeypatch.setattr("discovery.beacon.loop.BeaconLoop", Loop)
    monkeypatch.setattr(threading, "Thread", Interrupted)
    with pytest.raises(KeyboardInterrupt), running_loop():
        pass


def test_start_fails_if_the_thread_already_runs_a_loop() -> None:
    """Under gevent all threads share one OS thread, whose loop belongs to the first beacon."""
    with python(NO_LOOP) as process:
        assert process.line("Cannot run the event loop")


def test_garbage_and_foreign_records_are_ignored(beacon: Beacon, kind: str) -> None:
    next_event = event_reader(beacon, kind)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(LOOPBACK[0]))
        for size in (1, 12, 500, 8000):
            sender.sendto(secrets.token_bytes(size), ("224.0.0.251", 5353))
    foreign = Zeroconf(LOOPBACK)
    named = b"\x21_id=" + kind.encode() + b"-0123456789abcdef"
    for number, text in enumerate((named + b"\x03a=\xff", b"\x03a=b", named[:-1])):
        full = f"{kind}-{number}._politics._tcp.local."
        info = ServiceInfo("_politics._tcp.local.", full, 1, properties=text, server=full, parsed_addresses=LOOPBACK)
        foreign.register_service(info, cooperating_responders=True)
    beacon.announce(kind, {"real": "yes"})
    assert next_event(EVENT_TIMEOUT)[1].properties == {"real": "yes"}
    foreign.close()


def test_full_cache_ignores_new_names_but_accepts_updates(
    beacon: Beacon, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    next_event = event_reader(beacon, kind)
    announcement = beacon.announce(kind, {"n": "1"})
    assert next_event(EVENT_TIMEOUT)[0] == "added"
    monkeypatch.setattr(discovery.beacon.cache, "MAX_CACHED_ANNOUNCEMENTS", 0)
    beacon.announce(kind, {"n": "2"})
    announcement.update({"n": "3"})
    change, sighting = next_event(EVENT_TIMEOUT)
    assert (change, sighting.name, sighting.properties) == ("changed", announcement.name, {"n": "3"})


def test_close_in_a_forked_child_does_not_block() -> None:
    with python(FORKING) as process:
        assert process.line() == "7"


def test_unknown_interface_is_named_in_the_error() -> None:
    with pytest.raises(MulticastUnavailable, match=r"203\.0\.113\.1"):
        Beacon(["203.0.113.1"]).start()


def test_stopped_beacon_rejects_announce_and_browse(kind: str) -> None:
    beacon = Beacon(LOOPBACK)
    with pytest.raises(MulticastUnavailable, match="not started"):
        beacon.announce(kind, {})
    beacon.start().close()
    beacon.close()
    with pytest.raises(MulticastUnavailable, match="not started"):
        beacon.browse(kind, print)


@pytest.mark.parametrize("bad", ["", "Ring", "ring-1", "ring ring"])
def test_invalid_kind_is_named_in_the_error(beacon: Beacon, bad: str) -> None:
    with pytest.raises(BadAnnouncement, match=repr(bad)):
        beacon.announce(bad, {})


@pytest.mark.parametrize(
    "patch", ["from gevent import monkey; monkey.patch_all()", "import eventlet as e; e.monkey_patch()"]
)
def test_monkey_patched_beacon_discovers_and_is_discovered(beacon, kind, patch):
    next_event = event_reader(beacon, kind)
    beacon.announce(kind, {"by": "plain"})
    assert next_event(EVENT_TIMEOUT)[0] == "added"
    with running("env", sys.executable, "-uc", patch + GREEN, kind) as process:
        until(lambda: {"discovered plain", "browsed []"} <= set(process.lines))
        assert next_event(EVENT_TIMEOUT)[1].properties == {"by": "green"}
