"""With more groups than a screen shows, no problem is left out, and the check vouches only for what it has read."""

import contextlib
import time
import uuid
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
import typer

from election import Register, StoreUnavailable, open_register
from election.cell import LeaseCell
from election.clock import SystemClock
from election.record import State
from politics.cli import check
from politics.ops.status.health_check import Status
from politics.ops.status.polling import all_groups, named_groups
from politics.ops.status.polling.groups import GroupPoller
from politics.peers.peer import Peer, SchedulerPeer
from politics.worker.cron.job_list import JobListWriter
from politics.worker.record.failures import Failures
from politics.worker.record.instants import NEVER_MS

LIMIT = 5
FAILING = Failures(3, "KeyError").note()


@pytest.fixture
def register(monkeypatch: pytest.MonkeyPatch) -> Iterator[Register]:
    monkeypatch.setattr(all_groups, "MAX_ROWS", LIMIT)
    monkeypatch.setattr(check, "RECHECK_SECONDS", 0.0)
    with contextlib.closing(open_register(f"memory://{uuid.uuid4().hex}")) as opened:
        yield opened


def write(register: Register, name: str, note: dict[str, Any], state: State = State.OPEN, ago: float = 0.0) -> None:
    at_ms = round(1000 * (time.time() - ago))
    version = None
    for step in (State.VACANT, state):  # the first write cannot know the store's generation
        record = LeaseCell(register, name).record(at_ms, step, ttl=600.0, note=note, before=None, over=version)
        version = register.swap(name, replace(record, at_ms=at_ms).encode(), version)


def write_jobs(register: Register, prefix: str, count: int, **note: Any) -> list[str]:
    """Write idle jobs that have just succeeded, and are due in an hour."""
    now_ms = round(1000 * time.time())
    names = [f"{prefix}{number}" for number in range(count)]
    for name in names:
        write(register, name, {"tick": now_ms, "next": now_ms + 3_600_000, "work": "ran", **note})
    return names


def checked(register: Register, *names: str, peers: Any = (), ran_within: float | None = None) -> Status:
    poller = GroupPoller(register, "", [*names], lambda: [*peers], few=1, strict=True)
    with pytest.raises(typer.Exit) as result:
        check.check(lambda: contextlib.nullcontext(poller), [*names], ran_within=ran_within)
    return Status(result.value.exit_code)


def test_the_worst_problem_is_shown_however_many_jobs_are_idle_or_have_a_warning(register: Register) -> None:
    write(register, "importer", {"continuous": True, **FAILING}, State.HELD, ago=60.0)
    write_jobs(register, "idle-", LIMIT)
    write_jobs(register, "failed-", LIMIT, work="failed")
    rows = GroupPoller(register, "", [], list, few=1).poll()
    assert [row.group.rstrip("01234") for row in rows] == [*["failed-"] * (LIMIT - 1), "importer"]
    assert checked(register) is Status.CRITICAL


def test_the_groups_of_another_deployment_do_not_push_a_problem_out_of_the_check(register: Register) -> None:
    others = [Peer(name, "a", "web", 1, "memcached:staging") for name in write_jobs(register, "staging-", LIMIT)]
    write_jobs(register, "ours-", 1, work="failed")
    assert checked(register, peers=others) is Status.WARNING


def test_a_briefly_held_lease_with_a_problem_is_not_hidden_as_unused(register: Register) -> None:
    write(register, "beat", {"continuous": True, **FAILING}, ago=1.0)
    write_jobs(register, "idle-", 2)
    assert checked(register) is Status.CRITICAL


@pytest.mark.parametrize(("count", "expected"), [(LIMIT, Status.OK), (LIMIT + 1, Status.UNKNOWN)])
def test_the_check_is_unknown_if_announced_groups_were_not_read(
    register: Register, monkeypatch: pytest.MonkeyPatch, count: int, expected: Status
) -> None:
    monkeypatch.setattr(register, "names", lambda: None)
    peers = [Peer(name, "a", "web", 1, register.identity()) for name in write_jobs(register, "job-", count)]
    assert checked(register, peers=peers) is expected


@pytest.mark.parametrize("ran_within", [None, 3600.0])
def test_the_check_is_unknown_if_the_jobs_under_a_scheduler_could_not_be_read(
    register: Register, monkeypatch: pytest.MonkeyPatch, ran_within: float | None
) -> None:
    def fail(*_: object) -> None:
        raise StoreUnavailable("one server is down")

    JobListWriter(register, "shop", {*write_jobs(register, "shop/", 1)}, SystemClock()).check_if_due()
    peers = [SchedulerPeer("shop/eu/", "a", "web", 1, register.identity())]
    assert checked(register, "shop", peers=peers, ran_within=ran_within) is Status.OK
    monkeypatch.setattr(named_groups, "read_job_list", fail)
    assert checked(register, "shop", peers=peers, ran_within=ran_within) is Status.UNKNOWN
    [group] = write_jobs(register, "mailer", 1)
    peers = [SchedulerPeer(f"{group}/eu/", "a", "web", 1, register.identity())]
    assert checked(register, group, peers=peers, ran_within=ran_within) is Status.OK


def test_entries_do_not_count_towards_the_limit(register: Register) -> None:
    write_jobs(register, "shop/bill-", LIMIT)
    write(register, "shop/report/_source", {"tick": 0, "next": NEVER_MS, "work": "none"})
    write_jobs(register, "shop/report/", 30)
    poller = GroupPoller(register, "", [], list, few=1)
    rows = poller.poll()
    assert (len(rows), poller.omissions.error) == (LIMIT + 31, "")
    assert max(row.folded_entries for row in poller.for_screen(rows)) == 30
