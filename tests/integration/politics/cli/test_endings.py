"""Every kind of job against every ending: each report must agree with the job's own ledger, and with the others.

Workers run on the fake clock, and `politics lock` in real processes. The nightly run also sends workers real signals.
"""

import contextlib
import json
import sys
from dataclasses import dataclass

import pytest

from election import ask_to_resign
from politics import Group
from politics.ops.dashboard.timeline import History
from politics.ops.status.health_check import Status
from politics.ops.status.polling.groups import GroupPoller, no_discovery
from politics.settings import find_store
from politics.testing.rehearsal import Rehearsal
from tests.support.commands import politics
from tests.support.processes import running
from tests.support.programs import ledger_job
from tests.support.programs.ledger_job import NAME, SCRIPT, make_worker
from tests.support.waiting import STEADY_TTL, until

KINDS = ("iteration_length", "schedule", "Scheduler", "lock")
TABLE = """
success                       | OK d         | OK d         | OK d         | OK d
exception                     | WARNING f    | WARNING f    | WARNING f    | OK f
time limit                    | WARNING f    | WARNING f    | WARNING f    | OK f
overrun                       | OK d s d     | OK d s       | OK d s       | OK d
pause                         | WARNING s    | WARNING s    | WARNING s    | n/a
cancel                        | OK c         | WARNING c    | WARNING c    | n/a
resign, skip                  | WARNING i    | WARNING i    | WARNING i    | OK i
SIGKILL                       | CRITICAL i   | CRITICAL i   | CRITICAL i   | OK i
SIGKILL with a standby, rerun | OK i d       | OK i d       | OK i d       | OK i d
SIGKILL with a standby, skip  | WARNING i    | WARNING i    | WARNING i    | n/a
SIGKILL and cancel, rerun     | WARNING i c  | WARNING i c  | WARNING i c  | n/a
SIGKILL during --hold         | n/a          | n/a          | n/a          | OK d
SIGTERM                       | CRITICAL i   | CRITICAL i   | CRITICAL i   | OK i
SIGTERM with a standby, rerun | OK i d       | OK i d       | OK i d       | OK i d
SIGTERM with a standby, skip  | WARNING i    | WARNING i    | WARNING i    | n/a
SIGTERM in a pause, rerun     | WARNING i    | WARNING i    | WARNING i    | n/a
SIGTERM after a failure, skip | WARNING f i  | WARNING f i  | WARNING f i  | n/a
success after SIGTERM, skip   | OK i d       | OK i d       | OK i d       | n/a
"""
"""The result of `status --check`, and the history after a first, successful run, oldest first. See `OUTCOMES`.

A lock is free between its runs, so it is checked with `--ran-within`, which the first run satisfies.
"""
OUTCOMES = {"d": "done", "f": "failed", "i": "interrupted", "c": "canceled", "s": "skipped"}
PLANS = {
    "success": "succeed",
    "exception": "raise",
    "overrun": "overrun",
    "SIGKILL during --hold": "succeed",
    "SIGTERM after a failure": "raise hang",
}
"""What the runs after the first one do. By default, the second run hangs until it is stopped."""
ACTIONS = {
    "cancel": "cancel",
    "resign": "resign",
    "SIGKILL": "kill",
    "SIGKILL with a standby": "start kill",
    "SIGKILL and cancel": "kill cancel start",
    "SIGTERM": "terminate",
    "SIGTERM with a standby": "start terminate",
    "SIGTERM in a pause": "pause terminate start",
    "SIGTERM after a failure": "next terminate start",
    "success after SIGTERM": "terminate start next",
}
"""What happens to a worker once its second run has started. `start` starts another worker."""
WITH_REAL_SIGNALS = ("SIGKILL", "SIGKILL with a standby", "SIGTERM", "SIGTERM with a standby")


@dataclass(frozen=True)
class Cell:
    kind: str
    ending: str
    on_failover: str
    check: Status
    history: list[str]

    @property
    def last_run(self):
        return [outcome for outcome in self.history if outcome != "skipped"][-1]

    def __str__(self):
        return f"{self.kind}-{self.ending}-{self.on_failover}"


def read_table():
    for line in TABLE.strip().splitlines():
        title, *texts = (text.strip() for text in line.split("|"))
        ending, _, on_failover = title.partition(", ")
        for kind, text in zip(KINDS, texts, strict=True):
            if text != "n/a":
                check, *letters = text.split()
                history = ["done", *(OUTCOMES[letter] for letter in letters)]
                yield Cell(kind, ending, on_failover or "rerun", Status[check], history)


