"""The forms that are new in 1.7.0: a sample of `each` and `manual`, and a store that is shared with 1.6.0.

`data/1.7.0/write.py` shows what the sample contains.
"""

import contextlib
import json
import secrets
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from election import look
from election.record import Record
from politics import Group, Scheduler
from politics.worker.cron.each import is_source_record, removal_ms
from politics.worker.cron.job_list import read_job_list
from politics.worker.cron.state import read_note
from politics.worker.instants import NEVER_MS
from tests.released import packages_of
from tests.support.commands import politics
from tests.support.processes import ROOT, Process, running
from tests.support.samples import load_sample, record_of
from tests.support.waiting import DEADLINE, STEADY_TTL, until

OLD, NEW = "1.6.0", "today"


def test_sample_has_its_job_lists_removal_and_far_off_ticks(fake_store):
    register = load_sample(fake_store, "1.7.0", "each")
    assert read_job_list(register, "shop/report") >= {"shop/report/_source", "shop/report/7", "shop/report/9"}
    assert read_job_list(register, "shop") >= {"shop/rebuild", "shop/report/7"}
    assert is_source_record(look(register, "shop/report/_source"))
    assert removal_ms(look(register, "shop/report/7")) is None
    removed = datetime.fromtimestamp(removal_ms(look(register, "shop/report/8")) / 1000, UTC)
    assert f"{removed:%F %H:%M}" == "2030-01-01 00:01"
    assert [run.outcome for run in Group("shop/report/8").history()] == ["done"]
    for job in ("shop/rebuild", "shop/report/9"):
        assert read_note(look(register, job).note).following == NEVER_MS


def test_scheduler_continues_from_the_sample(fake_store, fake_clock):
    """The entries are paused, and 8 has been absent for an hour when it returns."""
    fake_clock.advance(3610)
    load_sample(fake_store, "1.7.0", "each")
    runs = []
    jobs = Scheduler("shop")
    source = {7: "* * * * *", 8: "* * * * *", 9: None}.copy
    jobs.each(source, name="report", catch_up="all")(lambda key, term: runs.append(f"{key} {term.tick:%H:%M}"))
    jobs.manual(name="rebuild")(lambda: runs.append("rebuild"))
    with jobs:
        fake_clock.advance(120)
        assert runs == []
        Group("shop/report").resume()
        fake_clock.advance(60)
    assert sorted(runs) == ["7 01:03", "8 01:03"]


PROGRAM = f"""
import json, pathlib, sys
from politics import Scheduler

jobs = Scheduler(sys.argv[1], lease_ttl={STEADY_TTL})

def rows():
    return json.loads(pathlib.Path("rows.json").read_text())

def say(text):
    return lambda term: print(text, int(term.tick.timestamp()))

def report(key):
    print("report", key)

def slow(term):
    print("slow", int(term.tick.timestamp()))
    while pathlib.Path("blocked").exists() and not term.lost.wait(0.05):
        pass

jobs.every(1, name="bill")(say("bill"))
exec(sys.argv[2])
jobs.run()
"""
EACH_AND_MANUAL = "jobs.each(rows, refresh=0.5)(report); jobs.manual(name='rebuild')(say('rebuild'))"
TIMED_REBUILD = "jobs.every(1, name='rebuild')(say('rebuild'))"
CATCHING_UP = {
    OLD: "jobs.every(1, catch_up='all')(slow)",
    NEW: "jobs.every(1, catch_up='all', on_overrun='catch_up')(slow)",
}


class Shop:
    """Starts the schedulers and commands of either version on one store."""

    def __init__(self, store: str, stack: contextlib.ExitStack) -> None:
        self.name = f"shop-{secrets.token_hex(4)}"
        self._store = store
        self._stack = stack

    def start(self, version: str, jobs: str = "") -> Process:
        return self._python(version, "-c", PROGRAM, self.name, jobs)

    def command(self, version: str, verb: str, job: str = "", *options: str) -> tuple[int, str]:
        words = (verb, f"{self.name}/{job}".rstrip("/"), *options)
        if version == OLD:
            return self._python(OLD, "-m", "politics", *words).result()
        result = politics(*words, "--store", self._store)
        return result.status, result.out + result.err

    def wait_for_ok(self, version: str) -> None:
        until(lambda: self.command(version, "status", "", "--check")[0] == 0, f"the check of {version} to be OK")

    def group(self, job: str) -> Group:
        return Group(f"{self.name}/{job}", store=self._store)

    def record(self, job: str) -> Record:
        return record_of(self._store, f"{self.name}/{job}")

    def _python(self, version: str, *words: str) -> Process:
        env = {"PYTHONPATH": str(packages_of(OLD) if version == OLD else ROOT), "POLITICS_STORE": self._store}
        return self._stack.enter_context(running(sys.executable, *words, env=env))


