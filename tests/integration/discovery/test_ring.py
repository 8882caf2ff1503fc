"""Rings: discovery, remote tuple space operations, and crash safety."""

import json
import os
import re
import select
import signal
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from discovery import TupleSpace
from discovery.errors import (
    BadAddress,
    BadMessage,
    BadTemplate,
    BadTime,
    BadTuple,
    CannotTravel,
    ConnectionLost,
    RequestCanceled,
    RequestExpired,
    RingNotFound,
)
from discovery.remote import Address, Client, Proxy, Server, Stream, default_server, serve
from discovery.rings import Registration, RingFinger, RingServer, find, registration, services
from discovery.rings.finder import Stop
from discovery.rings.space import RemoteSpace
from discovery.tuples import SimpleRenewer
from tests.support.processes import crowd, free_port, python
from tests.support.waiting import DEADLINE, SOON, until

pytestmark = pytest.mark.nightly

HOST = "127.0.0.1"


@pytest.fixture
def server() -> Iterator[RingServer]:
    with RingServer(port=free_port(), host=HOST, announce=False) as server:  # some tests restart a ring on this port
        yield server


@pytest.fixture
def ring(server: RingServer) -> Iterator[RemoteSpace]:
    with Client(server=default_server) as client:
        yield RingFinger([HOST], server.port, client=client).lookup_ring_any()


# Script prefix that finds the ring on the port in argv[1].
RING = f"""
import sys, threading
from discovery.rings import RingFinger
from discovery.remote import *
ring = RingFinger(["{HOST}"], int(sys.argv[1])).lookup_ring_any({DEADLINE})
"""
RING_SERVER = f"""
import sys, threading
from discovery.rings import RingServer
server = RingServer(port=int(sys.argv[1]), host="{HOST}", announce=False).start()
print(server.port, flush=True)
threading.Event().wait()
"""


def waiting(server: RingServer) -> int:
    """Return the number of waiting requests."""
    return len(server.space._state.takers) + len(server.space._state.readers)


def test_write_read_take(ring: RemoteSpace) -> None:
    for tuple_ in [("a", 1), ["a", 2], {"name": "a", "n": 3}]:
        ring.write(tuple_)
    assert ring.read(("a", None)) == ("a", 1)
    assert ring.read_all(("a", None)) == [("a", 1), ("a", 2)]
    assert ring.take(("a", None)) == ("a", 1)
    assert ring.take({"name": "a", "n": int}) == {"name": "a", "n": 3}
    assert ring.take(("a", None)) == ("a", 2)
    assert ring.read_all(("a", None)) == []


@pytest.mark.parametrize("template", [("x", None), ("x", int), ("x", range(5)), (re.compile("^x"), None), (str, 3)])
def test_templates_match_remotely(ring: RemoteSpace, template: Any) -> None:
    ring.write(("x", "three"))
    ring.write(("x", 3))
    expected = [("x", 3)] if template[1] is not None else [("x", "three"), ("x", 3)]
    assert ring.read_all(template) == expected


def test_unserializable_templates_and_tuples_are_rejected(ring: RemoteSpace) -> None:

    class Even:
        def matches(self, value: object) -> bool:
            return value == 2

    for template in [(Even(),), (Even,)]:
        with pytest.raises(CannotTravel, match="Even"):
            ring.read(template, 0)
    with pytest.raises(CannotTravel, match="object"):
        ring.write((object(),))
    with pytest.raises(CannotTravel, match="object"):
        ring.read_all((object(),), skip=True)


def test_errors_match_those_of_a_local_space(ring: RemoteSpace) -> None:
    with pytest.raises(RequestExpired):
        ring.read(("nothing",), 0)
    with pytest.raises(RequestExpired):
        ring.take(("nothing",), 0.01)
    with pytest.raises(BadTuple):
        ring.write("text")
    with pytest.raises(BadTemplate):
        ring.read("text")
    with pytest.raises(BadTime):
        ring.write((1,), -1)
    with pytest.raises(ValueError, match="'explode'"):
        ring.notify("explode", (1,))  # type: ignore[arg-type]


