"""Short chaos runs, and their cleanup."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.hosts import network
from tests.support import warm
from tests.support.harness import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.nightly


def chaos(folder: Path, minutes: float, seed: int) -> "subprocess.Popen[str]":
    """Start a run under `folder`, which then appears in the command line of each of its processes."""
    command = [sys.executable, "-m", "tests.hosts.chaos", f"--minutes={minutes}", f"--seed={seed}"]
    environment = os.environ | {"TMPDIR": str(folder)}
    return warm.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)


def processes(folder: Path) -> list[str]:
    """Return the command lines that mention `folder`."""
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            found.append(file.read_text().replace("\0", " "))
        except OSError:  # the process just exited
            continue
    return [line for line in found if str(folder) in line]


def workers(folder: Path) -> set[str]:
    """Return the names in the run's event log."""
    lines = [line for diary in folder.glob("*/diary") for line in diary.read_text().split("\n")[:-1]]
    return {json.loads(line)["who"] for line in lines}


def test_random_faults_violate_no_guarantee(tmp_path: Path) -> None:
    with chaos(tmp_path, minutes=0.2, seed=7) as run:
        report, _ = run.communicate()
    assert run.returncode == 0, report
    assert "overlaps                        0\n" in report
    assert "largest backlog" in report
    assert "BROKEN" not in report


def test_backlog_clears_when_the_last_fault_made_memcached_evict(tmp_path: Path) -> None:
    with chaos(tmp_path, minutes=0.01, seed=6) as run:
        report, _ = run.communicate()
    assert "faults injected                 1\n" in report
    assert "memcached filled" in report, "choose a seed that starts with this fault"
    assert run.returncode == 0, report
    assert "largest backlog" in report


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interrupted_run_reports_and_leaves_no_process_behind(tmp_path: Path, how: signal.Signals) -> None:
    with chaos(tmp_path, minutes=5, seed=7) as run:
        until(lambda: len(workers(tmp_path)) >= 3, "workers")
        run.send_signal(how)
        report, _ = run.communicate()
    until(lambda: not processes(tmp_path), "everything to end")
    assert "processes left behind           0\n" in report
    assert "BROKEN" not in report


def test_missing_namespace_support_fails_with_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "INSIDE", ["sh", "-c", "echo unshare failed: Operation not permitted >&2; exit 1"])
    with pytest.raises(AssertionError, match=r"Operation not permitted.*as root"):
        network.require()
