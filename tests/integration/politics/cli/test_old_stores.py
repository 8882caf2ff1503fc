"""`status`, its `--check` and `forget` on a store whose listing is long, slow or failing."""

import signal
import sys
import uuid
from contextlib import closing
from dataclasses import replace

import pytest

from election import StoreUnavailable, open_register
from election.record import State, decode
from election.stores.sqlite.register import SQLiteRegister
from politics import Scheduler, TokenWorker
from politics.cli.old_locks import OldLocks
from politics.ops.doctor.probe import unreadable
from politics.worker.history.cell import history_key
from tests.support.commands import politics
from tests.support.old_stores import age_store
from tests.support.terminal import terminal
from tests.support.waiting import DEADLINE, until

FORGET = ("forget", "--unused-for", "30d", "--store")
WITH_ENDLESS_LISTING = """
import time
from election.stores.sqlite.register import SQLiteRegister
from politics.cli import main

def pages(*_):
    while True:
        time.sleep(0.05)
        yield []

SQLiteRegister._name_pages = pages
main()
"""


@pytest.fixture(autouse=True)
def small_pages_and_no_recheck(monkeypatch):
    monkeypatch.setattr("election.register.NAMES_PER_PAGE", 10)
    monkeypatch.setattr("election.stores.pages.MIN_NAMES_PER_BATCH", 10)
    monkeypatch.setattr("politics.cli.check.RECHECK_SECONDS", 0.0)
    monkeypatch.setattr("politics.cli.check.TIMEOUT_SECONDS", DEADLINE)


@pytest.fixture
def prefix():
    return uuid.uuid4().hex[:8]


@pytest.fixture
def store(old_store, prefix):
    """Its prefix hides the workers of other tests."""
    return f"{old_store}{'&' if '?' in old_store else '?'}prefix={prefix}"


@pytest.fixture
def failing_job(store):
    jobs = Scheduler("eu/shop", store=store)
    jobs.cron(["@start", "0 3 1 1 *"], name="bill")(lambda: 1 / 0)
    with jobs:
        until(lambda: "ZeroDivisionError" in check(store).out)
        yield


def check(store, *words):
    return politics("status", "--check", *words, "--store", store)


def break_listing(monkeypatch, *, permanent):
    def fail(*_):
        raise StoreUnavailable("no listing today", permanent=permanent)

    monkeypatch.setattr(SQLiteRegister, "_keys_between", fail)


def test_failed_listing_is_unknown_unless_it_is_refused(store, monkeypatch):
    worker = TokenWorker(group="eu/mailer", iteration_length=600, store=store)
    worker.start(lambda: None)
    try:
        until(lambda: check(store, "eu", "--ran-within", "1h").status == 0)
        break_listing(monkeypatch, permanent=True)
        until(lambda: check(store).status == 0, "the worker to be discovered")
        break_listing(monkeypatch, permanent=False)
        until(lambda: check(store).status == 3)
        for words in (["eu"], ["eu", "--ran-within", "1h"], ["us"], ["us", "--ran-within", "1h"]):
            result = check(store, *words)
            assert (result.status, "no listing today" in result.out) == (3, True), words
    finally:
        worker.stop()


@pytest.mark.usefixtures("failing_job")
def test_failed_listing_hides_no_job_of_a_live_scheduler(store, monkeypatch):
    for permanent in (True, False):
        break_listing(monkeypatch, permanent=permanent)
        until(lambda: "ZeroDivisionError" in check(store).out)


@pytest.mark.real_time(reason="the check must judge the job before its own time limit")
@pytest.mark.usefixtures("failing_job")
def test_slow_listing_hides_no_job_of_a_live_scheduler(store):
    command = [sys.executable, "-c", WITH_ENDLESS_LISTING, "status", "--check", "--store", store]
    with terminal(*command) as unnamed, terminal(*command, "eu") as by_prefix:
        expected = check(store, "eu/shop").status
        for screen in (unnamed, by_prefix):
            assert screen.wait() == expected, screen.text
            assert "ZeroDivisionError" in screen.text