def test_write_all_is_ordered_and_atomic(ring: RemoteSpace) -> None:
    entries = ring.write_all([("n", number) for number in range(1000)])
    assert ring.read_all(("n", range(3))) == [("n", 0), ("n", 1), ("n", 2)]
    assert entries[1].cancel()
    assert ring.read_all(("n", range(3))) == [("n", 0), ("n", 2)]
    with pytest.raises(BadTuple):
        ring.write_all([("m", 1), "text"])
    assert ring.read_all(("m", None)) == []


def test_take_all_and_taking_all(ring: RemoteSpace, server: RingServer) -> None:
    ring.write_all([*(("n", number) for number in range(5)), {"n": 5}])
    assert ring.take_all(("n", None), 2) == [("n", 0), ("n", 1)]
    with suppress(LookupError), ring.taking_all(("n", None)) as held:
        assert held == [("n", 2), ("n", 3), ("n", 4)]
        assert ring.read_all(("n", None)) == []
        raise LookupError
    until(lambda: len(ring.read_all(("n", None))) == 3)
    assert ring.take_all(("n", None), 0) == []
    assert ring.take_all(("n", None)) == [("n", 2), ("n", 3), ("n", 4)]
    assert ring.take_all(("n", None)) == []
    assert ring.take_all({"n": None}) == [{"n": 5}]
    assert len(server.space) == 0
    with pytest.raises(ValueError, match="-1"):
        ring.take_all(("n", None), -1)


def test_take_all_leaves_tuples_that_do_not_fit_in_the_message(server: RingServer) -> None:
    with RingServer(server.space, 0, host=HOST, max_message=20_000, announce=False) as small, Client() as client:
        ring = RingFinger([HOST], small.port, client=client).lookup_ring_any()
        written = [("text", str(number) * 500) for number in range(100)]
        for fields in written:
            server.space.write(fields)
        taken: list[Any] = []
        while batch := ring.take_all(("text", None)):
            assert len(batch) < len(written)
            taken += batch
        assert taken == written
        server.space.write(("text", object()))
        server.space.write(("text", "sent"))
        with pytest.raises(CannotTravel, match="object"):
            ring.take_all(("text", None))
        assert len(server.space.read_all(("text", None))) == 2


def test_killed_client_puts_back_its_unconfirmed_batch(server: RingServer) -> None:
    server.space.write_all([("job", number) for number in range(5)])
    code = (
        RING + "with ring.taking_all(('job', None), 3) as jobs: print(len(jobs), flush=True); threading.Event().wait()"
    )
    with python(code, str(server.port)) as taker:
        taker.line("3")
        assert server.space.read_all(("job", None)) == [("job", 3), ("job", 4)]
        taker.kill()
        until(lambda: len(server.space.read_all(("job", None))) == 5)
    assert server.space.take_all(("job", None)) == [("job", number) for number in range(5)]


def test_write_wakes_a_blocked_take(ring: RemoteSpace, server: RingServer) -> None:
    taken: list[Any] = []
    threads = [threading.Thread(target=lambda: taken.append(ring.take(("job", None)))) for _ in range(2)]
    for thread in threads:
        thread.start()
    until(lambda: waiting(server) == 2)
    ring.write(("job", 1))
    server.space.write(("job", 2))
    for thread in threads:
        thread.join(DEADLINE)
    assert sorted(taken) == [("job", 1), ("job", 2)]
    assert len(server.space) == 0


def test_waiting_request_can_be_cancelled(ring: RemoteSpace, server: RingServer) -> None:
    request = ring.taking(("never",))
    until(lambda: waiting(server) == 1)
    threading.Timer(0.01, request.cancel).start()
    with pytest.raises(RequestCanceled):
        request.result()
    until(lambda: waiting(server) == 0)


def test_forked_child_cannot_put_back_the_parents_tuple(ring: RemoteSpace) -> None:
    ring.write(("job", 1))
    taking = ring.taking(("job", 1))
    with taking:
        child = os.fork()
        if not child:
            try:
                taking.cancel()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    assert ring.read_all(("job", 1)) == []


