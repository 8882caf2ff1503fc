"""Who is told about each fault of a `@jobs.each` job: by `status --check`, and by the shipped alerts in promtool.

Real schedulers run on the fake clock. Their metrics then repeat for longer than any alert waits.
"""

import functools
import itertools
import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from politics import Group, Scheduler
from politics.health.local import local_report
from politics.monitoring.metrics import Metrics
from politics.ops.status.health_check import Status, check_problems
from politics.ops.status.polling.groups import GroupPoller
from politics.peers.obstacles import find_broken_sources
from politics.peers.peer import SchedulerPeer, parse
from politics.peers.timing import job_set_of
from politics.runtime.daemon import life_cycle_of
from tests.support.processes import ROOT
from tests.support.registers import TwoServers

SOURCE_JOB = "shop/report/_source"
SOON = "1 0 * * *"
"""Due once, a minute after the test begins."""
TYPO = "0 25 * * *"
EVALUATED_MINUTES = 130


def rows(*groups):
    """Return a source, given pairs of a count and a schedule. The keys count from 0."""
    values = [value for count, value in groups for _ in range(count)]
    return lambda: dict(enumerate(values))


def broken():
    raise LookupError("column customers.zone does not exist")


def changes(first, later):
    """Return a source that is `first` for one call, and then `later`."""
    sources = iter([first])
    return lambda: next(sources, later)()


def takes(seconds):
    return lambda key, term: term.lost.wait(seconds)


def hangs(key, term):
    term.lost.wait()
    term.check()


def fails(key, term):
    raise ConnectionError("the mail server is down")


def only_for_first(job):
    return lambda key, term: key == 0 and job(key, term)


def pause(*names):
    return lambda store: [Group(name).pause() for name in names]


def trigger(*names):
    return lambda store: [Group(name).trigger() for name in names]


def stop_second_server(store):
    store.shard("shop/report/1").cut = True


@dataclass(frozen=True)
class Situation:
    """One process for each of the `sources`, and what the check and the alerts should say after `minutes`."""

    sources: list[Callable]
    check: Status
    pages: str = ""
    warns: str = ""
    job: Callable = lambda key, term: None
    options: dict = field(default_factory=dict)
    after_a_minute: Callable = lambda store: None
    minutes: int = 5
    scrapes: int = 1


OK = Status.OK
WARNING = Status.WARNING
CRITICAL = Status.CRITICAL
HEALTHY = rows((6, SOON))
NO_SCHEDULE = {"check": WARNING, "pages": "NoLeader", "warns": "SourceBroken"}
SOURCE_WARNING = {"check": WARNING, "warns": "SourceBroken"}
STALLED = {"check": WARNING, "pages": "NothingDone", "warns": "WorkHangs", "job": hangs, "minutes": 13}
SITUATIONS = {
    # The source.
    "healthy": Situation([HEALTHY, HEALTHY], OK),
    "no rows": Situation([dict], OK),
    "blank rows": Situation([rows((2, ""), (2, (" ", "UTC")), (2, 0), (2, None))], OK),
    "half have typos": Situation([rows((3, TYPO), (3, SOON))], OK),
    "the only row has a typo": Situation([rows((1, TYPO))], OK),
    "most have typos": Situation([rows((3, TYPO), (2, SOON), (5, None))], **SOURCE_WARNING),
    "all rows become invalid": Situation([changes(HEALTHY, rows((6, TYPO), (9, None)))], **NO_SCHEDULE),
    "all keys are invalid": Situation([lambda: {("acme", 1): SOON, ("acme", 2): SOON}], **NO_SCHEDULE),
    "broken everywhere": Situation([broken, broken], **NO_SCHEDULE),
    "broken and paused": Situation([broken], **SOURCE_WARNING, after_a_minute=pause("shop/report")),
    "broken in one process": Situation([HEALTHY, broken], **SOURCE_WARNING),
    "broken after an answer": Situation([changes(HEALTHY, broken)], **SOURCE_WARNING),
    "a broken process misses a removal": Situation(
        [changes(rows((6, 120)), broken), changes(rows((6, 120)), dict)], **SOURCE_WARNING, minutes=13
    ),
    # Runs that do not start.
    "all hang": Situation([HEALTHY, HEALTHY], **STALLED),
    "all scheduled entries hang": Situation([rows((2, 60), (20, None))], **STALLED),
    "one of few hangs": Situation([rows((1, 60), (2, SOON))], WARNING, job=only_for_first(hangs), minutes=13),
    "a long burst": Situation([rows((20, SOON))], WARNING, job=takes(120), minutes=13),
    "a burst of long runs": Situation([rows((12, SOON))] * 2, WARNING, job=takes(780), minutes=12, scrapes=13),
    "long runs within their limit": Situation(
        [HEALTHY, HEALTHY], WARNING, job=takes(9000), options={"time_limit": "4h"}, minutes=13
    ),
    "all hang beyond their limit": Situation(
        [HEALTHY], WARNING, "NeverDone NothingDone", job=hangs, options={"time_limit": "11m"}, minutes=13
    ),
    "most are dropped": Situation([HEALTHY], WARNING, "NothingDone", job=takes(40), options={"deadline": 30}),
    "half are dropped": Situation([rows((4, SOON))], WARNING, job=takes(40), options={"deadline": 30}),
    "one server is down": Situation([HEALTHY], CRITICAL, "StoreUnreachable", after_a_minute=stop_second_server),
    # Runs that fail.
    "one customer fails": Situation([rows((1, 60), (10, None))], WARNING, job=only_for_first(fails)),
    "all scheduled entries fail": Situation(
        [rows((2, 60), (20, None))], CRITICAL, "WorkFails NeverDone NothingDone", job=fails
    ),
    "failing entries are paused": Situation(
        [rows((2, 60))], WARNING, job=fails, after_a_minute=pause("shop/report/0", "shop/report/1")
    ),
    "triggered runs fail": Situation(
        [rows((12, None))],
        WARNING,
        "NeverDone NothingDone",
        job=fails,
        after_a_minute=trigger("shop/report/0", "shop/report/1"),
    ),
}


