"""When a slow or hung `on_lost` pages, according to the shipped alerts in promtool.

Real workers run on the fake clock, and are scraped every 30 seconds.
"""

import functools
import json
import subprocess
import threading
from dataclasses import dataclass, field

import pytest

from election import ask_to_resign
from politics import Group, StaticQueueWorker, TokenWorker
from politics.health.local import local_report
from politics.health.readiness import why_not_ready
from politics.metrics import Metrics
from tests.support.processes import ROOT

GROUP = "mailer"
SCRAPE_SECONDS = 30
HANGS = 86400.0
"""The duration of a hook that returns only when its server responds again."""
RECOVERY_MINUTE = 12
LAST_MINUTE = 15


@dataclass(frozen=True)
class Situation:
    """One worker for each of the `hooks`, which are the seconds that its `on_lost` takes. All start at midnight.

    Attributes:
        pages_from: the minute in which the page begins, or None. It must last until the hooks return.
    """

    hooks: list[float]
    options: dict = field(default_factory=dict)
    pages_from: int | None = None
    is_paused: bool = False


EVERY_FIVE_MINUTES = {"schedule": "*/5 * * * *"}
NIGHTLY = {"schedule": "0 3 * * *"}
SITUATIONS = {
    "the only worker hangs": Situation([HANGS], {"iteration_length": 60}, pages_from=4),
    "all hang": Situation([HANGS, HANGS], {"iteration_length": 120}, pages_from=5),
    "all sticky workers hang": Situation([HANGS, HANGS], {"iteration_length": 300, "sticky": True}, pages_from=8),
    "all scheduled workers hang": Situation([HANGS, HANGS], EVERY_FIVE_MINUTES, pages_from=7),
    "all bucket workers hang": Situation([HANGS, HANGS], {"buckets": 2, "iteration_length": 120}, pages_from=5),
    "all scheduled bucket workers hang": Situation([HANGS, HANGS], {"buckets": 2, **EVERY_FIVE_MINUTES}, pages_from=7),
    "a standby takes over": Situation([HANGS, 0], {"iteration_length": 60}),
    "a standby takes over the schedule": Situation([HANGS, 0], EVERY_FIVE_MINUTES),
    "a slow hook only delays each run": Situation([200], {"iteration_length": 240}),
    "no tick is due": Situation([HANGS, HANGS], NIGHTLY),
    "no round of buckets is due": Situation([HANGS, HANGS], {"buckets": 2, **NIGHTLY}),
    "the job is paused": Situation([HANGS], {"iteration_length": 60}, is_paused=True),
}


def start_worker(options, hook):
    """Start a worker whose `on_lost` calls `hook`, and return its metrics."""
    has_buckets = "buckets" in options
    base = StaticQueueWorker if has_buckets else TokenWorker

    class Mailer(base):
        def on_lost(self, term):
            hook()

        def on_event(self, event):
            metrics.see(event)

    worker = Mailer(group=GROUP, **options)
    metrics = Metrics(GROUP, report=functools.partial(local_report, worker, GROUP))
    worker.start((lambda bucket, term: None) if has_buckets else (lambda: None))
    return metrics


def scrape(members):
    """Return the value of each gauge, by its series in Prometheus's notation."""
    values = {}
    for instance, member in enumerate(members):
        for name, labels, value in member.gauges():
            text = ",".join(f'{key}="{label}"' for key, label in labels.items())
            values[f'{name}{{{text},instance="{instance}"}}'] = f"{value:.0f}"
    return values


def assert_pages(folder, scrapes, minutes):
    """Assert that `PoliticsNoLeader` fires at the end of exactly these minutes, and that no other alert does."""
    inputs = [
        {"series": series, "values": " ".join(values.get(series, "stale") for values in scrapes)}
        for series in set().union(*scrapes)
    ]
    page = {"labels": '{alertname="PoliticsNoLeader",severity="critical"}', "value": 1}
    queries = [
        {
            "expr": 'max by (alertname, severity) (ALERTS{alertstate="firing"})',
            "eval_time": f"{60 * minute + SCRAPE_SECONDS}s",
            "exp_samples": [page] if minute in minutes else [],
        }
        for minute in range(LAST_MINUTE)
    ]
    test = {"interval": f"{SCRAPE_SECONDS}s", "input_series": inputs, "promql_expr_test": queries}
    rules = {"rule_files": [str(ROOT / "deploy/alerts.yaml")], "evaluation_interval": f"{SCRAPE_SECONDS}s"}
    file = folder / "test.yaml"
    file.write_text(json.dumps(rules | {"tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("situation", SITUATIONS.values(), ids=SITUATIONS)
def test_page_lasts_while_every_worker_misses_runs(situation, fake_clock, fake_store, tmp_path):
    server_responds = threading.Event()
    members = []
    for seconds in situation.hooks:
        on_lost = functools.partial(fake_clock.wait, server_responds, seconds)
        members.append(start_worker(situation.options, on_lost))
        fake_clock.advance(SCRAPE_SECONDS / len(situation.hooks))
    if situation.is_paused:
        Group(GROUP).pause()

    scrapes = [{}]
    while len(scrapes) * SCRAPE_SECONDS < 60 * LAST_MINUTE:
        elapsed = len(scrapes) * SCRAPE_SECONDS
        scrapes.append(scrape(members))
        for member in members:  # an unready pod would stop serving its site
            assert why_not_ready([member], running=True, may_write=True) is None
        fake_clock.advance(SCRAPE_SECONDS / 2)
        if elapsed <= SCRAPE_SECONDS * len(members):  # end one term of each worker
            ask_to_resign(fake_store.link(), GROUP)
        if elapsed + SCRAPE_SECONDS == 60 * RECOVERY_MINUTE:
            server_responds.set()
        fake_clock.advance(SCRAPE_SECONDS / 2)

    paging_minutes = range(situation.pages_from or RECOVERY_MINUTE, RECOVERY_MINUTE)
    assert_pages(tmp_path, scrapes, paging_minutes)
