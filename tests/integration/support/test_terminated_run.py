"""A test run that is ended by a signal leaves no process behind."""

import os
import signal

import pytest

from tests.support.applications import Applications
from tests.support.children import state_of
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE, until

INNER_TEST = """
import sys, time
from tests.support import warm

WORKER = '''
import os, time
os.fork()
with open("pids", "a") as file:
    print(os.getpid(), file=file)
time.sleep(600)
'''

def test_waits(own_memcached):
    with open("pids", "a") as file:
        print(own_memcached._process.pid, file=file)
    worker = warm.Popen([sys.executable, "-c", WORKER], start_new_session=True)
    while True:
        time.sleep(0.1)
"""


@pytest.mark.parametrize(
    ("send", "processes"),
    [
        (os.kill, 0),
        pytest.param(os.kill, 1, marks=pytest.mark.nightly),
        pytest.param(os.killpg, 1, marks=pytest.mark.nightly),
    ],
    ids=["serial", "controller", "process group"],
)
def test_servers_workers_and_their_children_end_with_the_run(tmp_path, monkeypatch, send, processes):
    (tmp_path / "test_inner.py").write_text(INNER_TEST)
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    our_settings = ["-c", ROOT / "pyproject.toml", "-p", "tests.conftest", "--basetemp=temp"]
    with Applications(tmp_path) as applications:
        run = applications.start("-m", "pytest", *our_settings, "-n", processes, "test_inner.py")
        applications.wait_for("pids", "\n", count=3)
        pids = [int(pid) for pid in applications.read("pids").split()]
        assert "gone" not in map(state_of, pids)

        send(run.pid, signal.SIGTERM)

        assert run.wait(DEADLINE) != 0
        until(lambda: set(map(state_of, pids)) == {"gone"}, "the end of the run's processes")


def test_sigterm_still_kills_a_fork_of_the_run():
    child = os.fork()
    if child == 0:
        try:
            signal.pause()
        finally:
            os._exit(0)
    os.kill(child, signal.SIGTERM)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == -signal.SIGTERM