def test_move_removes_the_tuple_only_after_the_callback_succeeds(ring: RemoteSpace) -> None:
    ring.write(("job", 1))
    ring.write(("job", 2))

    def fail(taken: Any) -> None:
        assert ring.read_all(("job", None)) == [("job", 2)]
        raise LookupError(taken)

    with pytest.raises(LookupError):
        ring.move(fail, ("job", None))
    until(lambda: len(ring.read_all(("job", None))) == 2)
    moved: list[Any] = []
    assert ring.move(moved.append, ("job", None)) == ("job", 1)
    assert moved == [("job", 1)]
    assert ring.read_all(("job", None)) == [("job", 2)]


def test_entry_can_be_renewed_and_cancelled(ring: RemoteSpace) -> None:
    entry = ring.write(("x",), 1000)
    assert entry.alive
    assert entry.renew(2000)
    assert entry.cancel()
    assert not entry.alive
    assert not entry.renew(10)
    assert not entry.cancel()
    for _ in range(200):
        ring.take(("x",), 0) if ring.write(("x",)).alive else None
    assert not entry.alive


def test_notify_delivers_events_in_order(ring: RemoteSpace) -> None:
    events = ring.notify(None, ("x", None))
    ring.write(("x", 1))
    ring.take(("x", 1))
    ring.write(("x", 2)).cancel()
    assert [tuple(events.get(DEADLINE))[:2] for _ in range(4)] == [
        ("write", ("x", 1)),
        ("take", ("x", 1)),
        ("write", ("x", 2)),
        ("delete", ("x", 2)),
    ]
    with pytest.raises(RequestExpired):
        events.get(0.01)
    assert events.cancel()
    assert [event.kind for event in events] == ["close"]
    with pytest.raises(RequestCanceled):
        events.get()
    assert not events.cancel()


def test_slow_listener_gets_the_missed_count(ring: RemoteSpace, server: RingServer) -> None:
    events = ring.notify("write", ("x", None))
    ring.write_all([("x", number) for number in range(1500)])
    first = events.get(DEADLINE)
    assert first == ("write", ("x", 500), 500)
    assert events.get(DEADLINE) == ("write", ("x", 501), 0)
    events.cancel()


def test_event_stream_expires(ring: RemoteSpace) -> None:
    assert [event.kind for event in ring.notify("write", ("x",), 0.01)] == ["close"]


def test_killed_listener_is_removed_from_the_server(server: RingServer) -> None:
    code = RING + "events = ring.notify('write', ('x',)); print('listening', flush=True); events.get()"
    with python(code, str(server.port)) as listener:
        listener.line("listening")
        assert len(server.space._state.listeners) == 1
        listener.kill()
        until(lambda: len(server.space._state.listeners) == 0)


def test_ring_calls_remote_renewers(server: RingServer, ring: RemoteSpace) -> None:
    seen: list[Any] = []

    class Limited:
        def renew(self, stored: Any) -> float | bool:
            seen.append(stored)
            return 0.02 if len(seen) < 4 or not read.is_set() else False

    read = threading.Event()
    entry = ring.write(("x", 1), Limited())
    assert ring.read(("x", None)) == ("x", 1)
    read.set()
    # The entry can look dead earlier, until a late renewal revives it.
    until(lambda: len(seen) >= 4 and not entry.alive)
    assert set(seen) == {("x", 1)}
    assert ring.write(("y",), SimpleRenewer(60)).alive


def test_tuple_expires_when_its_writer_is_killed(ring: RemoteSpace, server: RingServer) -> None:
    code = f"{RING}\nfrom discovery.tuples import SimpleRenewer\n"
    code += "ring.write(('x',), SimpleRenewer(0.2)); print('written')\n"
    code += "threading.Event().wait()"
    with python(code, str(server.port)) as writer:
        writer.line("written")
        until(lambda: ring.read_all(("x",)) == [("x",)])  # a late renewal hides the tuple briefly
        writer.kill()
        until(lambda: ring.read_all(("x",)) == [])


class Hello:
    def say_hello(self) -> str:
        return f"hello from {os.getpid()}"