@pytest.mark.usefixtures("failing_job")
def test_terminal_shows_live_jobs_while_the_store_is_listed(store):
    with terminal(sys.executable, "-c", WITH_ENDLESS_LISTING, "status", "--store", store) as screen:
        screen.see("ZeroDivisionError")
        screen.see("so far")


def test_forget_asks_once_and_shows_progress_only_on_a_terminal(store):
    with closing(open_register(store)) as register:
        age_store(register, 25)
        age_store(register, 25, name="payment-{}")
        recent = age_store(register, 1, days=2, name="order-new")
        assert politics(*FORGET, store, "--yes", "pay[m]ent-*").out.splitlines() == ["removed: 25 of 25 leases"]
        program = "import election.register as r, politics.cli as cli; r.NAMES_PER_PAGE = 10; cli.main()"
        with terminal(sys.executable, "-c", program, *FORGET, store) as screen:
            screen.see("[y/N]")
            screen.type("y\n")
            assert screen.wait() == 0
        assert "25 locks" in screen.text
        assert "so far" in screen.text
        assert register.names() == recent
    assert politics(*FORGET, store, "--yes") == (0, "", "")


@pytest.mark.parametrize(
    "read_all",
    [lambda register: OldLocks(register, "*", 86_400).describe(), lambda register: unreadable(register, [])],
    ids=["forget", "doctor"],
)
def test_small_pages_are_read_together(store, monkeypatch, read_all):
    """On a Redis that is also a cache, each page of the scan has only a few leases."""
    batch_sizes = []
    read_many = SQLiteRegister.read_many

    def count_and_read(self, keys):
        batch_sizes.append(len(keys))
        return read_many(self, keys)

    with closing(open_register(store)) as register:
        age_store(register, 45)
        monkeypatch.setattr("election.stores.pages.MIN_NAMES_PER_BATCH", 30)
        monkeypatch.setattr(SQLiteRegister, "read_many", count_and_read)
        read_all(register)
    assert batch_sizes == [30, 15]


def test_interrupted_forget_leaves_no_history_behind_and_can_be_repeated(store, monkeypatch):
    remove = SQLiteRegister.remove

    def remove_and_interrupt(self, cells):
        removed = remove(self, cells)
        if removed:
            signal.raise_signal(signal.SIGINT)
        return removed

    with closing(open_register(store)) as register:
        names = age_store(register, 25)
        for name in names:
            register.swap(history_key(name), b"-", None)
        with monkeypatch.context() as patch:
            patch.setattr(SQLiteRegister, "remove", remove_and_interrupt)
            result = politics(*FORGET, store, "--yes", "order-*")
        assert (result.status, "again" in result.out, len(register.names())) == (130, True, 15)
        assert politics(*FORGET, store, "--yes").status == 0
        assert not any(register.versions([*names, *map(history_key, names)]))


def test_abandoned_locks_of_all_pages_share_one_wait(store, monkeypatch):
    class Clock:
        skipped = 0.0

        def now(self):
            return self.skipped

        def sleep(self, seconds):
            assert len(register.names()) == 25, "a lock was removed before its lease had ended"
            rewrite("order-7")  # its holder is alive after all
            self.skipped += seconds

    def rewrite(name):
        cell = register.read(name)
        register.swap(name, replace(decode(name, cell.data), state=State.HELD, ttl_ms=60_000).encode(), cell.version)

    clock = Clock()
    monkeypatch.setattr("election.admin.removal.SystemClock", lambda: clock)
    monkeypatch.setattr("politics.cli.old_locks.now", clock.now)
    monkeypatch.setattr("politics.cli.old_locks.time", clock)
    with closing(open_register(store)) as register:
        for name in age_store(register, 25):
            rewrite(name)
        assert politics(*FORGET, store, "--yes").status == 0
        assert register.names() == ["order-7"]
    assert 60 <= clock.skipped < 120
