"""Peer discovery between real processes, over real multicast on loopback."""

import contextlib
import json
import os
import signal
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from discovery.beacon import Announcement, Beacon
from discovery.store_announcements.cells import ROSTER, read_roster
from election import open_register
from election.stores.memory import MemoryRegister
from politics import Peer, TokenWorker
from politics.peers.directory import listening
from politics.peers.membership import Membership
from politics.settings import HEARTBEAT
from tests.support.commands import politics
from tests.support.harness import MakeStage
from tests.support.peer_worker import WORKER
from tests.support.processes import python, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

pytestmark = [pytest.mark.entry_point, pytest.mark.xdist_group("network")]  # these tests flood the network, or query it

TENTH = HEARTBEAT / 10
LONG = "60"
"""Long enough not to expire on a busy host. Needs an old store, which grants a lease without a start-up wait."""
FORKING = """
import os, signal, sys  # each line is one write, as two processes share the output
from politics import TokenWorker

def work(term):
    if not (child := os.fork()):
        os.write(1, f"child hears {worker.peers()}\\n".encode())
        signal.alarm(60)
        signal.pause()
    os.write(1, f"child is {child}\\n".encode())
    term.lost.wait()

worker = TokenWorker(group=sys.argv[1], store=sys.argv[2], lease_ttl=60)
worker.process(work)
"""


@pytest.fixture(autouse=True)
def fast_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    """Speed up heartbeats tenfold, in this process and its children."""
    monkeypatch.setenv("POLITICS_HEARTBEAT", str(TENTH))


@pytest.fixture
def group() -> str:
    """A unique group name."""
    return f"herd {os.getpid()} {os.urandom(4).hex()}"


@pytest.fixture
def worker() -> Iterator[Callable[..., TokenWorker]]:
    """Start workers in threads of the test."""
    started: list[TokenWorker] = []

    def start(**options: Any) -> TokenWorker:
        started.append(TokenWorker(**{"lease_ttl": 1.0} | options))
        started[-1].start(lambda term: None)
        return started[-1]

    yield start
    for started_worker in started:
        started_worker.stop()


def pids(peers: tuple[Peer, ...] | list[Peer]) -> set[int]:
    return {peer.pid for peer in peers}


def status(*options: str, **environment: str) -> tuple[int, str, str]:
    """Return the exit status, stdout and stderr of `politics status`."""
    return politics("status", *options, **environment)


def row(group: str, *options: str, members: int = 1) -> dict[str, Any]:
    """Return a group's row of `politics status --json`, once it lists `members` members with a known store."""

    def found() -> list[dict[str, Any]]:
        rows = [row for row in json.loads(status("--json", *options)[1]) if row["group"] == group]
        return [row for row in rows if sum(bool(member["store"]) for member in row["members"]) >= members]

    (only,) = until(found)
    return only


@pytest.mark.multicast
def test_killed_leader_expires_although_its_forked_child_lives(group: str, old_store: str) -> None:
    with listening() as discovered, python(FORKING, group, old_store) as leader:
        assert leader.line("child hears") == "child hears ()"
        child = int(leader.line("child is").split()[-1])
        try:
            with python(WORKER, LONG, group, old_store) as standby:

                def ours() -> list[Peer]:
                    return [peer for peer in discovered() if peer.group == group]

                both = {(leader.popen.pid, True), (standby.popen.pid, False)}
                until(
                    lambda: {(peer.pid, peer.leads) for peer in ours() if peer.store} == both, "both, with their store"
                )
                until(lambda: len({peer.store for peer in ours()}) == 1, "one store")
                leader.kill()
                until(lambda: pids(ours()) == {standby.popen.pid}, "the dead to be forgotten")
        finally:
            os.kill(child, signal.SIGKILL)


