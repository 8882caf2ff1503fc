"""When a scheduler counts as stopped, from its jobs' records and the processes that its store lists."""

import time
from typing import Any

import pytest

from discovery.store_announcements.cells import ROSTER, Roster, pulse_key
from discovery.store_announcements.writer import BoardWriter
from election import StoreUnavailable
from election.clock import SystemClock
from election.record import Record, State
from election.register import Cell
from election.stores.memory import MemoryRegister
from politics.ops.status.health_check import Status, check_problems
from politics.ops.status.polling.groups import GroupPoller
from politics.peers.peer import SchedulerPeer, parse
from politics.worker.cron.job_list import JobListWriter
from politics.worker.cron.state import INTERRUPTED, RAN, Tick

DAY = 86400


def write_job(
    store: MemoryRegister, name: str, owner: str, age: float = 60, listed: bool = True, **fields: Any
) -> None:
    """Record a daily job that ran `age` seconds ago, in a process announced as `owner`, if any."""
    at = round((time.time() - age) * 1000)
    tick = Tick(at, RAN, following=at + DAY * 1000, due=at + DAY * 1000, owner=len(owner), **fields)
    store.swap(name, Record(at, "a", 1, 1000, State.OPEN, "web1", 7, at, note=tick.note()).encode(), None)
    if listed:
        JobListWriter(store, name.rpartition("/")[0], {name}, SystemClock()).check_if_due()


def announce(store: MemoryRegister, scheduler: str) -> BoardWriter:
    peer, writer = SchedulerPeer(f"{scheduler}/", "a", "web1", 7, store.identity()), BoardWriter(3.0)
    writer.write(store, {"peer a": peer.properties()}, None, Roster("", {}), due=True)
    return writer


def verdict(poller: GroupPoller) -> Status:
    return check_problems(poller.poll())[0]


def check(store: MemoryRegister, name: str = "shop") -> Status:
    return verdict(GroupPoller(store, "memory://", [name], list))


def test_announcement_names_no_group() -> None:
    peer = SchedulerPeer("shop/", "a", "web1", 7, prefix="staging")
    assert parse(peer.properties()) == peer
    assert parse({key: value for key, value in peer.properties().items() if key != "scheduler"}) is None


@pytest.mark.parametrize(("newer", "older", "status"), [("shop", "", Status.CRITICAL), ("", "shop", Status.OK)])
def test_the_latest_writer_decides_whether_processes_are_missed(newer: str, older: str, status: Status) -> None:
    store = MemoryRegister()
    write_job(store, "shop/bill", newer)
    write_job(store, "shop/mail", older, age=600)
    assert check(store) is status


def test_a_named_scheduler_stays_critical_but_its_removed_jobs_do_not() -> None:
    store = MemoryRegister()
    write_job(store, "shop/bill", "shop", age=30 * DAY)
    assert check(store) is Status.CRITICAL
    announce(store, "shop")
    assert check(store) is Status.WARNING


def test_a_live_scheduler_is_found_without_a_job_list() -> None:
    store = MemoryRegister()
    write_job(store, "shop/bill", "shop", listed=False)
    announce(store, "shop")
    assert check(store) is Status.OK


def test_other_schedulers_do_not_count() -> None:
    store = MemoryRegister()
    write_job(store, "shop/eu/bill", "shop/eu")
    announce(store, "shop")
    elsewhere = SchedulerPeer("shop/eu/", "b", "web2", 8, "another store")
    assert verdict(GroupPoller(store, "memory://", ["shop/eu"], lambda: [elsewhere])) is Status.CRITICAL


def test_a_process_with_a_wrong_clock_is_alive_after_its_next_heartbeat() -> None:
    store = MemoryRegister()
    write_job(store, "shop/bill", "shop")
    key, poller = pulse_key(announce(store, "shop").id), GroupPoller(store, "memory://", ["shop"], list)
    store.swap(key, b"1000.000 a", store.version(key))
    assert poller.may_be_skew(poller.poll())
    store.swap(key, b"1003.000 b", store.version(key))
    assert verdict(poller) is Status.OK


def test_unreadable_announcements_are_an_outage() -> None:
    class Failing(MemoryRegister):
        def read(self, name: str) -> Cell | None:
            if name == ROSTER:
                raise StoreUnavailable("that server is down")
            return super().read(name)

    store = Failing()
    write_job(store, "shop/bill", "shop")
    (row,) = GroupPoller(store, "memory://", ["shop"], list).poll()
    assert (row.reasons, row.stopped) == ({"store"}, False)


def test_a_backfill_does_not_hide_an_interrupted_tick() -> None:
    store = MemoryRegister()
    write_job(store, "shop/bill", "", backfill=0, latest=INTERRUPTED)
    assert check(store) is Status.WARNING
