"""A scheduler's name stands for all of its jobs and no others, whatever the store has lost."""

import contextlib
import json
import random

import pytest

from election import ElectionError, Lock, look, open_register
from election.record import PAUSED
from politics import Group, Scheduler, TokenWorker
from politics.ops.control import retire
from politics.ops.dashboard.actions import Actions
from politics.worker.cron.job_list import (
    EVICTION_CHECK_SECONDS,
    RECHECK_SECONDS,
    JobListWriter,
    list_key,
    overflow_key,
    read_job_list,
)
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from tests.support.commands import politics
from tests.support.waiting import until

pytestmark = pytest.mark.slow

JOBS = ["shop/bill", "shop/mail"]


class Report(TokenWorker):
    group = "shop/report"
    schedule = "@yearly"

    def perform(self):
        pass


class Poller(TokenWorker):
    group = "shop/report"

    def perform(self):
        pass


def scheduler(name="shop", jobs=("bill", "mail"), **options):
    result = Scheduler(name, **options)
    for job in jobs:
        result.cron("0 3 1 1 *", name=job)(lambda: None)
    return result


@pytest.fixture
def register(fake_store):
    return fake_store.link()


def paused(register):
    return sorted(name for name in register.names() if name.isprintable() and look(register, name).orders.get(PAUSED))


@pytest.mark.parametrize("loss", ["flush", "restart"])
def test_pause_right_after_a_loss_reaches_every_job(fake_store, fake_clock, register, loss):
    with scheduler():
        fake_clock.advance(15)
        getattr(fake_store, loss)()
        fake_clock.advance(3)
        assert Group("shop", store=register).pause()
        fake_clock.advance(30)
        assert paused(register) == JOBS
        assert Group("shop", store=register).resume()
        fake_clock.advance(30)
        assert paused(register) == []


def test_list_that_alone_was_evicted_or_damaged_comes_back(fake_store, fake_clock, register):
    with scheduler():
        for damage in (fake_store.evict, fake_store.corrupt):
            fake_clock.advance(15)
            damage(list_key("shop"))
            assert scheduler_jobs(register, "shop") == JOBS
            fake_clock.advance(RECHECK_SECONDS)
            assert read_job_list(register, "shop") == {*JOBS}


@pytest.mark.parametrize("damage", ["evict", "corrupt"])
def test_pause_fails_and_names_the_job_that_it_cannot_reach(fake_store, fake_clock, register, damage):
    with scheduler():
        fake_clock.advance(15)
    getattr(fake_store, damage)("shop/bill")
    with pytest.raises(ElectionError, match="shop/bill"):
        Group("shop", store=register).pause()
    assert look(register, "shop/mail").orders.get(PAUSED)


@pytest.mark.parametrize("announce", [True, False])
def test_pause_leaves_a_scheduler_with_a_longer_name_alone(fake_clock, register, announce):
    with scheduler(jobs=["bill", "us/bill"], announce=announce), scheduler("shop/eu", announce=announce):
        fake_clock.advance(15)
        Group("shop", store=register).pause()
        assert paused(register) == ["shop/bill", "shop/us/bill"]
        assert scheduler_jobs(register, "shop/eu") == ["shop/eu/bill", "shop/eu/mail"]
        assert scheduler_jobs(register, "shop/us") == []


def test_removed_job_stays_listed_until_it_is_forgotten_or_its_record_is_gone(fake_store, fake_clock, register):
    with scheduler(jobs=["bill", "forgotten", "expired"]):
        fake_clock.advance(15)
    with scheduler():
        fake_clock.advance(15)
        assert len(scheduler_jobs(register, "shop")) == 4
        retire(register, "shop/forgotten", look(register, "shop/forgotten").fence)
        assert "shop/forgotten" not in scheduler_jobs(register, "shop")
        fake_store.evict("shop/expired")
        fake_clock.advance(RECHECK_SECONDS)
        assert read_job_list(register, "shop") == {*JOBS}


def assert_name_covers(register, leases):
    """Check that `status`, `pause` and `resume` of "shop" all reach these leases, and no others."""
    shop = Group("shop", store=register)
    assert [lease.name for lease in shop.status().leases] == leases
    assert shop.pause()
    assert paused(register) == leases
    assert shop.resume()
    assert paused(register) == []