def scrape(processes):
    """Return the value of each gauge, by its series in Prometheus's notation."""
    values = {}
    for instance, jobs in enumerate(processes):
        metrics = Metrics(SOURCE_JOB, report=functools.partial(local_report, jobs, SOURCE_JOB))
        for name, labels, value in metrics.gauges():
            text = ",".join(f'{key}="{label}"' for key, label in labels.items())
            values[f'{name}{{{text},instance="{instance}"}}'] = f"{value:.0f}"
    return values


def check(processes, store):
    """Return the result of `status --check shop`. The fake clock turns discovery off, so this announces for them."""
    identity = store.shard("shop/").identity()
    peers = []
    for pid, jobs in enumerate(processes, start=1):
        sources = find_broken_sources({SOURCE_JOB: life_cycle_of(jobs).observation(SOURCE_JOB)})
        job_set = job_set_of("shop/", {SOURCE_JOB: "manual"})
        peer = SchedulerPeer("shop/", str(pid), "web1", pid, identity, _jobs=job_set, _broken_sources=sources)
        peers.append(parse(peer.properties()))
    return check_problems(GroupPoller(store, "", ["shop"], lambda: peers, strict=True).poll())


def assert_alerts(folder, scrapes, situation):
    """Assert which alerts ever fire while these scrapes, which are a minute apart, repeat."""
    repeated = list(itertools.islice(itertools.cycle(scrapes), EVALUATED_MINUTES))
    inputs = [
        {"series": series, "values": " ".join(values.get(series, "stale") for values in repeated)}
        for series in set().union(*scrapes)
    ]
    expected = [
        {"labels": f'{{alertname="Politics{name}",severity="{severity}"}}', "value": 1}
        for severity, names in (("critical", situation.pages), ("warning", situation.warns))
        for name in names.split()
    ]
    fired = 'max by (alertname, severity) (max_over_time(ALERTS{alertstate="firing"}[1d]))'
    query = {"expr": fired, "eval_time": f"{EVALUATED_MINUTES}m", "exp_samples": expected}
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}
    file = folder / "test.yaml"
    file.write_text(json.dumps({"rule_files": [str(ROOT / "deploy/alerts.yaml")], "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("situation", SITUATIONS.values(), ids=SITUATIONS)
def test_check_and_alerts(situation, fake_clock, fake_store, monkeypatch, tmp_path):
    store = TwoServers(fake_store, is_on_second=lambda name: name.endswith("/1"))
    monkeypatch.setattr("politics.scheduling.scheduler.open_store", lambda _store: store)
    processes = []
    for source in situation.sources:
        jobs = Scheduler("shop", threads=2, lease_ttl=30)
        jobs.each(source, name="report", **situation.options)(situation.job)
        jobs.start()
        processes.append(jobs)
    fake_clock.advance(70)
    situation.after_a_minute(store)
    fake_clock.advance(60 * (situation.minutes - 2))
    scrapes = []
    for _ in range(situation.scrapes):
        fake_clock.advance(60)
        scrapes.append(scrape(processes))

    status, text = check(processes, store)
    assert status is situation.check, text
    assert_alerts(tmp_path, scrapes, situation)
