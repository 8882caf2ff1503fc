"""`leader_priority` and `finish_on_stop` with real processes and signals, on memcached and without multicast."""

import signal
import sys

import pytest

from tests.support.processes import running
from tests.support.waiting import until

APPLICATION = """
import os, pathlib, politics

def job(term):
    print("started")
    while not pathlib.Path(__file__).with_name("finish").exists():
        term.lost.wait(0.02)
        term.check()
    term.check()
    print("finished")

class Worker(politics.TokenWorker):
    group, iteration_length, announce = f"worker-{os.getpid()}", 0.5, False
    perform = staticmethod(job)

jobs = politics.Scheduler(f"jobs-{os.getpid()}")
jobs.every(0.5)(job)
"""


@pytest.mark.parametrize("sticky", [False, True])
def test_preferred_worker_takes_the_lease_back_after_each_kill(make_stage, old_memcached, sticky):
    stage = make_stage(old_memcached.url, iteration_length=0.5, seconds=0.1, sticky=sticky, announce=False)
    stage.start(2)
    stage.wait("done")
    for _ in range(2):
        (preferred,) = stage.start(leader_priority=10)
        until(lambda name=preferred.name: [run["who"] for run in stage.events("done")[-3:]] == [name] * 3)
        killed_at = preferred.send(signal.SIGKILL)
        preferred.wait()
        successor = stage.wait("elected", after=killed_at)
        stage.wait("done", after=successor["t"])
    assert not [run for run in stage.events("refused") if run["valid"]], "a handover interrupted a run"


@pytest.mark.parametrize(("target", "number"), [("Worker", "SIGTERM"), ("jobs", "SIGTERM"), ("Worker", "SIGINT")])
def test_sigterm_lets_the_run_finish_but_ctrl_c_does_not(tmp_path, old_memcached, target, number):
    (tmp_path / "app.py").write_text(APPLICATION)
    options = "--store", old_memcached.url, "--lease-ttl", "4", "--finish-on-stop", "--grace", "5m"
    with running(sys.executable, "-m", "politics", "run", f"{tmp_path}/app.py:{target}", *options) as process:
        until(lambda: "started" in process.lines)  # the whole line: a log line may contain the word
        process.popen.send_signal(signal.Signals[number])
        if number == "SIGTERM":
            process.line("to finish")
            (tmp_path / "finish").touch()
        assert process.result()[0] == 0
    assert (process.lines.count("started"), process.lines.count("finished")) == (1, int(number == "SIGTERM"))