def test_worker_of_the_same_name_is_covered_too_until_it_is_forgotten(fake_clock, register):
    with Poller(group="shop"):
        fake_clock.advance(15)
    with scheduler():
        fake_clock.advance(15)
        Group("shop/bill", store=register).trigger()
        fake_clock.advance(15)
        assert_name_covers(register, ["shop", *JOBS])
        assert {run.group for run in Group("shop", store=register).history()} == {"shop", "shop/bill"}

        retire(register, "shop", look(register, "shop").fence)
        assert_name_covers(register, JOBS)
        assert {run.group for run in Group("shop", store=register).history()} == {"shop/bill"}
        with pytest.raises(ElectionError, match="shop/bill"):
            Group("shop", store=register).trigger()


def test_pause_stops_the_runs_of_a_worker_and_a_scheduler_of_one_name(fake_clock, register):
    ran = set()
    jobs = Scheduler("shop")
    jobs.every(5, name="bill")(lambda: ran.add("job"))
    worker = Poller(group="shop", iteration_length=5)
    worker.perform = lambda: ran.add("worker")

    def runs_after(command):
        command()
        fake_clock.advance(5)
        ran.clear()
        fake_clock.advance(15)
        return ran

    with jobs, worker:
        fake_clock.advance(15)
        shop = Group("shop", store=register)
        assert runs_after(shop.pause) == set()
        assert runs_after(shop.trigger) <= {"worker"}
        assert runs_after(shop.resume) == {"job", "worker"}
        assert runs_after(lambda: Actions(register).do("pause", "shop")) == {"job"}


@pytest.mark.parametrize("held", [True, False])
def test_lock_of_the_same_name_does_not_hide_the_jobs(fake_clock, register, held):
    with scheduler(), contextlib.ExitStack() as stack:
        fake_clock.advance(15)
        stack.enter_context(Lock("shop"))
        if not held:
            stack.close()
        shop = Group("shop", store=register)
        assert shop.pause()
        assert paused(register) == JOBS
        assert [lease.name for lease in shop.status().leases] == ["shop", *JOBS]
        assert shop.status().paused
        assert shop.resume()
        assert paused(register) == []


def test_unreadable_record_of_the_same_name_does_not_hide_the_jobs(fake_store, fake_clock, register):
    with scheduler(), Poller(group="shop"):
        fake_clock.advance(15)
    fake_store.corrupt("shop")
    with pytest.raises(ElectionError, match="could not be paused"):
        Group("shop", store=register).pause()
    assert all(look(register, job).orders.get(PAUSED) for job in JOBS)


def test_list_that_outlasts_a_replaced_scheduler_is_ignored(fake_store, fake_clock, register):
    with scheduler():
        fake_clock.advance(15)
    for job in JOBS:
        fake_store.evict(job)
    with Poller(group="shop"):
        fake_clock.advance(15)
        assert_name_covers(register, ["shop"])


def test_separate_worker_under_the_name_is_not_a_job(fake_clock, register):
    with scheduler(), Report(announce=False):
        fake_clock.advance(15)
        assert_name_covers(register, JOBS)


def test_separate_worker_under_the_name_of_a_forgotten_one_is_not_a_job(fake_clock, register):
    with Poller(group="shop"), Report(announce=False):
        fake_clock.advance(15)
    retire(register, "shop", look(register, "shop").fence)
    assert_name_covers(register, ["shop"])


def test_job_that_has_moved_to_a_worker_and_back(fake_clock, register):
    with scheduler(jobs=["bill", "mail", "report"]):
        fake_clock.advance(15)
    with scheduler(), Poller():
        fake_clock.advance(15 + RECHECK_SECONDS)
        assert_name_covers(register, JOBS)
    with scheduler(jobs=["bill", "mail", "report"]):
        fake_clock.advance(15)
        assert_name_covers(register, [*JOBS, "shop/report"])