WORKER_CELLS = [cell for cell in read_table() if cell.kind != "lock"]
LOCK_CELLS = [cell for cell in read_table() if cell.kind == "lock"]


class Job:
    """The plan, the ledger and the store of one cell's job."""

    def __init__(self, folder, store):
        self.folder = folder
        self.store = store
        (folder / "ledger").touch()
        self.plan()

    def plan(self, *steps):
        """Say what the runs after the first one do."""
        (self.folder / "plan").write_text("".join(f"{step}\n" for step in ("succeed", *steps)))

    def ledger(self):
        """Return for each run that has started whether it got to its end."""
        runs = (self.folder / "ledger").read_text().split("start")[1:]
        return ["done" in notes for notes in runs]

    def command(self, command, *options):
        return politics(command, NAME, "--store", self.store, *options)

    def history(self):
        """Return the entries, oldest first."""
        return json.loads(self.command("history", "--json").out or "[]")[::-1]

    def resign(self):
        with contextlib.closing(find_store(self.store, None)) as register:
            assert ask_to_resign(register, NAME)

    def rows(self):
        with contextlib.closing(find_store(self.store, None)) as register:
            poller = GroupPoller(register, self.store, [NAME], no_discovery)
            return poller.for_screen(poller.poll())

    def lease(self):
        (row,) = self.rows()
        return row.lease

    def dashboard_row(self):
        (row,) = self.rows()
        timeline = History()
        timeline.update([row], row.now)
        return timeline.to_json(row.now)[f"group {NAME}"]


@pytest.fixture(autouse=True)
def _commands_do_not_wait(monkeypatch):
    """The jobs announce nothing and share our clock, so discovery and rechecks would only take seconds per command."""
    monkeypatch.setattr("politics.cli.status.discover_peers", lambda *_, **__: contextlib.nullcontext(no_discovery))
    monkeypatch.setattr("politics.cli.status.RECHECK_SECONDS", 0.0)
    monkeypatch.setattr("politics.cli.check.RECHECK_SECONDS", 0.0)


def assert_reports_agree(job, cell, *, compares_times=True):
    # The table itself agrees with the ledger.
    runs = [outcome for outcome in cell.history if outcome != "skipped"]
    if cell.ending == "SIGKILL and cancel":
        runs.pop()  # a canceled rerun gets an entry, although it never starts
    assert job.ledger() == [outcome == "done" for outcome in runs]

    _titles, *lines = job.command("history").out.splitlines()
    assert [line.split()[1] for line in reversed(lines)] == cell.history
    entries = job.history()
    stored_outcomes = ["interrupted" if outcome == "canceled" else outcome for outcome in cell.history]
    assert [entry["outcome"] for entry in entries] == stored_outcomes

    _titles, line, *_details = job.command("status").out.splitlines()
    assert [outcome for outcome in OUTCOMES.values() if outcome in line] == [cell.last_run]

    check = job.command("status", "--check", *(("--ran-within", "1h") if cell.kind == "lock" else ()))
    assert check.status == cell.check, check.out
    if cell.check is Status.WARNING and cell.last_run != "done":
        assert ("crashed" if cell.ending.startswith("SIGKILL") else cell.last_run) in check.out

    (row,) = json.loads(job.command("status", "--json").out)
    level = max((Status[problem["level"].upper()] for problem in row["problems"]), default=Status.OK)
    if cell.kind == "lock":  # --ran-within ignores a failed command, but the check without names does not
        assert level is (Status.WARNING if cell.last_run == "failed" else Status.OK)
        check = politics("status", "--check", "--store", job.store)
    assert level == check.status
    assert all(problem["text"].removesuffix(".") in check.out for problem in row["problems"])
    if compares_times:
        last_success = [entry["started"] for entry in entries if entry["outcome"] == "done"][-1]
        assert row["last_success"][:19] == last_success[:19]

    on_dashboard = job.dashboard_row()
    assert on_dashboard["last"]["result"].split()[0] == cell.last_run
    if cell.last_run != "done":
        assert on_dashboard["work"] not in ("done", "ran", "skipped")


class FakeWorkers:
    """Workers on the fake clock, whose job runs every minute."""

    def __init__(self, job, cell, clock):
        self._job = job
        self._cell = cell
        self._clock = clock

    def start(self):
        cell = self._cell
        options = {"on_failover": cell.on_failover, "time_limit": 5 if cell.ending == "time limit" else None}
        worker = make_worker(
            cell.kind, self._job.folder, seconds=60, cron="* * * * *", store=self._job.store, **options
        )
        worker.start()
        return worker

    def first_run(self):
        self._clock.advance(2)

    def next_run(self):
        self._clock.advance(62 - self._clock.date.second)

    def kill(self, worker):
        self._clock.pause(worker)

    def terminate(self, worker):
        worker.stop()

    def settle(self):
        self._clock.advance(160 if self._cell.ending == "overrun" else 20)


