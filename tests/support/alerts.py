"""Scrapes workers that run on the fake clock, and replays the samples through the shipped alerts in promtool."""

import functools
import json
import subprocess

from politics.health.local import local_report
from politics.monitoring.metrics import Metrics
from tests.support.processes import ROOT

SCRAPE_SECONDS = 30


def metrics_of(worker, lease):
    """Return metrics that have the worker's verdict on one of its leases, but none of its events."""
    return Metrics(lease, report=functools.partial(local_report, worker, lease))


def scrape_for(minutes, clock, members):
    """Let these minutes pass, and return their scrapes."""
    scrapes = []
    for _ in range(60 * minutes // SCRAPE_SECONDS):
        scrapes.append(scrape(members))
        clock.advance(SCRAPE_SECONDS)
    return scrapes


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
        for minute in range(len(scrapes) * SCRAPE_SECONDS // 60)
    ]
    test = {"interval": f"{SCRAPE_SECONDS}s", "input_series": inputs, "promql_expr_test": queries}
    rules = {"rule_files": [str(ROOT / "deploy/alerts.yaml")], "evaluation_interval": f"{SCRAPE_SECONDS}s"}
    file = folder / "test.yaml"
    file.write_text(json.dumps(rules | {"tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