@pytest.mark.parametrize("evicts", [True, False])
def test_only_a_store_that_evicts_costs_more_reads_and_only_of_the_list(fake_clock, register, monkeypatch, evicts):
    with scheduler(jobs=["removed"]):
        fake_clock.advance(15)
    monkeypatch.setattr(register, "expires_cells", evicts, raising=False)
    writer = JobListWriter(register, "shop", {*JOBS}, fake_clock)
    writer.check_if_due()

    reads = []
    read = register.read
    monkeypatch.setattr(register, "read", lambda name: reads.append(name) or read(name))
    for _ in range(int(4 * EVICTION_CHECK_SECONDS) + 1):
        fake_clock.advance(1)
        writer.check_if_due()
    assert reads == [list_key("shop")] * (4 if evicts else 0)


def test_commands_find_the_jobs_after_memcached_has_lost_the_list_and_its_index(own_memcached, monkeypatch):
    monkeypatch.setattr("politics.worker.cron.job_list.RECHECK_SECONDS", 3600.0)
    monkeypatch.setattr("politics.worker.cron.job_list.EVICTION_CHECK_SECONDS", 0.1)
    store = f"{own_memcached.url}?timeout=5"

    def listed():
        rows = json.loads(politics("status", "--json", "--store", store, POLITICS_INTERFACES="203.0.113.1").out)
        return [row["group"] for row in rows]

    with contextlib.closing(open_register(store)) as register, scheduler(store=store, lease_ttl=1):
        until(lambda: register.names() == JOBS and all(look(register, job).note for job in JOBS))
        assert own_memcached.ask("delete politics-names") == "DELETED"
        key = list_key("shop")
        assert register.swap(key, b"", register.version(key))
        until(lambda: scheduler_jobs(register, "shop") == JOBS)
        until(lambda: listed() == JOBS)
        assert register.names() == []


def test_list_that_does_not_fit_is_logged(fake_clock, register, caplog):
    names = {f"huge/{random.Random(number).randbytes(36).hex()}" for number in range(2000)}
    JobListWriter(register, "huge", names, fake_clock).check_if_due()
    assert [record.levelname for record in caplog.records if "do not fit" in record.message] == ["WARNING"]


@pytest.fixture
def too_many(monkeypatch):
    """Job names that overflow the list, which is made small."""
    monkeypatch.setattr("politics.worker.cron.job_list.CELL_SIZES_BYTES", (64,))
    return sorted(random.Random(number).randbytes(30).hex() for number in range(3))


def test_name_covers_the_jobs_that_overflow_the_list(fake_clock, register, too_many):
    with Lock("shop/stock", store=register), Poller(), scheduler("shop/eu"):
        for jobs in (["bill"], too_many, ["mail"]):  # the last process rewrites the list
            with scheduler(jobs=jobs):
                fake_clock.advance(15)
        assert read_job_list(register, "shop") == {*JOBS}
        assert_name_covers(register, sorted([*JOBS, *(f"shop/{job}" for job in too_many)]))


def test_overflow_is_marked_again_after_a_loss(fake_store, fake_clock, register, too_many):
    jobs = sorted([*JOBS, *(f"shop/{job}" for job in too_many)])
    with scheduler(), scheduler(jobs=too_many):
        fake_clock.advance(15)
        fake_store.evict(overflow_key("shop"))
        fake_clock.advance(RECHECK_SECONDS)
        assert scheduler_jobs(register, "shop") == jobs

        fake_store.restart()
        fake_clock.advance(3)
        assert Group("shop", store=register).pause()
        fake_clock.advance(30)
        assert paused(register) == jobs


def test_jobs_and_groups_are_found_after_memcached_is_flushed(own_memcached):
    store = f"{own_memcached.url}?prefix=staging&timeout=5"
    worker = Report(store=store, lease_ttl=1)
    with contextlib.closing(open_register(store)) as register, scheduler(store=store, lease_ttl=1), worker:

        def all_are_recorded():
            return register.names() == [*JOBS, "shop/report"] and all(
                look(register, name).note for name in register.names()
            )

        until(all_are_recorded)
        own_memcached.ask("flush_all")
        until(all_are_recorded)
        assert politics("pause", "shop", "--store", store).status == 0
        assert paused(register) == JOBS
