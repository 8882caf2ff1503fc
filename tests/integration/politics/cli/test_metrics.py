"""`politics run --metrics-port`, scraped during an election and a failover."""

import contextlib
import http.client
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support import warm
from tests.support.commands import politics
from tests.support.waiting import DEADLINE, until

POLITICS = (sys.executable, "-c", "from politics.cli import main; main()")
LEASE = 3.0
WORKER = f"""
from politics import TokenWorker
class Mailer(TokenWorker):
    group, iteration_length, lease_ttl, sticky = "mailer", 3600, {LEASE}, True
    seen = False
    def on_event(self, event):
        if not self.seen:
            self.seen = True
            print("own hook", flush=True)
    def perform(self, term):
        from prometheus_client import Counter
        Counter("letters", "Letters that were sent").inc(2)
        term.lost.wait()
        term.check()
"""

Run = Callable[..., "Server"]


class Server:
    """A worker process and its metrics port."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        assert process.stderr is not None
        for line in process.stderr:
            if found := re.search(r"mailer: metrics on port (\d+)", line):
                self.port = int(found[1])
                return
        raise AssertionError("it serves no metrics")

    def get(self, path: str) -> tuple[int, str]:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE)
        with contextlib.closing(connection):
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def metric(self, name: str) -> float:
        found = re.search(rf"^politics_{name}\{{.*\}} (.*)$", self.get("/metrics")[1], re.MULTILINE)
        assert found, f"there is no {name}"
        return float(found[1])


@pytest.fixture
def run(tmp_path: Path, old_store: str) -> Iterator[Run]:
    """Start workers that share one store, and kill them after the test."""
    (tmp_path / "mailer.py").write_text(WORKER)
    processes = []

    def start() -> Server:
        command = [*POLITICS, "run", "mailer.py:Mailer", "--store", old_store, "--metrics-port", "0"]
        pipe = subprocess.PIPE
        processes.append(warm.Popen(command, cwd=tmp_path, stdout=pipe, stderr=pipe, text=True))
        return Server(processes[-1])

    yield start
    for process in processes:
        process.kill()
        process.communicate()


def test_metrics_and_health_checks_follow_a_failover(run: Run) -> None:
    first = run()
    until(lambda: first.get("/leader") == (200, "leading\n"), "a leader")
    second = run()
    until(lambda: second.metric("fence") == first.metric("fence") > 0, "a standby that knows its leader")
    assert second.get("/leader") == (503, "standing by\n")
    assert first.get("/healthz")[0] == second.get("/healthz")[0] == 200
    assert first.get("/nonsense")[0] == 404
    assert (first.metric("is_leader"), second.metric("is_leader")) == (1, 0)
    until(lambda: "\nletters_total 2.0\n" in first.get("/metrics")[1], "what the program itself counts")
    assert 0 < first.metric("lease_remaining_seconds") < LEASE
    assert second.metric("leaderless_seconds") == 0
    until(lambda: first.metric("renewal_seconds_count") > 0, "a renewal")
    first.process.kill()
    until(lambda: second.metric("takeovers_total") == 1, "a takeover")
    assert second.get("/leader")[0] == 200
    second.process.send_signal(signal.SIGTERM)
    said, _ = second.process.communicate(timeout=DEADLINE)
    assert said == "own hook\n"
    assert second.process.returncode == 0


def usage_error(directory: Path, port: object) -> str:
    """Return the usage error for this `--metrics-port`."""
    (directory / "mailer.py").write_text(WORKER)
    outcome = politics("run", "mailer.py:Mailer", "--store", "memory://", "--metrics-port", port, cwd=directory)
    assert outcome.status == 2
    return outcome.said


def test_unusable_port_is_a_usage_error(tmp_path: Path) -> None:
    with socket.create_server(("", 0)) as taken:
        port = taken.getsockname()[1]
        said = usage_error(tmp_path, port)
        assert f"--metrics-port {port}: Address already in use" in said
        assert "process" in said
    assert "--metrics-port" in usage_error(tmp_path, 65536)


def test_missing_extra_error_has_the_install_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "politics.monitoring.metrics", raising=False)
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    assert "pip install prometheus-client" in usage_error(tmp_path, 0)
