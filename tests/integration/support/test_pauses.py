"""`make repeat PAUSES=...` stops only the processes of its own command, and leaves none of them stopped."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import ROOT, alive, run, suspend
from tests.support.waiting import DEADLINE, until
from tests.tools import pauses
from tests.tools.pauses import Pauses, is_stopped, pause_until_exit, paused, process_tree

pytestmark = pytest.mark.real_time(reason="an outer pause would look like the pauses under test")


@contextlib.contextmanager
def reading(script: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a shell script that ends when its input is closed."""
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("all_processes", [True, False])
def test_pause_reaches_descendants_and_no_other_process(all_processes: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    with reading("exec cat") as bystander, reading("cat; true") as command:
        until(lambda: len(process_tree(command.pid)) == 2)
        tree = process_tree(command.pid)
        never_paused = set(tree)
        expected = 2 if all_processes else 1

        class Clock:
            @staticmethod
            def sleep(_seconds: float) -> None:
                if not never_paused:
                    return
                until(lambda: sum(map(is_stopped, tree)) == expected)
                assert not is_stopped(bystander.pid)
                never_paused.difference_update(filter(is_stopped, tree))
                if not never_paused:
                    assert command.stdin
                    command.stdin.close()

        monkeypatch.setattr(pauses, "time", Clock)
        assert pause_until_exit(command, Pauses(all_processes, seconds=0, mean_gap_seconds=0.01), seed=0) > 0
        assert (command.returncode, never_paused) == (0, set())


def test_process_that_a_test_has_frozen_stays_frozen() -> None:
    with reading("exec cat") as before, reading("exec cat") as during, reading("exec cat") as never:
        suspend(before)
        with paused([before.pid, during.pid, never.pid]):
            until(lambda: is_stopped(during.pid) and is_stopped(never.pid))
            suspend(during)
        assert [is_stopped(process.pid) for process in (before, during, never)] == [True, True, False]


def test_process_on_a_terminal_of_its_own_is_not_paused() -> None:
    keyboard, terminal = os.openpty()
    program = "import os; os.login_tty(os.dup(0)); print('ready'); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=terminal) as job, reading("exec cat") as other:
        try:
            os.read(keyboard, 1)
            with paused([job.pid, other.pid]):
                until(lambda: is_stopped(other.pid))
                os.write(keyboard, b"\n")
                assert job.wait(DEADLINE) == 0
        finally:
            job.kill()
            os.close(keyboard)
            os.close(terminal)


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interrupted_pause_resumes_its_processes(ending: signal.Signals, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))  # for the output of the interrupted run
    program = "import subprocess; subprocess.run('cat')"
    command = [sys.executable, "-m", "tests.tools.repeat", "--pauses", "all", "--seed", "1", "--", "-c", program]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as repeat:
        until(lambda: len(process_tree(repeat.pid)) == 3)
        _, child, grandchild = process_tree(repeat.pid)
        until(lambda: is_stopped(grandchild))
        repeat.send_signal(ending)
        assert repeat.wait(DEADLINE) != 0
        assert not alive(child)
        assert alive(grandchild)
        assert not is_stopped(grandchild)


def test_marked_test_is_left_out(tmp_path: Path) -> None:
    tests = "import pytest\ndef test_one(): pass\n@pytest.mark.real_time(reason='a timer')\ndef test_two(): assert 0"
    (tmp_path / "test_two.py").write_text(tests)
    output = run(sys.executable, "-m", "pytest", "-c", "pyproject.toml", "-p", "tests.tools.pauses", tmp_path, cwd=ROOT)
    assert "1 passed, 1 deselected" in output