def test_object_in_a_tuple_is_callable_from_another_process(ring: RemoteSpace, server: RingServer) -> None:
    hello = Hello()
    serve(hello)
    ring.write(("name", "Hello", hello, "says hello"))
    with python(RING + "print(ring.read(('name', 'Hello', None, None))[2].say_hello())", str(server.port)) as client:
        assert client.result() == (0, f"hello from {os.getpid()}")


def test_killed_server_fails_every_waiting_request() -> None:
    with python(RING_SERVER, "0") as process, Client() as client:
        ring = RingFinger([HOST], int(process.line()), client=client).lookup_ring_any()
        events = ring.notify("write", ("x",))
        failed: list[bool] = []

        def wait(what: Any) -> None:
            with pytest.raises(ConnectionLost):
                what()
            failed.append(True)

        waits = [lambda: ring.read(("x",)), lambda: ring.take(("x",)), events.get]
        threads = [threading.Thread(target=wait, args=(what,)) for what in waits]
        for thread in threads:
            thread.start()
        assert ring.read_all(("x",)) == []
        process.kill()
        start = time.monotonic()
        for thread in threads:
            thread.join(DEADLINE)
        assert len(failed) == 3
        assert time.monotonic() - start < SOON


def test_closing_a_ring_cancels_requests_but_keeps_a_shared_space(server: RingServer, ring: RemoteSpace) -> None:
    space = TupleSpace()
    with RingServer(space, 0, host=HOST, announce=False) as other, Client() as client:
        request = RingFinger([HOST], other.port, client=client).lookup_ring_any().taking(("x",))
        until(lambda: waiting(other) == 1)
        other.close()
        until(lambda: waiting(other) == 0)
        with pytest.raises(ConnectionLost):
            request.result()
        space.write(("x",))
        assert space.take(("x",), 0) == ("x",)


def test_killed_waiting_taker_loses_no_tuple(server: RingServer) -> None:
    with python(RING + "print('waiting', flush=True); ring.take(('job',))", str(server.port)) as taker:
        until(lambda: waiting(server) == 1)
        taker.kill()
        until(lambda: waiting(server) == 0 and not server._server._connections)
    server.space.write(("job",))
    assert server.space.take(("job",), 0) == ("job",)


INVALID_CALLS = [
    ("write", ["text", None]),
    ("write", [("x",), "soon"]),
    ("write", [("x",)]),
    ("write", [{1: 2}, None]),
    ("write_all", [None, None]),
    ("reading", [None, 0]),
    ("taking", [("x",), "never"]),
    ("taking", [("x",), -1]),
    ("taking_all", [("good",), -1]),
    ("taking_all", [("good",), "many"]),
    ("taking_all", [None, 1]),
    ("notify", ["write", 3, None, 10]),
    ("notify", ["write", ("x",), None, "many"]),
    ("notify", ["write", ("x",), None, -1]),
    ("entry", [0, "__class__", None]),
    ("entry", [[], "alive", None]),
    ("read_all", []),
    ("_space", []),
    ("close", []),
]


@pytest.mark.parametrize(("method", "arguments"), INVALID_CALLS)
def test_invalid_calls_leave_the_space_unchanged(
    ring: RemoteSpace, server: RingServer, method: str, arguments: list[Any]
) -> None:
    ring.write(("good",))
    with pytest.raises(Exception):  # noqa: B017, PT011 - the type depends on the call
        ring._client.call(ring.address, method, arguments)
    assert ring.take(("good",), 0) == ("good",)
    assert (len(server.space), waiting(server), len(server.space._state.listeners)) == (0, 0, 0)


class EndlessStream(Stream):
    def next_batch(self) -> list[Any]:
        return [1]

    def cancel(self) -> None:
        pass


class FakeRing:
    """A ring that responds to every request with a fixed value."""

    def __init__(self, answer: Any) -> None:
        self.answer = answer

    def identity(self) -> str:
        return "odd"

    def reading(self, template: Any, timeout: float) -> Any:
        return self.answer

    taking = taking_all = reading


