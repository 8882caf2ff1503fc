"""Retries, backfills and triggers with real processes on memcached, while leaders are killed."""

import contextlib
import json
import secrets
import sys

import pytest

from tests.support import commands
from tests.support.processes import running
from tests.support.waiting import until

PAST = "2020-01-01T03:00:00Z"
APP = """
import json, os, signal, sys
from pathlib import Path
from politics import Retry, Scheduler, TokenWorker

kind, name, store, folder = sys.argv[1:]
schedule, policy = ["@start", "0 0 1 1 *", "0 0 1 7 *"], Retry(retries=3, backoff=0.2)

def bill(term):
    with open(f"{folder}/runs", "a") as runs:
        print(json.dumps([term.iteration, term.attempt, term.takeover]), file=runs)
    outcome = Path(folder, "plan").read_text().split()[term.attempt - 1]
    if outcome == "die":
        os.kill(os.getpid(), signal.SIGKILL)
    assert outcome == "succeed"

if kind == "scheduler":
    jobs = Scheduler(name, store=store, lease_ttl=1.5)
    jobs.cron(schedule, on_error=policy)(bill)
    jobs.every(366 * 86400, name="idle")(print)
    jobs.run()
else:
    timing = {"schedule": schedule} if kind == "worker" else {"iteration_length": 3600}
    worker = TokenWorker(group=f"{name}/bill", store=store, lease_ttl=1.5, announce=False, on_error=policy, **timing)
    worker.process(bill)
"""


class Fleet:
    """Processes that run one job. Each attempt does what the plan specifies for it."""

    def __init__(self, kind, store, folder, stack):
        self.name, self.store, self.folder = secrets.token_hex(4), store, folder
        self.job = f"{self.name}/bill"
        self.start = lambda: stack.enter_context(running(sys.executable, "-c", APP, kind, self.name, store, folder))
        (folder / "runs").touch()

    def plan(self, outcomes):
        (self.folder / "plan").write_text(outcomes)

    def runs(self):
        return [json.loads(line) for line in (self.folder / "runs").read_text().splitlines()]

    def politics(self, *words):
        return commands.politics(*words, "--store", self.store)


@pytest.fixture
def fleet(kind, old_memcached, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Fleet(kind, old_memcached.url, tmp_path, stack)


@pytest.mark.parametrize("kind", ["worker", "scheduler", "interval"])
def test_attempts_are_counted_across_failovers(fleet):
    fleet.plan("fail die fail fail")
    processes = [fleet.start() for _ in range(3)]
    until(lambda: any("giving up" in line for process in processes for line in process.lines))
    first = fleet.runs()[0][0]
    assert [run[:2] for run in fleet.runs()] == [[first, attempt] for attempt in (1, 2, 3, 4)]

    fleet.plan("die fail succeed")
    is_backfill = first > 1
    result = fleet.politics("trigger", fleet.job, "--wait", "30", *(["--tick", PAST] if is_backfill else []))
    assert result.status == 0, result
    iteration = 1_577_847_600_000 if is_backfill else 2
    assert fleet.runs()[4:] == [[iteration, 1, is_backfill], [iteration, 2, True], [iteration, 3, True]]
    if is_backfill:
        (row,) = json.loads(fleet.politics("status", fleet.job, "--json").out)
        assert (row["tick"], row["backfill"]) == (PAST, True)
        assert f"backfill of tick {PAST}" in fleet.politics("status", fleet.job).out


@pytest.mark.parametrize("kind", ["scheduler"])
def test_commands_accept_a_schedulers_name(fleet):
    def paused():
        rows = json.loads(fleet.politics("status", fleet.name, "--json").out)
        return {row["group"]: row.get("paused") for row in rows}

    fleet.plan("succeed")
    fleet.start()
    jobs = [fleet.job, f"{fleet.name}/idle"]
    until(lambda: list(paused()) == jobs)
    runs = until(lambda: json.loads(fleet.politics("history", fleet.name, "--json").out))
    assert [(run["group"], run["outcome"]) for run in runs] == [(fleet.job, "done")]
    assert fleet.job in fleet.politics("history", fleet.name).out
    assert fleet.politics("pause", fleet.name).status == 0
    assert paused() == dict.fromkeys(jobs, True)
    assert fleet.politics("resume", fleet.name).status == 0
    assert paused() == dict.fromkeys(jobs, False)
    assert "is a scheduler" in fleet.politics("trigger", fleet.name).said
    assert fleet.politics("trigger", fleet.job, "--tick", "2999-01-01T00:00:00Z").status == 2
