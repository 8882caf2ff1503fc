"""Each alert and critical reason in the manual: cause the page with real processes, do what it says, and see it end.

promtool replays the workers' metrics for hours. The workers and the check count a run as late after seconds.
"""

import contextlib
import json
import re
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from election import open_register
from politics.health.verdict import Reason, Severity
from tests.support.commands import politics
from tests.support.processes import ROOT, Process, free_port, python
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

RULES = ROOT / "deploy/alerts.yaml"
USED_METRICS = tuple(re.findall(r"politics_\w+", RULES.read_text()))
MINUTES = 130
"""How long each state is replayed. It exceeds the longest delay of a rule."""

IMPATIENT_CLI = """
from politics.cli import check, main
from politics.health import verdict

verdict.LATE_AFTER_SECONDS = verdict.FIRST_ELECTION_SECONDS = verdict.HANDOVER_SECONDS = 1
verdict.HUNG_AFTER_SECONDS = 2
check.RECHECK_SECONDS = 0
main()
"""

APPLICATION = """
import threading
from pathlib import Path
from politics import Scheduler, ShardWorker, TokenWorker

HERE, NAME = Path(__file__).parent, Path(__file__).stem

def work(term):
    with open(HERE / "ticks", "a") as ticks:
        print(term.tick, file=ticks)
    if (HERE / "fail").exists():
        raise ConnectionError("the bank is down")
    if (HERE / "hang").exists():
        (HERE / "hang").unlink()
        term.lost.wait()

def scheduler(seconds, *names):
    jobs = Scheduler(NAME, lease_ttl=3)
    for name in names:
        jobs.every(seconds, name=name, at_start=True)(work)
    return jobs

rare = scheduler(300 * 86400, "bill")
often = scheduler(1, "bill")
canary = scheduler(1, "bill", "reindex")

def schedules():
    if (HERE / "no database").exists():
        raise ConnectionError("the database is down")
    return {7: 1}

customers = Scheduler(NAME, lease_ttl=3)
customers.each(schedules, name="bill", refresh=0.5)(lambda customer, term: work(term))

class Worker(TokenWorker):
    group, iteration_length, lease_ttl, sticky = NAME, 1, 3, True
    def perform(self, term):
        work(term)

class Ineligible(Worker):
    def eligible(self):
        return False

class Shards(ShardWorker):
    group, shards, lease_ttl = NAME, 2, 3
    def perform(self, shard, term):
        term.lost.wait()

class Stuck(Worker):
    grace = 0.1
    def perform(self, term):
        work(term)
        threading.Event().wait()
"""

TASKS = """
from pathlib import Path
from politics.jobs import Jobs

jobs = Jobs(f"sqlite:///{Path(__file__).parent}/jobs.db")

@jobs.task
def mail():
    pass
"""

EMBEDDED = """
import runpy, sys, threading
from prometheus_client import REGISTRY, start_http_server
from politics.monitoring import Monitor

file, store, port = sys.argv[1:]
worker = runpy.run_path(file)["Stuck"](store=store)
REGISTRY.register(Monitor(worker))
start_http_server(int(port), "127.0.0.1")
worker.start()
threading.Event().wait()
"""


