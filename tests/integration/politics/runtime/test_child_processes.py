"""The child processes of an abandoned job exit with the worker's process, and the application's own do not."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import DEADLINE, until

APP = """
import os, subprocess, time
from politics import TokenWorker

def sleeper(name):
    return ["sh", "-c", f"sleep 60 & echo $! > {name}.tmp; mv {name}.tmp {name}; wait"]

def job(term):
    subprocess.run(sleeper("grandchild"))
    open("next-step", "w")

own = subprocess.Popen(["sleep", "60"])
print(own.pid, file=open("own", "w"), flush=True)
worker = TokenWorker(group="backup", store="memory://", announce=False, grace=0.2, time_limit=%s)
%s
"""
EXIT = "worker.start(job)\nwhile not os.path.exists('grandchild'): time.sleep(0.05)"


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


@pytest.mark.parametrize(
    ("limit", "start", "status"),
    [(None, "worker.process(job)", 124), (1, "worker.process(job)", 124), (None, EXIT, 0)],
    ids=["sigterm", "time_limit", "interpreter_exit"],
)
def test_children_are_killed_when_grace_runs_out(tmp_path, limit, start, status):
    with subprocess.Popen([sys.executable, "-c", APP % (limit, start)], cwd=tmp_path) as app:
        until((tmp_path / "grandchild").exists, "the job's child")
        grandchild, own = (int((tmp_path / name).read_text()) for name in ("grandchild", "own"))
        try:
            if status and not limit:
                app.terminate()
            assert app.wait(DEADLINE) == status
            until(lambda: not is_running(grandchild), "the job's child to exit")
            assert is_running(own)
            assert not (tmp_path / "next-step").exists()
        finally:
            app.kill()
            os.kill(own, signal.SIGKILL)
