"""Whatever takes a lease or gives an order needs a named store. Commands that only read default to `local://`."""

import asyncio
import sys
from pathlib import Path

import pytest
from apscheduler.schedulers.background import BackgroundScheduler

from election import BadStoreURL
from election.stores.local import local_file_url
from politics import Group, Lock, Scheduler, ShardWorker, Shared, StaticQueueWorker, TokenWorker, run_history
from politics.integrations.apscheduler import run_on_leader
from politics.integrations.asgi import leading
from politics.leading import WhileLeading, lead, work_while_leading
from politics.ops.dashboard.actions import Actions
from tests.support.commands import politics
from tests.support.processes import ROOT, run, running
from tests.support.waiting import until

NOTICE = "no store is configured"
SHOP = """
import os
from politics import Lock, Scheduler

jobs = Scheduler("shop", announce=False)


@jobs.every("1d", at_start=True)
def count():
    os.chdir("/")
    print("the lock is", "held" if Lock("stock").locked() else "free")
"""


class Mailer(TokenWorker):
    group = "mailer"
    announce = False

    def perform(self): ...


class Indexer(ShardWorker):
    group = "indexer"
    shards = 2

    def perform(self, shard): ...


class Analyzer(StaticQueueWorker):
    group = "analyzer"
    buckets = 2

    def perform(self, bucket): ...


def scheduler():
    jobs = Scheduler("shop")
    jobs.every("1d", name="bill")(lambda: None)
    return jobs


def apscheduler():
    jobs = BackgroundScheduler()
    run_on_leader(jobs, "shop")
    return jobs


async def watch(): ...


async def enter(block):
    async with block:
        pass