@pytest.mark.parametrize("answer", [EndlessStream(), 5, "text", None, ["list"]])
def test_response_that_is_not_a_tuple_raises_bad_message(answer: Any) -> None:
    with Server(HOST) as server, Client() as client:
        server.serve(FakeRing(answer), "ring")
        ring = RingFinger([f"{HOST}:{server.port}"], client=client).lookup_ring_any()
        for ask in (ring.read, ring.take, ring.take_all):
            with pytest.raises(BadMessage, match="Expected tuple"):
                ask(("x",), 1)


TAKER = f"""
import os, sys, threading
from discovery.rings import RingFinger
def run(port, path, how):
    ring = RingFinger(["{HOST}"], int(port)).lookup_ring_any({DEADLINE})
    log = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    def done(job): os.write(log, b"%d\\n" % job[1])
    pause = threading.Event().wait  # or batches would drain the space before the kill
    while True:
        if how == "move":
            ring.move(done, ("job", None))
        elif how == "take":
            done(ring.take(("job", None)))
        elif how == "take_all":
            for job in ring.take_all(("job", None), 7):
                done(job)
                pause(0.0002)
        else:
            with ring.taking_all(("job", None), 7) as held:
                for job in held:
                    done(job)
                    pause(0.0002)
"""


@pytest.mark.parametrize(("method", "size"), [("take", 1), ("move", 1), ("take_all", 7), ("taking_all", 7)])
def test_killed_takers_never_duplicate_or_lose_jobs(server: RingServer, tmp_path: Path, method: str, size: int) -> None:
    """A tuple that `take` already delivered dies with the process. One that `move` was still handling is put back."""
    job_count, kills = 500, 10
    jobs = job_count * kills
    log = tmp_path / "done"
    log.touch()
    events = server.space.notify("take", ("job", None), limit=jobs)
    with crowd(TAKER, str(server.port), str(log), method) as takers:
        for kill in range(kills):
            # Refill, however many the previous taker consumed.
            server.space.write_all([("job", kill * job_count + number) for number in range(job_count)])
            before, taker = log.stat().st_size, takers.start()
            until(lambda before=before: log.stat().st_size > before)  # type: ignore[misc]
            threading.Event().wait(0.001 * (kill * 7 % 13))
            takers.kill(taker)
    until(lambda: not server._server._connections)
    done = [int(line) for line in log.read_text().split()]
    left = [number for _, number in server.space.read_all(("job", None))]
    delivered = [events.get(0).tuple[1] for _ in range(jobs - len(left))]
    assert sorted(delivered + left) == list(range(jobs))  # every job is in exactly one place
    assert left == sorted(left)
    if method.startswith("take"):
        assert len(set(done)) == len(done)
        assert set(done) <= set(delivered)
        assert len(delivered) - len(done) <= size * kills  # in flight at each kill
    else:
        assert set(delivered) <= set(done)
        assert len(done) - len(delivered) <= size * kills  # in flight at each kill, and so processed twice


