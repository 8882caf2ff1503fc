"""Tests in several processes, as `make test` runs them: see tests/parallel.py."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.processes import ROOT, state
from tests.support.waiting import DEADLINE, until

TESTS = """
import os, signal, time
import pytest

@pytest.fixture(scope="session")
def server(tmp_path_factory):
    yield tmp_path_factory.mktemp("server")
    print("stopped", os.getpid())

@pytest.mark.parametrize("number", range(50))
def test_passes(number, server):
    print("said by one that passes")

@pytest.mark.one_process("together")
@pytest.mark.parametrize("number", range(3))
def test_together(number):
    together.append(os.getpid())
    assert together == [os.getpid()] * (number + 1)

together = []

def test_fails():
    print("said by one that fails")
    raise ValueError("for a reason")

def test_dies():
    os.kill(os.getpid(), signal.SIGKILL)

@pytest.mark.skip(reason="no need")
def test_skipped():
    pass
"""


WAITING = """
import pathlib, time
import pytest

@pytest.fixture(scope="session")
def server():
    folder = pathlib.Path(__file__).parent
    yield folder
    (folder / "stopped").touch()

def test_waits(server):
    (server / "begun").touch()
    for _ in range(6000):
        time.sleep(0.01)  # a signal just before one long sleep would be noticed after it
"""


def begin(folder: Path, tests: str, *arguments: str) -> subprocess.Popen[str]:
    """Run these tests in two processes."""
    (folder / "test_these.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "--rootdir", folder, "-c", "/dev/null", "-p", "tests.parallel"]
    command += ["-p", "no:cacheprovider", "--basetemp", folder / "tmp", "--processes", "2", *arguments, folder]
    environment, pipe = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}, subprocess.PIPE
    return subprocess.Popen(command, cwd=ROOT, env=environment, stdout=pipe, text=True, start_new_session=True)


def run(folder: Path, *arguments: str) -> str:
    """Run tests of all kinds, and return what pytest prints."""
    with begin(folder, TESTS, *arguments) as process:
        said, _ = process.communicate(timeout=DEADLINE)
    assert process.returncode == 1, said
    return said


def test_every_test_has_its_result(tmp_path: Path) -> None:
    """Also one whose process is killed in the middle of it: the other process runs the rest."""
    said = run(tmp_path, "-ra")
    assert "test_dies" in said
    lost = len(re.findall("^has no result: the processes of tests ended with ", said, re.MULTILINE))
    assert lost in (1, 2), "the one in which it was killed, and perhaps the one that it had taken to run after it"
    assert re.search(r"FAILED \S+test_these.py::test_dies\b", said)
    assert re.search(r"FAILED \S+test_these.py::test_fails\b", said)
    assert re.search(rf"{lost + 1} failed, \d+ passed", said)
    assert "said by one that fails" in said
    assert "ValueError: for a reason" in said
    assert "said by one that passes" not in said


def test_the_first_failure_ends_the_run(tmp_path: Path) -> None:
    """With `-x`, as with one process."""
    said = run(tmp_path, "-x", "-k", "not dies")
    assert "stopping after 1 failures" in said


def test_ctrl_c_ends_what_fixtures_have_started(tmp_path: Path) -> None:
    """Otherwise the servers of the tests would run for ever."""
    with begin(tmp_path, WAITING) as process:
        until((tmp_path / "begun").exists, "a test")
        first = Path(f"/proc/{process.pid}/task/{process.pid}")
        # While it forks the second process, Python may lose the signal: it forgets what a callback of a fork raises.
        until(lambda: len((first / "children").read_text().split()) == 2 and state(first / "stat") == "S", "both")
        os.killpg(process.pid, signal.SIGINT)
        said, _ = process.communicate(timeout=DEADLINE)
    assert "KeyboardInterrupt" in said
    assert (tmp_path / "stopped").exists()