@pytest.mark.multicast
def test_peers_lists_other_running_members_of_the_group(group: str, worker: Callable[..., TokenWorker]) -> None:
    one, two = (worker(group=group, store="memory://peers") for _ in range(2))
    worker(group=f"{group}+", store="memory://peers")
    # Read each list once: on a busy host, a peer may expire between two calls.
    seen_by_one = until(one.peers, "the second worker")
    seen_by_two = until(two.peers, "the first worker")
    assert len({*seen_by_one, *seen_by_two}) == 2
    assert {(peer.group, peer.pid) for peer in seen_by_one} == {(group, os.getpid())}
    two.stop()
    assert two.peers() == ()
    until(lambda: one.peers() == (), "the goodbye")
    two.start(lambda term: None)
    until(one.peers, "the return")


def test_stop_withdraws_from_the_store_before_returning(
    group: str, own_memcached: Memcached, worker: Callable[..., TokenWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("politics.peers.directory.GOODBYE_TIMEOUT_SECONDS", DEADLINE)
    with contextlib.closing(open_register(own_memcached.url)) as register:

        def announced() -> int:
            cell = register.read(ROSTER)
            return len(read_roster(cell.data if cell else b"").revisions)

        member = worker(group=group, store=register)
        until(lambda: member.peers() or announced())  # peers() also publishes this member in the store
        member.stop()
        assert announced() == 0


@pytest.mark.multicast
def test_graceful_handover_does_not_wait_for_the_next_poll(make_stage: MakeStage, tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/store.db"
    with contextlib.closing(open_register(store)) as register:
        register.identity()
    with contextlib.closing(sqlite3.connect(tmp_path / "store.db")) as db, db:
        db.execute("UPDATE store SET born = -1000")  # old enough for an immediate election
    stage = make_stage(store, lease_ttl=60.0, poll_every=60.0)
    stage.start()
    leader, _ = stage.elected()
    (standby,) = stage.start()
    with listening() as discovered:
        until(lambda: {leader.pid, standby.pid} <= pids(discovered()), "both")
        at = leader.send(signal.SIGTERM)
        assert stage.elected(after=at)[0] is standby
        until(lambda: leader.pid not in pids(discovered()), "the goodbye")


@pytest.mark.multicast
def test_split_is_reported_by_both_workers_and_by_status_and_doctor(group: str, tmp_path: Path) -> None:
    one, other = (f"sqlite:///{tmp_path}/{name}.db" for name in ("one", "other"))
    with python(WORKER, LONG, group, one) as first, python(WORKER, LONG, group, other) as second:
        for process, peer in ((first, second), (second, first)):
            assert f":{peer.popen.pid} uses another store" in process.line("ERROR")
        found = row(group, members=2)
        assert found["split"]
        assert {member["pid"] for member in found["members"]} == {first.popen.pid, second.popen.pid}
        assert len({member["store"] for member in found["members"]}) == 2
        until(lambda: "split brain" in status(group, "--store", one)[1])
        expected = f"peers of {group}: use 2 stores"
        ended = until(
            lambda: ended if expected in (ended := politics("doctor", "--store", one)).out else None, expected
        )
        assert ended.status == 1
        assert [process.lines.count(process.line("ERROR")) for process in (first, second)] == [1, 1]


@pytest.mark.multicast
def test_store_restart_is_not_reported_as_a_split(
    group: str, own_memcached: Memcached, worker: Callable[..., TokenWorker], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("POLITICS_HEARTBEAT", str(HEARTBEAT / 2))  # slow enough to tolerate a stalled worker
    command = (WORKER, "1", group, own_memcached.url)
    with python(*command) as first, python(*command) as second, listening() as discovered:

        def named() -> set[str]:
            return {peer.store for peer in discovered() if peer.group == group}

        before = until(lambda: found if len(found := named()) == 1 and "" not in found else None, "a store")
        own_memcached.restart()
        newcomer = worker(group=group, store=own_memcached.url)
        until(lambda: len(newcomer.peers()) == 2 and len(named()) == 1 and named() != before, "another store")
        assert [line for process in (first, second) for line in process.lines if "SPLIT" in line] == []


@pytest.mark.multicast
def test_unannounced_worker_leads_but_has_no_peers(group: str, worker: Callable[..., TokenWorker]) -> None:
    elected = threading.Event()

    class Silent(TokenWorker):
        announce = False

        def on_elected(self, term: object) -> None:
            elected.set()

    silent = Silent(group=group, store="memory://peers", lease_ttl=60.0, sticky=True)
    silent.start(lambda term: None)
    assert elected.wait(DEADLINE)
    loud = worker(group=group, store="memory://peers", lease_ttl=60.0)
    with listening() as discovered:
        us = until(lambda: [peer for peer in discovered() if peer.group == group], "the other")
    assert [peer.leads for peer in us] == [False]
    assert silent.peers() == loud.peers() == ()
    silent.stop()


def test_missing_multicast_logs_one_warning_and_the_election_continues(group: str, old_store: str) -> None:
    command = ("env", "POLITICS_INTERFACES=203.0.113.1", sys.executable, "-uc", WORKER)
    with running(*command, LONG, group, old_store, old_store) as process:
        process.line(f"{group}: elected leader")
        process.line(f"{group}+: elected leader")
        process.line("peer discovery is unavailable")
        process.popen.terminate()
        code, output = process.result()
    assert code == 0
    warnings = [line for line in output.splitlines() if line.startswith("WARNING") and "was interrupted" not in line]
    assert ["203.0.113.1" in line for line in warnings] == [True]


@pytest.mark.multicast
def test_announcing_resumes_after_an_internal_error(
    group: str, worker: Callable[..., TokenWorker], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    update, broken = Membership.update, threading.Event()

    def failing(self: Membership, beacon: Beacon) -> Announcement:
        if broken.is_set():
            broken.clear()
            raise ZeroDivisionError
        return update(self, beacon)

    monkeypatch.setattr(Membership, "update", failing)
    monkeypatch.setattr("politics.peers.directory.MULTICAST_RETRY_SECONDS", 0.05)
    worker(group=group, store="memory://peers", lease_ttl=60.0)
    for _ in range(2):
        with listening() as discovered:
            until(lambda discovered=discovered: [peer for peer in discovered() if peer.group == group], "the worker")  # type: ignore[misc]
        broken.set()
        until(lambda: not broken.is_set())
    with listening() as discovered:
        until(lambda: [peer for peer in discovered() if peer.group == group], "the worker once more")
    assert caplog.text.count("peer discovery is unavailable") == 1
    assert "in failing" in caplog.text


@pytest.mark.multicast
def test_hanging_identity_request_does_not_block_the_worker(group: str, worker: Callable[..., TokenWorker]) -> None:
    release = threading.Event()

    class Stuck(MemoryRegister):
        def identity(self) -> str:
            release.wait()
            return "stuck"

    try:
        stuck = worker(group=group, store=Stuck())
        with listening() as discovered:
            until(lambda: [peer for peer in discovered() if peer.group == group and not peer.store], "the announcement")
        stuck.stop()
        assert not stuck.peers()
    finally:
        release.set()


@pytest.mark.multicast
def test_status_lists_discovered_groups_with_any_store(group: str, old_memcached: Memcached) -> None:
    with python(WORKER, "5", group, old_memcached.url, old_memcached.url) as process:
        process.line(f"{group}+: elected leader")
        here = ("--store", old_memcached.url)
        for name in (group, f"{group}+"):
            found = until(lambda name=name: seen if (seen := row(name, *here))["state"] in ("led", "open") else None)  # type: ignore[misc]
            (member,) = found["members"]
            assert (member["pid"], member["store"][:10]) == (process.popen.pid, "memcached:")
            assert (found["split"], found["elsewhere"]) == (False, False)
        assert row(group, "--store", "memory://")["elsewhere"]
        shown = f":{process.popen.pid}"
        nowhere = ("--store", "memcached://127.0.0.1:1")
        code, output, stderr = until(lambda: found if shown in (found := status(group, *nowhere))[1] else None, shown)
        assert (code, len(stderr.splitlines())) == (0, 1)
        assert "unreachable" in output
        alone = {"POLITICS_INTERFACES": "203.0.113.1"}
        _, output, stderr = until(
            lambda: found if not (found := status(group, *here, **alone))[0] else None, "the store"
        )
        assert shown in output, "the member is also announced in the store"
        assert stderr == ""
    assert status("nobody's", "--store", "memcached://127.0.0.1:1")[0] == 1