class Relay:
    """A TCP proxy that cuts the connection after a set number of bytes in one direction."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._listener = socket.create_server((HOST, 0))
        self.port = self._listener.getsockname()[1]
        self.left = {"up": 0, "down": 0}

    def carry(self) -> threading.Thread:
        """Relay one connection on a new thread."""
        thread = threading.Thread(target=self._carry)
        thread.start()
        return thread

    def _carry(self) -> None:
        with self._listener.accept()[0] as client, socket.create_connection((HOST, self._port)) as server:
            while ready := select.select([client, server], [], [], DEADLINE)[0]:
                for source in ready:
                    direction, target = ("up", server) if source is client else ("down", client)
                    data = source.recv(65536)[: self.left[direction]]
                    target.sendall(data)
                    self.left[direction] -= len(data)
                    if not data or not self.left[direction]:
                        return

    def close(self) -> None:
        self._listener.close()


@pytest.mark.parametrize("many", [False, True], ids=["one", "many"])
@pytest.mark.parametrize("direction", ["up", "down"])
def test_take_reports_its_outcome_wherever_the_connection_is_cut(
    server: RingServer, direction: str, many: bool
) -> None:
    """The outcome is "taken", "not taken" or "uncertain", and must agree with the state of the space."""
    relay = Relay(server.port)
    outcomes = []
    for count in range(1, 700, 11):
        jobs = [("job", count + number) for number in range(3 if many else 1)]
        server.space.write_all(jobs)
        expected: Any = jobs if many else jobs[0]
        relay.left = {"up": 10**9, "down": 10**9} | {direction: count}
        thread = relay.carry()
        with Client() as client:
            ring = RemoteSpace(client, Address("ring", HOST, relay.port))
            try:
                assert (ring.take_all if many else ring.take)(("job", int)) == expected
                outcome, value = "taken", None
            except ConnectionLost as exc:
                outcome, value = "uncertain" if exc.maybe_executed else "not taken", exc.value
        assert value == (expected if outcome == "uncertain" else None)
        thread.join(DEADLINE)
        until(lambda: not server._server._connections)
        left = server.space.read_all(("job", None))
        assert left == {"taken": [], "not taken": jobs}.get(outcome, left)
        assert left in ([], jobs)
        server.space.take_all(("job", None))
        outcomes.append(outcome)
    relay.close()
    assert sorted(set(outcomes)) == ["not taken", "taken", "uncertain"]
    assert outcomes == sorted(outcomes, key=["not taken", "uncertain", "taken"].index)


COUNTER = f"""
import sys
from discovery.rings import RingFinger
def run(port):
    ring = RingFinger(["{HOST}"], int(port)).lookup_ring_any({DEADLINE})
    ring.write(("ready",))
    ring.read(("go",))
    for _ in range(40):
        _, count = ring.take(("counter", None))
        ring.write(("counter", count + 1))
"""


def test_ten_processes_share_a_counter_without_lost_updates(server: RingServer, ring: RemoteSpace) -> None:
    ring.write(("counter", 0))
    with crowd(COUNTER, str(server.port)) as processes:
        for _ in range(10):
            processes.start()
        until(lambda: len(ring.read_all(("ready",))) == 10)
        ring.write(("go",))
        until(lambda: not processes.running())
    assert ring.take(("counter", None)) == ("counter", 400)


HUNDRED_TAKERS = (
    RING.replace("int(sys.argv[1])", "int(sys.argv[1]), client=Client(connect_timeout=60)")
    + """