class Night:
    """An application on its own memcached, and everything that Prometheus would have scraped from it."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder = folder
        self.name = f"shop{free_port()}"
        self.job = f"{self.name}/bill"
        self.file = folder / f"{self.name}.py"
        self.file.write_text(APPLICATION)
        self.store = stack.enter_context(Memcached())
        self.workers: dict[int, Process] = {}
        self.job_workers: dict[int, Process] = {}
        self.group_label = "group="
        self.stack = stack
        self._scrapes: list[dict[str, float]] = []

    def start(self, target: str, store: str = "") -> None:
        port = free_port()
        words = ["run", f"{self.file}:{target}", "--store", store or self.store.url, "--metrics-port", str(port)]
        self.workers[port] = self.stack.enter_context(python(IMPATIENT_CLI, *words))
        self.workers[port].line("metrics on port")

    def stop(self) -> None:
        """Stop the newest worker."""
        self.workers.popitem()[1].stop()

    def run(self, *words: str) -> str:
        result = politics(*words, "--store", self.store.url)
        assert result.status == 0, result.said
        return result.out

    def ticks(self) -> list[str]:
        file = self.folder / "ticks"
        return file.read_text().splitlines() if file.exists() else []

    def check(self, status: Severity, says: str = "") -> str:
        """Wait until the check has this result, and return its text."""
        words = ["status", "--check", "--store", self.store.url, self.name]

        def result() -> str:
            with python(IMPATIENT_CLI, *words) as process:
                code, text = process.result()
            print(text)
            return text if code == status and says in text else ""

        return until(result, f"{status.name} with {says!r}")

    def obey(self, text: str, command: str, *options: str) -> None:
        """Run a command exactly as the text gives it."""
        found = re.search(rf"politics ({command} [^`\n]+)", text)
        assert found, text
        self.run(*found[1].split(), *options)

    def scrape(self) -> dict[str, float]:
        samples = {}
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for port in (*self.workers, *self.job_workers):
            with opener.open(f"http://127.0.0.1:{port}/metrics", timeout=DEADLINE) as response:
                lines = response.read().decode().splitlines()
            for series, value in (line.rsplit(" ", 1) for line in lines if line.startswith(USED_METRICS)):
                samples[series.replace("group=", f'instance="{port}",{self.group_label}')] = float(value)
        return samples

    def alerts(self, *reasons: str) -> set[str]:
        """Wait until the workers report exactly these problems. Return the alerts that fire if that state lasts."""

        def settled() -> list[dict[str, float]]:
            samples = self.scrape()
            reported = set(re.findall(r'reason="(\w+)"', " ".join(samples)))
            has_polled = sum(name.startswith("politics_store_info") for name in samples) >= len(self.workers)
            return [samples] if reported == set(reasons) and (has_polled or "store" in reasons) else []

        self._scrapes += until(settled, f"the problems {reasons}")
        inputs = [
            {"series": name, "values": " ".join(_held(samples.get(name)) for samples in self._scrapes)}
            for name in set().union(*self._scrapes)
        ]
        query = {"expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{MINUTES * len(self._scrapes) - 1}m"}
        test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}
        file = self.folder / "test.yaml"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
        done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
        firing = set(re.findall(r'alertname="Politics(\w+)"', done.stdout + done.stderr))  # none was expected
        assert firing or done.returncode == 0, done.stdout + done.stderr
        return firing


def _held(value: float | None) -> str:
    return f"stale _x{MINUTES - 1}" if value is None else f"{value:.3f}x{MINUTES - 1}"


def every_process_stops(night: Night) -> None:
    night.start("rare")
    assert night.alerts() == set()
    until(night.ticks)
    night.stop()
    assert night.alerts() == {"NoWorker"}
    night.check(Severity.CRITICAL, "Start one")
    night.start("rare")


def the_only_job_worker_stops(night: Night) -> None:
    tasks = night.folder / "tasks.py"
    tasks.write_text(TASKS)

    def start_job_worker() -> None:
        port = free_port()
        words = ["work", f"{tasks}:jobs", "--metrics-port", str(port)]
        night.job_workers[port] = night.stack.enter_context(python(IMPATIENT_CLI, *words))
        night.job_workers[port].line("metrics on port")
        until(lambda: night.scrape()["politics_job_worker_ready"])

    night.start("Worker")
    start_job_worker()
    assert night.alerts() == set()
    night.job_workers.popitem()[1].stop()
    assert night.alerts() == {"NoJobWorker"}
    start_job_worker()


def the_store_stops(night: Night) -> None:
    night.start("Worker")
    until(night.ticks)
    night.store.stop()
    assert night.alerts("store") == {"StoreUnreachable"}
    night.check(Severity.CRITICAL, "unreachable")
    assert politics("doctor", "--store", night.store.url).status == 1
    night.store.start()


def no_worker_may_lead(night: Night) -> None:
    night.check(Severity.CRITICAL, "Not found")
    night.start("Ineligible")
    assert night.alerts("leaderless") == {"NoLeader"}
    night.check(Severity.CRITICAL, "start a worker on a host that is eligible")
    night.stop()
    night.start("Worker")


def the_record_is_unreadable(night: Night) -> None:
    with contextlib.closing(open_register(night.store.url)) as register:
        register.swap(night.name, b"not a lease", None)
    night.start("Worker")
    assert night.alerts("unreadable") == {"NoLeader"}
    night.check(Severity.CRITICAL, "politics forget")
    night.run("forget", night.name, "--yes")


def workers_use_other_stores(night: Night) -> None:
    night.start("Worker", f"sqlite:///{night.folder}/other.db")
    night.check(Severity.CRITICAL, "this check the same store URL")
    night.start("Worker")
    assert night.alerts() == {"TwoLeaders"}
    night.check(Severity.CRITICAL, "Restart them with the same store URL")
    night.stop()
    night.stop()
    night.start("Worker")


def a_job_keeps_failing(night: Night) -> None:
    pages = {"WorkFails", "NothingDone", "NeverDone"}
    (night.folder / "fail").touch()
    night.start("often")
    assert night.alerts("failing") == pages
    night.obey(night.check(Severity.CRITICAL, "attempts"), "pause")
    assert night.alerts("failed", "paused") == set()
    night.obey(night.check(Severity.WARNING), "resume")
    assert night.alerts("failing") == pages
    (night.folder / "fail").unlink()


def a_rare_job_fails(night: Night) -> None:
    (night.folder / "fail").touch()
    night.start("rare")
    assert night.alerts("failed") == {"NothingDone", "NeverDone"}
    (night.folder / "fail").unlink()
    (run,) = until(lambda: json.loads(night.run("history", night.job, "--json")))
    assert f"--tick {run['tick']}" in night.run("status", night.job)
    night.run("trigger", night.job, "--tick", run["tick"])
    first, second = night.ticks()
    assert first == second


def a_source_breaks(night: Night) -> None:
    night.start("customers")
    until(night.ticks)
    (night.folder / "no database").touch()
    assert night.alerts("source") == {"SourceBroken"}
    night.check(Severity.WARNING, "See the log")
    (night.folder / "no database").unlink()


def the_entries_keep_failing(night: Night) -> None:
    (night.folder / "fail").touch()
    night.start("customers")
    assert night.alerts("failing") == {"WorkFails", "NothingDone", "NeverDone"}
    night.check(Severity.CRITICAL, "attempts")
    night.run("pause", night.job)
    assert night.alerts("paused") == set()
    (night.folder / "fail").unlink()
    night.obey(night.check(Severity.WARNING, "Paused"), "resume")


def a_run_hangs(night: Night) -> None:
    (night.folder / "hang").touch()
    night.start("often")
    assert night.alerts("hanging") == {"WorkHangs", "NothingDone"}
    night.obey(night.check(Severity.CRITICAL, "hung"), "cancel")


def a_canceled_job_runs_on(night: Night) -> None:
    port = free_port()
    process = night.stack.enter_context(python(EMBEDDED, str(night.file), night.store.url, str(port)))
    until(night.ticks)
    night.start("Worker")
    night.workers[port] = process
    night.run("cancel", night.name, "--wait", "0")
    assert night.alerts("stuck") == {"WorkerStuck"}
    night.check(Severity.CRITICAL, "Restart that process")
    night.stop()


def a_canary_is_rolled_back(night: Night) -> None:
    night.start("canary")
    until(lambda: politics("history", f"{night.name}/reindex", "--store", night.store.url).out.count("done"))
    night.start("often")
    night.workers.pop(next(iter(night.workers))).stop()
    text = night.check(Severity.CRITICAL, "No running process has this job")
    assert f"{night.name}/reindex" in politics("forget", night.name, "--yes", "--store", night.store.url).said
    night.obey(text, "forget", "--yes")


def a_sharded_group_is_removed(night: Night) -> None:
    night.start("Shards")
    night.check(Severity.OK)
    night.stop()
    night.obey(night.check(Severity.CRITICAL, "Shards without an owner"), "forget", "--yes")
    night.check(Severity.CRITICAL, "retired")
    night.start("Shards")


def the_targets_have_a_group_label(night: Night) -> None:
    night.start("Worker")
    night.group_label = 'group="production",exported_group='
    assert night.alerts() == {"GroupLabelClash"}
    night.group_label = "group="  # as with `honor_labels: true`


PAGES: dict[Callable[[Night], None], str] = {
    every_process_stops: "PoliticsNoWorker stopped",
    the_only_job_worker_stops: "PoliticsNoJobWorker",
    the_store_stops: "PoliticsStoreUnreachable store",
    no_worker_may_lead: "PoliticsNoLeader newborn leaderless",
    the_record_is_unreadable: "PoliticsNoLeader unreadable",
    workers_use_other_stores: "PoliticsTwoLeaders elsewhere split",
    a_job_keeps_failing: "PoliticsWorkFails failing",
    a_rare_job_fails: "PoliticsNothingDone PoliticsNeverDone",
    a_source_breaks: "PoliticsSourceBroken",
    the_entries_keep_failing: "PoliticsWorkFails failing",
    a_run_hangs: "PoliticsWorkHangs hanging",
    a_canceled_job_runs_on: "PoliticsWorkerStuck stuck",
    a_canary_is_rolled_back: "late",
    a_sharded_group_is_removed: "shards",
    the_targets_have_a_group_label: "PoliticsGroupLabelClash",
}
"""Each incident, with the alerts and the critical reasons that it causes."""


@pytest.fixture
def night(tmp_path: Path) -> Iterator[Night]:
    with contextlib.ExitStack() as stack:
        yield Night(tmp_path, stack)


@pytest.mark.parametrize("incident", PAGES)
def test_doing_what_a_page_says_ends_it(night: Night, incident: Callable[[Night], None]) -> None:
    incident(night)
    night.check(Severity.OK)
    assert night.alerts() == set()


def test_every_alert_and_reason_has_an_incident_and_a_row_in_the_manual() -> None:
    alerts = set(re.findall(r"alert: (\w+)", RULES.read_text()))
    critical = {reason for reason in Reason if reason.level is Severity.CRITICAL}
    assert set(" ".join(PAGES.values()).split()) == alerts | critical
    row = re.compile(r"^\| `(\w+)` \|", re.MULTILINE)
    assert set(row.findall((ROOT / "docs/troubleshooting.md").read_text())) == alerts
    reasons = (ROOT / "docs/monitoring-reference.md").read_text().partition("## Reasons")[2].partition("\n## ")[0]
    assert set(row.findall(reasons)) == set(Reason)
