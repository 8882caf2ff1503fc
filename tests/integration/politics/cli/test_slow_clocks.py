"""The commands do not take a live process for dead because its clock is behind."""

import contextlib
import json
import subprocess
import sys
from types import SimpleNamespace

import pytest

from discovery.store_announcements.cells import ROSTER
from election import Candidate, LeasePolicy, NotElected, look, open_register
from election.clock import wall_ms
from election.record import is_retired
from politics import Scheduler, run_history
from politics.cli import signs_of_life
from tests.support.commands import politics
from tests.support.processes import ROOT
from tests.support.terminal import terminal
from tests.support.waiting import DEADLINE, STEADY_TTL, until

MONTH = 30 * 86_400


@pytest.fixture(autouse=True)
def _without_mdns(monkeypatch):
    """Match no interface. mDNS would find a process whatever its clock, and the workers of other tests too."""
    monkeypatch.setenv("POLITICS_INTERFACES", "192.0.2.0/24")


@contextlib.contextmanager
def slow_host(part, store, seconds_behind=60, ttl=STEADY_TTL):
    """Run a part of `slow_clock.py` until the block ends, and then kill it."""
    command = [sys.executable, "-m", "tests.support.programs.slow_clock", part, store, str(seconds_behind), str(ttl)]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            yield process
        finally:
            process.kill()


def retired(store):
    with contextlib.closing(open_register(store)) as register:
        return {name for name in register.names() if is_retired(look(register, name))}


def forget(store, name="shop"):
    return politics("forget", name, "--yes", "--store", store)


@pytest.mark.parametrize(
    ("part", "name", "seconds_behind"),
    [("worker", "shop", 60), ("worker", "shop", MONTH), ("shards", "shop", 60), ("running job", "shop/bill", 60)],
)
def test_forget_refuses_a_live_leader(old_store, part, name, seconds_behind):
    with slow_host(part, old_store, seconds_behind) as leader:
        refused = forget(old_store, name)
        assert (refused.status, f":{leader.pid} " in refused.said) == (1, True)
        assert not retired(old_store)


@pytest.mark.real_time(reason="the worker must renew its lease while the command waits")
@pytest.mark.parametrize("name", [["shop"], []], ids=["named", "all"])
def test_history_shows_the_run_of_a_live_leader_as_running(old_store, name):
    with slow_host("worker", old_store, 3600, 3):
        _titles, row = politics("history", *name, "--store", old_store).out.splitlines()
    assert "running" in row
    assert " h " not in row


@pytest.mark.parametrize("name", ["shop", "shop/report"])
def test_forget_refuses_a_live_scheduler(old_store, name):
    with slow_host("scheduler", old_store):
        assert forget(old_store, name).status == 1
        assert not retired(old_store)
        assert run_history("shop/report/7", store=old_store)


def test_forget_refuses_entries_that_only_the_slow_process_still_has(old_store):
    with slow_host("scheduler", old_store):
        without_entries = Scheduler("shop", store=old_store)
        without_entries.cron("0 3 1 1 *", name="bill")(lambda: None)
        with without_entries:
            assert forget(old_store, "shop/report").status == 1
        assert not retired(old_store)


@pytest.mark.nightly
def test_forget_refuses_a_group_that_waits_for_its_first_election(own_memcached, monkeypatch):
    monkeypatch.setattr("election.cell.wall_ms", lambda: wall_ms() - 60_000)
    with contextlib.closing(open_register(own_memcached.url)) as register:
        candidate = Candidate(register, "shop", policy=LeasePolicy(ttl=STEADY_TTL))
        with pytest.raises(NotElected):
            candidate.campaign(timeout=0)
        # The election happens during the command's first pause.
        monkeypatch.setattr(signs_of_life, "time", SimpleNamespace(sleep=lambda _: candidate.campaign().resign()))
        refused = forget(own_memcached.url)
        assert (refused.status, "Stop its workers" in refused.said) == (1, True)
        assert not is_retired(look(register, "shop"))


@pytest.mark.nightly
def test_forget_keeps_a_held_lock_that_looks_unused(old_store):
    with slow_host("lock", old_store, 2 * MONTH):
        result = politics("forget", "--unused-for", "30d", "--yes", "--store", old_store)
        assert (result.status, "removed: 0" in result.out) == (0, True)


@pytest.mark.parametrize(("part", "leases"), [("worker", 1), ("shards", 2), ("scheduler", 3)])
def test_forget_retires_a_killed_process(old_store, monkeypatch, part, leases):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.2")
    monkeypatch.setattr(signs_of_life, "OLD_LEASE_WATCH_SECONDS", 0.2)
    with slow_host(part, old_store, MONTH, ttl=3600):
        pass
    assert forget(old_store).status == 0
    assert len(retired(old_store)) == leases


@pytest.mark.parametrize("part", ["worker", "shards", "scheduler"])
def test_forget_does_not_wait_after_a_clean_exit(old_store, monkeypatch, part):
    with slow_host(part, old_store) as process:
        process.stdin.close()
        assert process.wait(DEADLINE) == 0
    monkeypatch.setattr(signs_of_life, "time", None)  # any sleep would raise
    assert forget(old_store).status == 0


def test_forget_shows_its_wait_on_a_terminal_and_ctrl_c_changes_nothing(old_store):
    with slow_host("worker", old_store, 7200, ttl=3600):
        pass
    assert politics("forget", "shop", "--store", old_store).status == 2  # without a terminal, before the wait
    with terminal(sys.executable, "-m", "politics", "forget", "shop", "--yes", "--store", old_store) as screen:
        screen.see("59 min")
        screen.type("\x03")
        assert screen.wait() == 130
    assert not retired(old_store)


def test_status_waits_for_the_owner_of_shards(old_store, monkeypatch):
    monkeypatch.setattr("politics.cli.status.RECHECK_SECONDS", DEADLINE)
    with slow_host("shards", old_store):
        [row] = json.loads(politics("status", "shop", "--json", "--store", old_store).out)
    assert row["problems"] == []


def test_doctor_waits_for_a_heartbeat(own_memcached, monkeypatch):
    store = own_memcached.url
    monkeypatch.setattr("politics.cli.doctor.RECHECK_SECONDS", DEADLINE)
    with monkeypatch.context() as patch, contextlib.closing(open_register(store)) as register:
        patch.setenv("POLITICS_HEARTBEAT", "1")
        with slow_host("standby", store):
            patch.undo()
            until(lambda: register.shard(ROSTER).read(ROSTER))
            findings = json.loads(politics("doctor", "--json", "--store", store).out)
    [workers] = [finding["text"] for finding in findings if finding["subject"] == "peers"]
    assert workers.startswith("1 ")


def test_services_names_a_provider_whose_heartbeat_looks_old(old_store, monkeypatch):
    monkeypatch.setenv("POLITICS_INTERFACES", "127.0.0.1")  # a provider needs an address to serve on
    with slow_host("service", old_store):
        pass
    listing = politics("services", "--store", old_store)
    assert (listing.status, listing.out) == (0, "no services\n")
    assert "distributed://shop/Api" in listing.err
    assert "clock" in listing.err
    assert politics("services", "--json", "--store", old_store) == (0, "[]\n", "")