taken = []
threads = [threading.Thread(target=lambda: taken.append(ring.take(("job", None))[1])) for _ in range(100)]
for thread in threads: thread.start()
for thread in threads: thread.join()
print(sorted(taken))
"""
)


def idle() -> bool:
    """Return whether this process uses almost no CPU for 0.2 s."""
    busy = time.process_time()
    threading.Event().wait(0.2)
    return time.process_time() - busy < 0.02


def test_two_hundred_takers_wait_without_polling(server: RingServer, ring: RemoteSpace) -> None:
    with python(HUNDRED_TAKERS, str(server.port)) as one, python(HUNDRED_TAKERS, str(server.port)) as other:
        until(lambda: waiting(server) == 200)
        until(idle, "the server to be idle")
        ring.write_all([("job", number) for number in range(200)])
        outputs = [process.result() for process in (one, other)]
    assert [code for code, _ in outputs] == [0, 0]
    assert sorted(number for _, output in outputs for number in json.loads(output)) == list(range(200))


def test_finger_yields_each_ring_once(server: RingServer) -> None:
    with RingServer(port=0, host=HOST, announce=False) as second, Client() as client:
        finger = RingFinger([HOST, "localhost", f"{HOST}:{second.port}"], server.port, client=client)
        assert finger.primary is None
        found = [ring.identity for ring in finger.rings(DEADLINE)]
        assert sorted(found) == sorted([server.identity, second.identity])
        assert finger.lookup_ring_any() is finger.primary
        assert RingFinger.primary([HOST], second.port).identity == second.identity


def test_finger_finds_rings_on_its_port_over_mdns() -> None:
    with RingServer(port=0, host=HOST) as server, RingServer(port=0, host=HOST), Client() as client:
        finger = RingFinger(["<broadcast>"], server.port, client=client, interfaces=[HOST])
        start = time.monotonic()
        assert finger.lookup_ring_any(DEADLINE).identity == server.identity
        assert time.monotonic() - start < SOON
        assert until(lambda: [ring.identity for ring in finger]) == [server.identity]
    with pytest.raises(RingNotFound, match=f"port {server.port} of the local network"):
        finger.lookup_ring_any(0.3)


def test_finger_finds_a_ring_that_starts_during_the_search() -> None:
    port = free_port()
    later = RingServer(port=port, host=HOST)
    begin = threading.Timer(0.3, later.start)
    begin.start()
    with Client() as client:
        finger = RingFinger(["<broadcast>"], port, client=client, interfaces=[HOST])
        assert finger.lookup_ring_any(DEADLINE).identity == later.identity
    begin.join(DEADLINE)  # the ring can be found before start() returns
    later.close()


def test_ring_not_found_lists_hosts_and_errors() -> None:
    with pytest.raises(RingNotFound, match=r"127\.0\.0\.1:1, localhost:2.*refused"):
        RingFinger([HOST, "localhost:2"], 1).lookup_ring_any(60)  # returns as soon as both refuse
    with pytest.raises(RingNotFound, match="empty host list"):
        RingFinger([]).lookup_ring_any(1)
    assert list(RingFinger([HOST], 1)) == []


@pytest.mark.parametrize("host", ["", "a b", "h:", "h:x", "h:0", "h:65536", "[::1", "::1]", "[]:7", "h]:7", "[::1]7"])
def test_malformed_ring_address_is_rejected(host: str) -> None:
    with pytest.raises(BadAddress, match="HOST:PORT"):
        RingFinger([HOST, host])


@pytest.mark.parametrize(
    ("host", "place"),
    [
        ("h", ("h", 7)),
        ("h:1", ("h", 1)),
        ("::1", ("::1", 7)),
        ("[::1]", ("::1", 7)),
        ("[fe80::1%lo]:2", ("fe80::1%lo", 2)),
    ],
)
def test_ring_address_port_is_optional(host: str, place: tuple[str, int]) -> None:
    assert RingFinger([host], 7)._address(host)[1:] == place


def test_unresponsive_ring_times_out() -> None:
    with socket.create_server((HOST, 0)) as silent, pytest.raises(RingNotFound):
        RingFinger([HOST], silent.getsockname()[1]).lookup_ring_any(0.1)


SERVICE = f"""
import sys, threading
from discovery.rings import Registration
from discovery.rings import RingFinger
class Logger:
    def info(self, text): sys.stdout.write(f"logged {{text}}\\n")  # one write, so threads cannot interleave
finger = RingFinger(["{HOST}"], int(sys.argv[1]))
with Registration(Logger(), description="logs", finger=finger, period=0.5, retry=0.05) as registration:
    while True:
        registration.wait()
        sys.stdout.write("registered\\n")
        while registration.wait(0): threading.Event().wait(0.01)
