"""`politics doctor` against real stores, and against servers that only look like memcached."""

import contextlib
import json
import re
import socket
import socketserver
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from pymemcache import Client

from election import Candidate, LeasePolicy, look, open_register
from election.clock import wall_ms
from election.record import State
from election.stores.memcached.register import MemcachedRegister
from politics import TokenWorker
from politics.ops.doctor import checks
from politics.ops.doctor.clocks import TimedRead, seconds_until_renewal
from politics.ops.doctor.findings import Level
from politics.ops.doctor.memcached import DROP_COUNTERS, ClockTick, MemcachedServer, check_memcached_server
from politics.ops.doctor.network_probe import measure_network
from politics.ops.doctor.probe import MAX_COMPARED, measure_memcached, read_held_leases
from tests.support.commands import Result, politics
from tests.support.overview import leave_locks
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("network")  # some tests flood mDNS while others query it

Finding = dict[str, str]

HEALTHY_STATS = dict.fromkeys(("pid", "uptime", "curr_items", "total_items"), "100") | dict.fromkeys(
    ("cmd_flush", *DROP_COUNTERS), "0"
)


@pytest.fixture(autouse=True)
def _(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the slow clock comparison, and ignore any store configured in the environment."""
    monkeypatch.setattr(checks, "CLOCK_SAMPLE_SECONDS", 0.0)
    monkeypatch.delenv("POLITICS_STORE", raising=False)


def run(*options: str, **environment: str) -> Result:
    """Run the doctor on an absent interface, so that it does not discover the workers of other tests."""
    return politics("doctor", *options, **{"POLITICS_INTERFACES": "203.0.113.1"} | environment)


def doctor(*options: str, **environment: str) -> tuple[int, list[Finding]]:
    """Return the exit status and the findings."""
    result = run("--json", *options, **environment)
    assert result.out, result.err
    return result.status, json.loads(result.out)


def of_level(level: str, findings: list[Finding], about: str = "") -> str:
    """Join the texts of the findings with this level whose subject contains `about`."""
    return "\n".join(
        finding["text"] for finding in findings if finding["level"] == level and about in finding["subject"]
    )


def test_ctrl_c_aborts_the_measurements(monkeypatch: pytest.MonkeyPatch) -> None:
    stopped, begun = [], threading.Event()

    def server(register: MemcachedRegister, _seconds: float, stop: threading.Event) -> None:
        if register.port == 1:
            assert begun.wait(DEADLINE)
            raise KeyboardInterrupt
        begun.set()
        stopped.append(stop.wait(DEADLINE))

    monkeypatch.setattr(checks.probe, "measure_memcached", server)
    assert run("--servers", "127.0.0.1:1,127.0.0.1:2").status == 130
    assert stopped == [True]


def test_memcached_with_a_memory_file_is_reported(memcached: Memcached) -> None:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o777)  # memcached may run as another user
        with Memcached("-e", f"{directory}/cache") as server:
            _, findings = doctor("--store", f"{server.url}?timeout=20")
    assert "memory file" in of_level("advice", findings)
    assert "memory file" not in run("--json", "--store", memcached.url).out


def test_healthy_and_unreachable_servers_are_reported_separately(
    memcached: Memcached, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "CLOCK_SAMPLE_SECONDS", 3.2)
    with (
        contextlib.closing(open_register(memcached.url)) as register,
        Candidate(register, "doctor", LeasePolicy(ttl=0.5)).campaign(),
    ):
        # memcached does not list an item while it is being replaced, and the leader's often is.
        register.swap("still", b"", None)
        status, findings = doctor("--store", f"{memcached.url},127.0.0.1:1?timeout=20")
    fine = of_level("fine", findings, memcached.address)
    for text in ("responds in", "version 1.", "politics items: "):
        assert text in fine
    assert "local rate" in fine + of_level("advice", findings, memcached.address)  # inconclusive on a busy host
    assert "; 0 of its" not in fine
    assert "unreachable" in of_level("danger", findings, "127.0.0.1:1")
    assert of_level("danger", findings, memcached.address) == ""
    assert status == 1


def count_our_items(server: Memcached) -> int | None:
    """Return the doctor's count, once the server's crawler is not busy with its own work."""
    register = MemcachedRegister(server.host, server.port, DEADLINE)
    return until(lambda: measure_memcached(register, 0.0, threading.Event()).ours, "a count")


def test_items_are_counted_while_they_move_between_lru_lists() -> None:
    keys = [f"politics:job-{number}" for number in range(4000)]
    with (
        Memcached("-o", "hashpower=13,lru_crawler_sleep=30000") as server,  # items move while the crawler sleeps
        contextlib.closing(Client(server.address, default_noreply=False)) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        client.set_many(dict.fromkeys([*keys, "not-ours"], b"x"))
        for _ in range(3):
            count = pool.submit(count_our_items, server)
            while not count.done():
                client.get_many(keys)  # reading an item makes it move
            assert count.result() == len(keys)


@pytest.mark.parametrize(("options", "version"), [((), "1.5.22"), (("-o", "hashpower=25,no_lru_maintainer"), "")])
def test_items_are_counted_if_the_hash_table_cannot_be_walked(options: tuple[str, ...], version: str) -> None:
    with Memcached(*options, version=version) as server:
        server.ask("set politics:job 0 0 1\r\nx")
        assert count_our_items(server) == 1


def test_store_on_loopback_is_advice(own_memcached: Memcached) -> None:
    status, findings = doctor("--store", f"{own_memcached.url}?timeout=20")
    assert status == 0
    assert "loopback" in of_level("advice", findings, "store")


def test_one_late_tick_is_inconclusive_but_a_slow_clock_is_a_danger() -> None:
    for moments, level in (((0.0, 1.0, 2.2, 3.2), Level.ADVICE), ((0.0, 1.1, 2.2, 3.3), Level.DANGER)):
        ticks = tuple(ClockTick(second, at, at + 0.01) for second, at in enumerate(moments))
        server = MemcachedServer("a:1", round_trips=(0.001,), version="1.6.18", stats=HEALTHY_STATS, ticks=ticks)
        assert {finding.level for finding in check_memcached_server(server, 10.0)} == {level, Level.FINE}


def test_evictions_and_flushes_are_advice_but_stats_reset_is_a_danger(own_memcached: Memcached) -> None:
    own_memcached.fill()
    own_memcached.ask("flush_all")
    store = f"{own_memcached.url}?timeout=20"
    status, findings = doctor("--store", store, "--lease-ttl", "1")
    assert status == 0
    advice = of_level("advice", findings, "memcached")
    assert "items for lack of memory" in advice
    assert "was flushed 1 time," in advice
    for number in range(9):
        own_memcached.ask(f"set item{number} 0 0 1\r\nx")
    own_memcached.ask("stats reset")
    status, findings = doctor("--store", store)
    assert status == 1
    assert "stats reset" in of_level("danger", findings)


@pytest.mark.parametrize("sizes", [(300,), (300, 1)], ids=["for records", "for the doctor too"])
def test_full_memcached_is_the_only_danger(sizes: tuple[int, ...]) -> None:
    with Memcached("-M", "-m", "2", "-I", "512k") as server:
        for size in sizes:
            server.fill("store_no_memory", size)
        status, findings = doctor("--store", f"{server.url}?timeout=20")
    (problem,) = of_level("danger", findings).splitlines()
    assert status == 1
    assert "out of memory" in problem


def test_memcached_that_is_full_only_for_larger_items_is_advice() -> None:
    with Memcached("-M", "-m", "2", "-I", "512k") as server:
        server.fill("store_no_memory", 1000)
        status, findings = doctor("--store", f"{server.url}?timeout=20")
    assert status == 0
    assert "for lack of memory" in of_level("advice", findings, "memcached")


def test_missing_sqlite_file_is_checked_without_being_created(tmp_path: Path) -> None:
    status, findings = doctor("--store", f"sqlite:///{tmp_path}/state/leases.db?prefix=staging")
    assert (status, "does not exist" in of_level("advice", findings, "state/leases.db")) == (0, True)
    tmp_path.chmod(0o777)
    status, findings = doctor("--store", f"sqlite:///{tmp_path}/leases.db")
    assert (status, "world-writable" in of_level("danger", findings)) == (1, True)
    assert list(tmp_path.iterdir()) == []


def test_new_sqlite_file_is_advice_and_an_unusable_path_is_a_danger(tmp_path: Path) -> None:
    (tmp_path / "leases.db").touch(0o600)
    status, findings = doctor("--store", f"sqlite:///{tmp_path}/leases.db")
    assert status == 0
    assert "writable" in of_level("fine", findings, "sqlite")
    assert "one lease (10 s)" in of_level("advice", findings, "sqlite")
    (tmp_path / "file").touch()
    status, findings = doctor("--store", f"sqlite:///{tmp_path}/file/leases.db")
    assert status == 1
    assert "cannot be used" in of_level("danger", findings)


def test_missing_store_is_advice_and_memory_store_is_a_danger(tmp_path: Path) -> None:
    status, findings = doctor(XDG_STATE_HOME=str(tmp_path))
    assert status == 0
    assert "refuse to start" in of_level("advice", findings, "store")
    status, findings = doctor(POLITICS_STORE="memory://")
    assert status == 1
    assert "each process leads" in of_level("danger", findings, "store")


def test_text_output_has_one_line_per_finding_with_its_remedy(tmp_path: Path) -> None:
    (tmp_path / "leases.db").touch(0o600)
    result = run("--store", f"sqlite:///{tmp_path}/leases.db")
    assert result.status == 0
    lines = result.out.splitlines()
    assert all(line.startswith(("fine    ", "advice  ")) for line in lines)
    assert any("-> no action needed" in line for line in lines)


@pytest.fixture
def fake_server() -> Iterator[Callable[[dict[str, Any]], str]]:
    """Start a fake server with a canned response per command. Other commands close the connection."""
    servers = []

    def listen(answers: dict[str, Any]) -> str:
        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                for line in self.rfile:
                    answer = answers.get(line.decode().split()[0])
                    if answer is None:
                        return
                    self.wfile.write(answer.encode() + b"\r\n")

        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        server.daemon_threads = True
        servers.append(server)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        return f"127.0.0.1:{server.server_address[1]}"

    yield listen
    for server in servers:
        server.shutdown()
        server.server_close()


@pytest.mark.parametrize(
    ("answers", "text"),
    [
        ({}, "closed the connection"),
        ({"version": "ERROR", "stats": "ERROR", "ms": "ERROR", "1": "ERROR"}, "identifies as 'ERROR'"),
        ({"version": "VERSION mcrouter 41.0", "stats": "STAT cmd_get 7\r\nEND", "ms": "ERROR"}, "'mcrouter 41.0'"),
        ({"version": "VERSION 1.6.18", "stats": "ERROR", "ms": "ERROR"}, "is not memcached"),
    ],
)
def test_proxy_is_a_danger(fake_server: Callable[[dict[str, Any]], str], answers: dict[str, Any], text: str) -> None:
    status, findings = doctor("--store", f"memcached://{fake_server(answers)}?timeout=20")
    assert status == 1
    assert text in of_level("danger", findings)


def test_slow_server_is_not_mistaken_for_a_proxy(fake_server: Callable[[dict[str, Any]], str]) -> None:
    address = fake_server({"version": "VERSION 1.6.18", "stats": "STAT pid 1", "ms": "ERROR"})
    status, findings = doctor("--store", f"memcached://{address}?timeout=0.2")
    assert status == 1
    assert "timed out" in of_level("danger", findings)
    assert "is not memcached" not in of_level("danger", findings)
    (remedy,) = [finding["remedy"] for finding in findings if finding["level"] == "danger"]
    assert "?timeout=0.8" in remedy
    assert "proxy" not in remedy


def test_load_balancer_over_two_servers_is_a_danger(memcached: Memcached, own_memcached: Memcached) -> None:
    ports = [memcached.port, own_memcached.port]

    def serve(listener: socket.socket) -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            ports.append(ports.pop(0))
            server = socket.create_connection(("127.0.0.1", ports[0]))
            for one, other in ((client, server), (server, client)):
                threading.Thread(target=pump, args=(one, other), daemon=True).start()

    def pump(one: socket.socket, other: socket.socket) -> None:
        with one, other, contextlib.suppress(OSError):
            while data := one.recv(65536):
                other.sendall(data)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=(listener,), daemon=True).start()
        status, findings = doctor("--store", f"memcached://127.0.0.1:{listener.getsockname()[1]}?timeout=20")
        listener.shutdown(socket.SHUT_RDWR)
    assert status == 1
    assert "2 different servers behind one address" in of_level("danger", findings)


def test_clock_skew_of_a_scheduled_leader_is_a_danger(old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("election.cell.wall_ms", lambda: wall_ms() + 90_000)
    options: dict[str, Any] = {"group": "bills", "store": old_store, "lease_ttl": 15.0, "announce": False}
    worker = TokenWorker(schedule="@yearly", **options)
    worker.start(lambda term: None)
    with contextlib.closing(open_register(old_store)) as register:
        until(lambda: (found := look(register, "bills")) and found.state is State.HELD, "a leader")
    status, findings = doctor("--store", old_store)
    worker.stop()
    assert status == 1
    assert re.search(r"leader \S+ is (8\d|90) s ahead", of_level("danger", findings, "wall clock of bills"))


def test_leader_whose_clock_is_behind_is_found_on_a_store_that_is_quick_to_measure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("election.cell.wall_ms", lambda: wall_ms() - 600_000)
    store = f"sqlite:///{tmp_path}/leases.db"
    worker = TokenWorker(group="bills", store=store, schedule="@yearly", announce=False)
    worker.start(lambda term: None)
    try:
        with contextlib.closing(open_register(store)) as register:
            until(lambda: (found := look(register, "bills")) and found.state is State.HELD, "a leader")
        status, findings = doctor("--store", store)
    finally:
        worker.stop()
    assert status == 1
    assert re.search(r"leader \S+ is (5\d\d|600) s behind", of_level("danger", findings, "wall clock of bills"))


@pytest.mark.parametrize(
    ("ttl", "age", "has_members", "expected"),
    [
        (9, 0, False, 4),
        (9, 600, False, 4),
        (60, 600, True, 21),
        (60, 5, True, 0),
        (60, 600, False, 0),
        (900, 999, True, 0),
    ],
)
def test_doctor_waits_long_only_for_a_live_group_that_seems_behind(
    ttl: float, age: float, has_members: bool, expected: float
) -> None:
    with (
        contextlib.closing(open_register(f"memory://wait-{ttl}-{age}-{has_members}")) as register,
        Candidate(register, "bills", LeasePolicy(ttl=ttl)).campaign(),
    ):
        record = look(register, "bills")
    assert record
    read_at = record.at_ms / 1000 + age
    read = TimedRead("bills", record, read_at, read_at)
    assert seconds_until_renewal(read, has_members=has_members) == expected


def test_old_locks_do_not_crowd_out_the_clock_comparison(tmp_path: Path) -> None:
    with contextlib.closing(open_register(f"memory://{tmp_path.name}")) as register:
        leave_locks(register, [f"order {number:03}" for number in range(MAX_COMPARED)])
        with Candidate(register, "zebra").campaign():
            assert [look.group for look in read_held_leases(register, [])] == ["zebra"]


def test_only_configured_interfaces_are_probed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_INTERFACES", "127.0.0.1")
    assert measure_network().links == {"lo": True}