@pytest.fixture(autouse=True)
def _without_a_store(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    for variable in ("XDG_STATE_HOME", "POLITICS_STORE"):
        monkeypatch.delenv(variable, raising=False)


STARTS = {
    "TokenWorker": (Mailer, Mailer.start),
    "ShardWorker": (Indexer, Indexer.start),
    "StaticQueueWorker": (Analyzer, Analyzer.start),
    "Scheduler": (scheduler, Scheduler.start),
    "APScheduler": (apscheduler, lambda jobs: jobs.start()),
    "Lock": (lambda: Lock("stock"), Lock.try_acquire),
    "async Lock": (lambda: Lock("stock"), lambda lock: asyncio.run(enter(lock))),
    "Shared": (lambda: Shared("words", set), Shared.__enter__),
    "lead": (lambda: lead("watch"), lambda block: asyncio.run(enter(block))),
    "leading": (lambda: leading("watch", watch), lambda lifespan: asyncio.run(enter(lifespan(None)))),
    "work_while_leading": (lambda: work_while_leading("watch", watch), asyncio.run),
    "WhileLeading": (lambda: WhileLeading("watch", print, print), WhileLeading.start),
}


@pytest.mark.parametrize("kind", STARTS)
def test_start_is_refused_but_the_constructor_is_not(kind, tmp_path):
    make, start = STARTS[kind]
    made = make()
    with pytest.raises(BadStoreURL, match="export POLITICS_STORE=local://") as caught:
        start(made)
    assert max(map(len, str(caught.value).splitlines())) <= 80
    assert list(tmp_path.rglob("*.db")) == []


def test_refused_worker_starts_once_the_variable_is_set(monkeypatch):
    mailer = Mailer()
    with pytest.raises(BadStoreURL):
        mailer.start()
    monkeypatch.setenv("POLITICS_STORE", "local://")
    with mailer:
        until(lambda: run_history("mailer", store=local_file_url()), "a run")


def test_workers_store_does_not_apply_to_a_lock(old_store):
    with Mailer(store=old_store), pytest.raises(BadStoreURL, match="does not apply"):
        Lock("stock").locked()


@pytest.mark.parametrize("command", ["run shop.py", "lock report -- touch ran"])
def test_command_prints_lines_to_paste(command):
    Path("shop.py").write_text(SHOP)
    result = politics(*command.split(), POLITICS_STORE="", COLUMNS="80")
    assert result.status == 2
    assert "is empty" in result.err
    assert "    export POLITICS_STORE=local://" in result.err.splitlines()
    assert not Path("ran").exists()


@pytest.mark.parametrize("command", ["pause", "resume", "trigger", "cancel", "resign", "forget", "feeds retry"])
def test_order_is_refused_although_the_local_file_knows_the_group(command):
    with Mailer(store="local://"):
        until(lambda: run_history("mailer", store="local://"), "a run")
    result = politics(*command.split(), "mailer")
    assert result.status == 2
    assert "POLITICS_STORE" in result.err
    assert "local://" not in result.err


@pytest.mark.parametrize(
    "order", [Group("mailer").pause, lambda: Actions(None).do("pause", "mailer")], ids=["Group", "page"]
)
def test_order_from_python_or_the_dashboard_is_refused(order):
    with pytest.raises(BadStoreURL, match="POLITICS_STORE") as caught:
        order()
    assert "local://" not in str(caught.value)


@pytest.mark.parametrize("isolation", ["--no-isolate-runs", "--isolate-runs"])
def test_lock_in_a_job_uses_the_commands_store_from_any_directory(isolation, tmp_path):
    Path("shop.py").write_text(SHOP)
    command = (sys.executable, "-m", "politics", "run", "shop.py", "--store", "sqlite:///shared.db?prefix=a", isolation)
    with Lock("stock", store=f"sqlite:///{tmp_path}/shared.db?prefix=a"), running(*command) as process:
        assert "held" in process.line("the lock is")


@pytest.mark.parametrize(
    ("variable", "is_replaced"), [("", True), ("local://", True), ("'local://'", True), ("redis://localhost", False)]
)
def test_locked_command_gets_the_store_unless_the_variable_names_another(variable, is_replaced, old_store):
    script = 'printf %s "$POLITICS_STORE" > seen'
    assert politics("lock", "a", "--store", old_store, "--", "sh", "-c", script, POLITICS_STORE=variable).status == 0
    assert Path("seen").read_text() == (old_store if is_replaced else variable)


def test_local_is_the_file_that_earlier_releases_used_by_default(tmp_path):
    with Lock("stock", store=f"sqlite:///{tmp_path}/.local/state/politics/politics.db"):
        assert Lock("stock", store="local://").locked()
        assert not Lock("stock", store="local://?prefix=staging").locked()


@pytest.mark.parametrize("options", ["", "?prefix=staging"])
def test_status_prints_the_file_behind_local(options):
    url = f"local://{options}"
    assert politics("lock", "report", "--store", url, "--", "true").status == 0
    assert local_file_url() + options in politics("status", "--store", url).out
    assert local_file_url() + options in politics("status", POLITICS_STORE=url).out


@pytest.mark.parametrize("url", ["local:", "local://leases.db", "local:///var/lib/leases.db", "local://?prefix="])
def test_local_takes_no_path(url):
    with pytest.raises(BadStoreURL):
        Lock("stock", store=url).locked()


@pytest.mark.parametrize("command", ["doctor", "history shop"])
def test_command_that_reads_says_once_that_no_store_is_named(command):
    result = politics(*command.split())
    assert (result.out + result.err).count(NOTICE) == 1


def test_run_history_accepts_the_long_name_that_a_lock_was_given() -> None:
    name = "report for " + "a long company name " * 5
    assert politics("lock", name, "--store", "local://", "--", "true").status == 0
    assert [run.outcome for run in run_history(name, store="local://")] == ["done"]


def test_history_asks_for_the_workers_store_instead_of_a_worker() -> None:
    outcome = politics("history", "mailer")
    assert outcome.status == 1
    assert "--servers" in outcome.err
    assert "start a worker" not in outcome.err


def test_status_without_workers_points_to_services() -> None:
    isolated = ("sh", str(ROOT / "tests/tools/isolated.sh"))  # other tests announce their workers
    assert "`politics services`" in run(*isolated, sys.executable, "-m", "politics", "status", cwd=ROOT)
