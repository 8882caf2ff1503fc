"""Workers on a quorum of three memcached servers."""

import contextlib
import json
import signal
from collections.abc import Iterator

import pytest

from election import open_register
from election.clock import SystemClock
from election.stores.quorum import QuorumRegister
from election.stores.quorum.cells import Snapshot
from politics.ops.doctor import checks
from politics.worker.cron.job_list import JobListWriter, has_overflowed, overflow_key, read_job_list
from politics.worker.history.cell import history_key
from tests.support.commands import politics
from tests.support.harness import SLACK, MakeStage
from tests.support.overview import leave_locks
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

TTL = 2.0
POLL = 0.05
FAILOVER_SECONDS = TTL * 1.01 + POLL + SLACK


@pytest.fixture
def three() -> Iterator[list[Memcached]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(Memcached("-m", "8")) for _ in range(3)]


@pytest.fixture
def url(three: list[Memcached]) -> str:
    """The timeout is long so that a busy server is not mistaken for a dead one."""
    return f"quorum+memcached://{','.join(server.address for server in three)}?timeout=5"


def test_leader_survives_a_rolling_restart_of_the_servers(
    three: list[Memcached], url: str, make_stage: MakeStage
) -> None:
    often = {"iteration_length": 0.3, "seconds": 0.0, "sticky": True}  # each slot is a renewal
    stage = make_stage(url, lease_ttl=5.0, **often)
    stage.start(2)
    leader, election = stage.elected()
    wait_until_in_sync(url, stage.options["group"])
    key = stage.record().key

    def renewed() -> bool:
        nonlocal key
        before, key = key, stage.record().key
        return key != before

    for server in three:
        server.stop()
        for _ in range(2):
            until(renewed, "a renewal without it")
        server.start()
        wait_until_in_sync(url, stage.options["group"])
    assert stage.record().fence == election["fence"]
    assert len(stage.events("elected")) == 1
    assert not stage.events("lost", who=leader.name)


def wait_until_in_sync(url: str, name: str) -> None:
    """Wait until every server has the cell and knows the others. Until then, the quorum tolerates no failure."""

    def in_sync() -> bool:
        cells = [snapshot.cell if isinstance(snapshot, Snapshot) else None for snapshot in register.snapshots(name)]
        return all(cells) and all(cell.seen == tuple(peer.incarnation for peer in cells) for cell in cells)

    with contextlib.closing(open_register(url)) as register:
        assert isinstance(register, QuorumRegister)
        until(in_sync, "all servers in sync")


def test_failover_when_the_leader_and_a_server_die_together(
    three: list[Memcached], url: str, make_stage: MakeStage
) -> None:
    stage = make_stage(url, lease_ttl=TTL)
    stage.start(2)
    leader, election = stage.elected()
    wait_until_in_sync(url, stage.options["group"])
    three[0].stop()
    killed = leader.send(signal.SIGKILL)
    _, succession = stage.elected(after=killed)
    assert succession["fence"] > election["fence"]
    assert succession["t"] - killed < FAILOVER_SECONDS


def test_status_reads_the_quorum_and_doctor_names_the_dead_server(
    three: list[Memcached], url: str, make_stage: MakeStage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "CLOCK_SAMPLE_SECONDS", 0.0)
    stage = make_stage(url, lease_ttl=TTL)
    stage.start(1)
    stage.elected()
    wait_until_in_sync(url, stage.options["group"])
    ended = politics("status", stage.options["group"], "--store", url, "--json")
    assert json.loads(ended.out)[0]["state"] == "led"
    three[1].stop()
    ended = politics("doctor", "--store", url, "--json", POLITICS_INTERFACES="127.0.0.1")
    assert ended.status == 0
    texts = {row["subject"]: row["text"] for row in json.loads(ended.out) if row["subject"].startswith("quorum")}
    assert "unreachable" in texts[f"quorum server {three[1].address}"]
    assert "fail together" in texts["quorum"]


@pytest.mark.parametrize("prefix", ["", "&prefix=staging"], ids=["plain", "under another prefix"])
def test_doctor_names_and_copies_idle_records_so_that_a_rolling_restart_loses_none(
    three: list[Memcached], url: str, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "CLOCK_SAMPLE_SECONDS", 0.0)
    # Every write must have reached all servers before one restarts, however busy the host is.
    monkeypatch.setattr("election.stores.quorum.parallel.STRAGGLER_WAIT_SECONDS", DEADLINE)
    monkeypatch.setattr("election.stores.quorum.register.REPAIR_TIMEOUT_SECONDS", DEADLINE)
    leases = ["backup", "shop/bill"]
    keys = [*leases, history_key("backup")]

    def doctor_on(server: Memcached) -> str:
        ended = politics("doctor", "--store", url, "--json", POLITICS_INTERFACES="203.0.113.1")
        assert ended.status == 0
        (text,) = [row["text"] for row in json.loads(ended.out) if row["subject"].endswith(f"server {server.address}")]
        return text

    with contextlib.closing(open_register(url + prefix)) as register:
        leave_locks(register, leases)
        assert register.names() == leases
        assert register.swap(history_key("backup"), b"runs", None)
        JobListWriter(register, "shop", {"shop/bill"}, SystemClock()).check_if_due()
        assert register.swap(overflow_key("shop"), b"1", None)
        stored = [register.read(key).data for key in keys]

    for server in three:
        server.restart()
        lack = doctor_on(server)
        assert all(word in lack for word in (*leases, "--once-per")), lack
        assert "is complete" in doctor_on(server)

    with contextlib.closing(open_register(url + prefix)) as register:
        assert [register.read(key).data for key in keys] == stored
        assert (register.names(), read_job_list(register, "shop")) == (leases, {"shop/bill"})
        assert has_overflowed(register, "shop")


def test_doctor_does_not_call_a_restarted_server_complete_while_another_is_down(
    three: list[Memcached], url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "CLOCK_SAMPLE_SECONDS", 0.0)
    # Every write must have reached all servers before one restarts, however busy the host is.
    monkeypatch.setattr("election.stores.quorum.parallel.STRAGGLER_WAIT_SECONDS", DEADLINE)
    monkeypatch.setattr("election.stores.quorum.register.REPAIR_TIMEOUT_SECONDS", DEADLINE)
    with contextlib.closing(open_register(url)) as register:
        leave_locks(register, ["backup"])
        assert register.names() == ["backup"]
    three[0].restart()
    three[1].stop()
    ended = politics("doctor", "--store", url, "--json", POLITICS_INTERFACES="203.0.113.1")
    assert ended.status == 0
    levels = {row["subject"]: row["level"] for row in json.loads(ended.out)}
    assert levels[f"quorum server {three[0].address}"] == "advice"
