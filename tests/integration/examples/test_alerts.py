"""`deploy/alerts.yaml`: against the series in `tests/alerts.yaml`, and on a live Prometheus that scrapes workers."""

import contextlib
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT, Process, free_port, running
from tests.support.servers.memcached import Memcached
from tests.support.servers.prometheus import Prometheus
from tests.support.waiting import until

pytestmark = pytest.mark.nightly

RULES = (ROOT / "deploy/alerts.yaml").read_text()

HEALTHY = """
import time
from politics import Scheduler, ShardWorker, TokenWorker

class Mailer(TokenWorker):
    group, iteration_length, lease_ttl = "healthy", 2, 5
    def perform(self):
        time.sleep(0.2)

class Shards(ShardWorker):
    group, shards, lease_ttl = "healthy-shards", 2, 5
    def perform(self, shard, term):
        term.lost.wait()

jobs = Scheduler("healthy-shop", lease_ttl=5)
jobs.every(2, name="often")(lambda: None)
jobs.cron("0 3 1 1 *", name="rarely")(lambda: None)
"""

FAULTY = """
import threading
from politics import TokenWorker
from politics.health import verdict

verdict.LATE_AFTER_SECONDS = verdict.FIRST_ELECTION_SECONDS = 3

class Quick(TokenWorker):
    iteration_length, lease_ttl, sticky = 1, 5, True
    def perform(self):
        pass

class Fails(Quick):
    group = "fails"
    def perform(self):
        raise ValueError("no such table")

class Hangs(Quick):
    group, has_succeeded = "hangs", False
    def perform(self):
        if self.has_succeeded:
            threading.Event().wait()
        self.has_succeeded = True

class Ineligible(Quick):
    group = "ineligible"
    def eligible(self):
        return False

class Split(Quick):
    group = "split"
"""

EMBEDDED = """
import sys, threading
from prometheus_client import REGISTRY, start_http_server
from politics import Scheduler, TokenWorker
from politics.monitoring import Monitor

port, store, other_store, doomed_store = sys.argv[1:]
split = TokenWorker(group="split", store=other_store, iteration_length=1, lease_ttl=5)
stuck = TokenWorker(group="stuck", store=store, lease_ttl=5, time_limit=0.1, grace=0.1)
jobs = Scheduler("shop", store=doomed_store, lease_ttl=5)
jobs.cron("0 3 1 1 *", name="bill")(lambda: None)
REGISTRY.register(Monitor(split, stuck, jobs))
split.start(lambda: None)
stuck.start(lambda: threading.Event().wait())
jobs.start()
start_http_server(int(port), "127.0.0.1")
threading.Event().wait()
"""

EXPECTED = {
    ("PoliticsStoreUnreachable", "shop/bill"),
    ("PoliticsNoLeader", "ineligible"),
    ("PoliticsTwoLeaders", "split"),
    ("PoliticsWorkFails", "fails"),
    ("PoliticsNeverDone", "fails"),
    ("PoliticsWorkHangs", "hangs"),
    ("PoliticsNothingDone", "hangs"),
    ("PoliticsWorkerStuck", "stuck"),
}


def test_alerts_fire_when_they_should() -> None:
    assert shutil.which("promtool"), "the tests need promtool, which is in Debian's package prometheus"
    done = subprocess.run(["promtool", "test", "rules", ROOT / "tests/alerts.yaml"], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def quick_rules() -> str:
    """Return the rules with 3 s for each minute, and 10 s for the delays of hours."""
    rules = re.sub(r"\b(\d)m\b", lambda minutes: f"{3 * int(minutes[1])}s", RULES)
    return re.sub(r"for: \dh", "for: 10s", rules)


def fired(prometheus: Prometheus) -> set[tuple[str, str]]:
    """Return the name and the group of every alert that has fired so far."""
    return {(alert["alertname"], alert["group"]) for alert in prometheus.query('ALERTS{alertstate="firing"}[1h]')}


@pytest.mark.real_time(reason="Prometheus's timers are shortened: six seconds of failed scrapes fire an alert")
def test_each_fault_fires_its_alert_and_a_rolling_deployment_fires_none(tmp_path: Path, memcached: Memcached) -> None:
    # test_on_call.py causes these.
    others = {"PoliticsNoWorker", "PoliticsNoJobWorker", "PoliticsGroupLabelClash", "PoliticsSourceBroken"}
    assert {name for name, _ in EXPECTED} | others == {*re.findall(r"alert: (\w+)", RULES)}
    store = f"{memcached.url}?prefix=alerts&timeout=5"
    ports = [free_port() for _ in range(6)]
    faulty_port, embedded_port, *healthy_ports = ports
    (tmp_path / "healthy.py").write_text(HEALTHY)
    (tmp_path / "faulty.py").write_text(FAULTY)
    with contextlib.ExitStack() as stack:

        def start(file: str, names: str, port: int) -> Process:
            targets = [f"{tmp_path / file}:{name}" for name in names.split()]
            command = (sys.executable, "-m", "politics", "run", *targets, "--store", store, "--metrics-port", port)
            return stack.enter_context(running(*command))

        def wait_for(expression: str, port: int) -> None:
            until(lambda: prometheus.query(expression % f'instance="127.0.0.1:{port}"'), expression)

        prometheus = stack.enter_context(Prometheus(quick_rules(), ports))
        doomed = stack.enter_context(Memcached())
        old = [start("healthy.py", "Mailer Shards jobs", port) for port in healthy_ports[:2]]
        start("faulty.py", "Fails Hangs Ineligible Split", faulty_port)
        stores = (store, f"sqlite:///{tmp_path}/other.db", doomed.url)
        embedded = stack.enter_context(running(sys.executable, "-c", EMBEDDED, embedded_port, *stores))
        wait_for('politics_status{group="shop/bill",%s} == 0', embedded_port)
        doomed.stop()

        wait_for('politics_last_success_timestamp_seconds{group="healthy",%s} > 0', healthy_ports[0])
        for process, port in zip(old, healthy_ports[2:], strict=True):
            start("healthy.py", "Mailer Shards jobs", port)
            wait_for('politics_status{group="healthy",%s}', port)
            assert process.stop() == 0

        until(lambda: fired(prometheus) >= EXPECTED, "an alert for each fault")
        embedded.kill()
        until(lambda: ("PoliticsNoWorker", "stuck") in fired(prometheus))
        assert [alert for alert in fired(prometheus) if alert[1].startswith("healthy")] == []