"""


def test_service_registers_again_after_the_ring_restarts() -> None:
    with python(RING_SERVER, str(free_port())) as ring_server:
        port = ring_server.line()
        with python(SERVICE, port) as service:
            service.line("registered")
            finger = RingFinger([HOST], int(port))
            find("Logger", finger=finger, timeout=DEADLINE).info("one")
            service.line("logged one")
            ring_server.kill()
            with python(RING_SERVER, port) as again:
                again.line(port)
                find("Logger", finger=finger, timeout=DEADLINE).info("two")
                service.line("logged two")
                ((host, (registered,)),) = until(lambda: services(finger, DEADLINE)).items()
                assert host
                assert isinstance(registered[2], Proxy)
                assert registered[:2] + registered[3:] == ("name", "Logger", "logs")


def test_paused_service_is_dropped_and_returns_on_resume(server: RingServer, ring: RemoteSpace) -> None:
    anything = ("name", "Logger", None, None)
    with python(SERVICE, str(server.port)) as service:
        assert ring.read(anything, DEADLINE)
        os.kill(service.popen.pid, signal.SIGSTOP)
        start = time.monotonic()
        until(lambda: ring.read_all(anything) == [])
        assert time.monotonic() - start < SOON
        os.kill(service.popen.pid, signal.SIGCONT)
        until(lambda: ring.read_all(anything))
        service.kill()
        until(lambda: ring.read_all(anything) == [])


def test_closing_a_registration_removes_the_service(server: RingServer) -> None:
    finger = RingFinger([HOST], server.port)
    with Registration(Hello(), "Greeter", finger=finger) as greeter:
        assert greeter.wait(DEADLINE)
        assert find("Greeter", finger=finger).say_hello() == f"hello from {os.getpid()}"
    assert len(server.space) == 0
    assert "Greeter" in repr(greeter)


def test_registration_can_be_closed_between_steps(server: RingServer) -> None:
    greeter = Registration(Hello(), "Greeter", finger=RingFinger([HOST], server.port))
    stay, stop = greeter._follow, greeter._stopped
    greeter._follow = lambda *ring: stay(*ring) if stop.is_set() else stop.wait(DEADLINE)  # type: ignore[method-assign]
    with greeter:
        assert greeter.wait(DEADLINE)
    assert len(server.space) == 0


def test_registration_logs_ring_loss_and_recovery_once(server: RingServer, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "discovery")
    finger, tried = RingFinger([HOST], server.port), []

    def count_logged(text: str) -> int:
        return sum(text in record.getMessage() for record in caplog.records)

    def lookup(timeout: float = 5, *, stop: Stop | None = None) -> RemoteSpace:
        tried.append(timeout)
        return RingFinger.lookup_ring_any(finger, DEADLINE, stop=stop)  # returns as soon as the port refuses

    finger.lookup_ring_any = lookup  # type: ignore[method-assign]
    with Registration(Hello(), "Greeter", finger=finger, retry=0.05) as greeter:
        assert greeter.wait(DEADLINE)
        server.close()
        until(lambda: len(tried) >= 6)
        with RingServer(port=server.port, host=HOST, announce=False):
            assert greeter.wait(DEADLINE)
            assert (count_logged("Greeter is not registered"), count_logged("Greeter is registered")) == (1, 2)


def test_closing_a_registration_interrupts_its_backoff(server: RingServer, monkeypatch: pytest.MonkeyPatch) -> None:
    lost = threading.Event()
    monkeypatch.setattr(registration, "retry_forever", partial(registration.retry_forever, first=3600.0))
    greeter = Registration(Hello(), "Greeter", finger=RingFinger([HOST], server.port), retry=3600.0)
    failed = greeter._log_failure
    greeter._log_failure = lambda error, attempt: (failed(error, attempt), lost.set())  # type: ignore[assignment, method-assign]
    greeter.start().wait(DEADLINE)
    server.close()
    assert lost.wait(DEADLINE)
    closing = threading.Thread(target=greeter.close, daemon=True)
    closing.start()
    closing.join(DEADLINE)
    assert not closing.is_alive()


def test_stop_aborts_a_search() -> None:
    stop = Stop()
    with socket.create_server((HOST, 0)) as silent, ThreadPoolExecutor(1) as pool:
        finger = RingFinger([HOST], silent.getsockname()[1])
        search = pool.submit(finger.lookup_ring_any, 2 * DEADLINE, stop=stop)
        until(lambda: stop._calls)
        stop.set()
        with pytest.raises(RingNotFound):
            search.result(DEADLINE)
        with pytest.raises(RingNotFound):
            pool.submit(finger.lookup_ring_any, 2 * DEADLINE, stop=stop).result(DEADLINE)
    assert not stop._calls


def test_stale_entry_cannot_affect_a_restarted_ring(server: RingServer, ring: RemoteSpace) -> None:
    entries = [ring.write(("x", number)) for number in range(5)]
    server.close()
    with RingServer(port=server.port, host=HOST, announce=False) as again:
        board = RingFinger([HOST], again.port).lookup_ring_any()
        for number in range(10):
            board.write(("y", number))
        assert [entry.renew(10) or entry.alive or entry.cancel() for entry in entries] == [False] * 5
        assert len(again.space) == 10