def save_rows(**rows: int | None) -> None:
    Path("rows.new").write_text(json.dumps(rows))
    Path("rows.new").replace("rows.json")


def ticks(job: str, *processes: Process) -> list[int]:
    return sorted(int(line.split()[1]) for each in processes for line in each.lines if line.startswith(f"{job} "))


@pytest.fixture
def shop(old_store, tmp_path, monkeypatch) -> Iterator[Shop]:
    monkeypatch.chdir(tmp_path)
    save_rows(a=1, b=1, c=None)
    with contextlib.ExitStack() as stack:
        yield Shop(old_store, stack)


@pytest.mark.nightly
def test_old_commands_control_entries_and_keep_a_removal(shop):
    new = shop.start(NEW, EACH_AND_MANUAL)
    new.line("report b")
    save_rows(a=1, c=None)
    removed = until(lambda: removal_ms(shop.record("report/b")))

    assert shop.command(OLD, "trigger", "rebuild")[0] == 0
    assert shop.command(OLD, "trigger", "report/c")[0] == 0
    new.line("report c")
    assert "done" in shop.command(OLD, "history", "report/b")[1]
    assert shop.command(OLD, "status", "rebuild", "--check")[0] == 0

    assert shop.command(OLD, "pause", "report")[0] == 0
    assert shop.group("report/_source").status().paused
    assert shop.command(OLD, "resume", "report")[0] == 0
    assert not shop.group("report/a").status().paused
    assert shop.command(OLD, "pause", "report/b")[0] == 0
    assert removal_ms(shop.record("report/b")) == removed
    assert len(ticks("rebuild", new)) == 1


@pytest.mark.nightly
def test_old_scheduler_shares_its_jobs_and_leaves_the_entries_alone(shop):
    old = shop.start(OLD)
    until(lambda: ticks("bill", old))
    new = shop.start(NEW, EACH_AND_MANUAL)
    new.line("report a")
    assert shop.group("rebuild").trigger().wait(DEADLINE).ok
    shop.wait_for_ok(NEW)
    rows = json.loads(shop.command(NEW, "status", "", "--json")[1])
    assert {f"{shop.name}/{job}" for job in ("bill", "rebuild", "report/a")} <= {row["group"] for row in rows}

    assert old.stop() == 0
    until(lambda: max(ticks("bill", new), default=0) > max(ticks("bill", old)))
    assert not any(line.startswith("report") for line in old.lines)


@pytest.mark.nightly
def test_old_job_becomes_manual_and_back(shop):
    old = shop.start(OLD, TIMED_REBUILD)
    until(lambda: ticks("rebuild", old))
    assert old.stop() == 0

    new = shop.start(NEW, EACH_AND_MANUAL)
    until(lambda: read_note(shop.record("rebuild").note).following == NEVER_MS)
    assert shop.group("rebuild").status().next_run is None
    assert shop.group("rebuild").trigger().wait(DEADLINE).ok
    assert new.stop() == 0

    again = shop.start(OLD, TIMED_REBUILD)
    until(lambda: ticks("rebuild", again), "a tick in spite of the far-off one")
    assert min(ticks("rebuild", again)) > max(ticks("rebuild", old))


@pytest.mark.nightly
@pytest.mark.parametrize("commands", [NEW, OLD])
def test_rollback_leaves_a_healthy_scheduler(shop, commands):
    """The steps of docs/upgrades.md."""
    new = shop.start(NEW, EACH_AND_MANUAL)
    new.line("report a")
    new.line("report b")
    until(lambda: read_note(shop.record("report/c").note))
    if commands == OLD:
        save_rows()
        until(lambda: all(removal_ms(shop.record(f"report/{key}")) for key in "abc"))
    assert new.stop() == 0

    old = shop.start(OLD)
    until(lambda: ticks("bill", old))
    for job in ("report" if commands == NEW else "report/_source", "rebuild"):
        status, output = shop.command(commands, "forget", job, "--yes")
        assert status == 0, output
    shop.wait_for_ok(OLD)
    rows = json.loads(shop.command(OLD, "status", "", "--json")[1])
    assert [row["group"] for row in rows] == [f"{shop.name}/bill"]


@pytest.mark.nightly
def test_old_process_catches_up_on_the_ticks_behind_a_new_ones_slow_run(shop):
    Path("blocked").touch()
    new = shop.start(NEW, CATCHING_UP[NEW])
    [first] = until(lambda: ticks("slow", new))
    old = shop.start(OLD, CATCHING_UP[OLD])
    until(lambda: max(ticks("bill", old), default=0) > first + 3)

    Path("blocked").unlink()
    until(lambda: shop.group("slow").history(), "the end of the slow run")
    assert new.stop() == 0
    until(lambda: ticks("slow", old) and max(ticks("slow", old, new)) > first + 3)
    assert set(ticks("slow", old, new)) >= set(range(first, first + 4))