class RealWorkers:
    """Worker processes, whose job runs at the first start, and then only when it is triggered."""

    def __init__(self, job, cell, stack):
        self._job = job
        self._cell = cell
        self._stack = stack

    def start(self):
        arguments = (self._cell.kind, self._job.folder, self._job.store, self._cell.on_failover, STEADY_TTL)
        return self._stack.enter_context(running(sys.executable, ledger_job.__file__, *arguments))

    def first_run(self):
        until(self._job.history)

    def next_run(self):
        assert self._job.command("trigger", "--wait", "0").status == 0
        until(lambda: len(self._job.ledger()) == 2)

    def kill(self, process):
        process.kill()

    def terminate(self, process):
        assert process.stop() == 0

    def settle(self):
        if "standby" in self._cell.ending:
            until(lambda: not self._job.lease().unfinished)
        else:
            until(lambda: self._job.dashboard_row()["state"] == "no leader")
        until(lambda: len(self._job.history()) >= len(self._cell.history))
        if self._job.lease().failures.count:  # a tick's record has room for the error only from its next renewal on
            until(lambda: self._job.lease().failures.error)


def run_to_ending(job, workers, ending):
    """Let a first run succeed, so that a report could mistake it for the last one. Then bring about the ending."""
    job.plan(*PLANS.get(ending, "hang").split())
    group = Group(NAME, store=job.store)
    leader = workers.start()
    workers.first_run()
    if ending == "pause":
        group.pause()
    workers.next_run()

    actions = {
        "kill": lambda: workers.kill(leader),
        "terminate": lambda: workers.terminate(leader),
        "start": workers.start,
        "next": workers.next_run,
        "pause": group.pause,
        "cancel": group.cancel,
        "resign": job.resign,
    }
    for action in ACTIONS.get(ending, "").split():
        actions[action]()
    workers.settle()


@pytest.mark.parametrize("cell", WORKER_CELLS, ids=str)
def test_worker(cell, tmp_path):
    job = Job(tmp_path, "memcached://localhost")  # replaced by the fake store
    with Rehearsal() as test:
        run_to_ending(job, FakeWorkers(job, cell, test.clock), cell.ending)
        assert_reports_agree(job, cell)


@pytest.mark.nightly
@pytest.mark.parametrize("cell", [cell for cell in WORKER_CELLS if cell.ending in WITH_REAL_SIGNALS], ids=str)
def test_worker_with_real_signals(cell, tmp_path, old_store):
    job = Job(tmp_path, old_store)
    with contextlib.ExitStack() as stack:
        run_to_ending(job, RealWorkers(job, cell, stack), cell.ending)
        assert_reports_agree(job, cell, compares_times=False)  # the record and the history each read the clock


@pytest.mark.parametrize("cell", LOCK_CELLS, ids=str)
def test_lock(cell, tmp_path, old_store):
    job = Job(tmp_path, old_store)
    job.plan(PLANS.get(cell.ending, "hang"))
    options = {"time limit": ("--time-limit", STEADY_TTL), "SIGKILL during --hold": ("--hold", "1h")}

    def lock(*more):
        common = ("--store", job.store, "--ttl", STEADY_TTL, "--hold", "0.01")  # a hold records each success
        return running(
            sys.executable, "-m", "politics", "lock", NAME, *common, *more, "--", "sh", "-c", SCRIPT, tmp_path
        )

    def exit_status(*more):
        with lock(*more) as process:
            return process.result()[0]

    assert exit_status() == 0
    with lock(*options.get(cell.ending, ())) as holder:
        until(lambda: len(job.ledger()) == 2)
        match cell.ending:
            case "overrun":
                assert exit_status("--wait", "0") == 75
                (tmp_path / "finish").touch()
            case "resign":
                job.resign()
            case "SIGKILL" | "SIGKILL with a standby":
                holder.kill()
            case "SIGKILL during --hold":
                until(lambda: len(job.history()) == 2)
                holder.kill()
            case "SIGTERM" | "SIGTERM with a standby":
                holder.stop()
        if "standby" in cell.ending:
            assert exit_status() == 0
        holder.result()
    until(lambda: job.lease().leader is None)
    assert_reports_agree(job, cell)
