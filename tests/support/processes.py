"""Other processes for tests: started, awaited by what they print, and killed at the end."""

import contextlib
import fcntl
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from tests.support import warm
from tests.support.waiting import DEADLINE, until

ROOT = Path(__file__).parents[2]
"""The folder in which `python -m tests.something` works."""


def read_of(path: Path) -> str:
    """Return what /proc says; empty if the process or thread has gone, maybe while we read."""
    try:
        return path.read_text()
    except (FileNotFoundError, ProcessLookupError):
        return ""


def state(stat: Path) -> str:
    """Return the letter for the state of a process or thread, such as S for one that sleeps; X if it has gone."""
    return (read_of(stat).rpartition(")")[2].split() or ["X"])[0]


def suspend(process: subprocess.Popen[Any]) -> None:
    """Stop a process with SIGSTOP, and wait until it has stopped: until then it may answer, or write."""

    def stopped() -> bool:
        return process.poll() is not None or all(
            state(stat) in "TtZX" for stat in Path(f"/proc/{process.pid}/task").glob("*/stat")
        )

    process.send_signal(signal.SIGSTOP)
    until(stopped)


_ports = os.open(Path(tempfile.gettempdir(), f"politics-ports-{os.getuid()}"), os.O_WRONLY | os.O_CREAT)
_given: set[int] = set()


def free_port() -> int:
    """Return a port of this machine that nobody uses, and that nobody else gets from here while this process runs.

    The system gives ports of another range to those who do not ask for a number. So nobody gets this one by chance
    while a server that uses it is started, or started again.
    """
    while True:
        port = random.SystemRandom().randrange(10_000, 32_000)
        with contextlib.suppress(OSError), socket.create_server(("", port)):
            fcntl.lockf(_ports, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)  # other processes are refused this byte
            if port not in _given:
                _given.add(port)
                return port


def run(*command: str | Path, cwd: Path, env: dict[str, str] | None = None, seconds: float = 2 * DEADLINE) -> str:
    """Run a command, and return what it printed.

    Raises:
        AssertionError: it has failed; the message has all that it said.
    """
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, timeout=seconds)
    ended = f"{' '.join(map(str, command))} ended with {done.returncode}"
    assert done.returncode == 0, f"{ended}:\n{done.stdout}{done.stderr}"
    return done.stdout


class Process:
    """A child whose output can be awaited line by line. `env` is added to our environment."""

    def __init__(self, *command: object, env: dict[str, str] | None = None) -> None:
        self.popen = warm.Popen(
            [str(part) for part in command],
            env=os.environ | {"PYTHONUNBUFFERED": "1"} | (env or {}),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.lines: list[str] = []
        self._news = threading.Condition()
        assert self.popen.stdout is not None
        self._reader = threading.Thread(target=self._read, args=(self.popen.stdout,), daemon=True)
        self._reader.start()

    def _read(self, output: IO[str]) -> None:
        for line in output:
            with self._news:
                self.lines.append(line.rstrip("\n"))
                self._news.notify_all()

    def line(self, containing: str = "", timeout: float = DEADLINE) -> str:
        """Return the first line with that text in it, as soon as it is there."""

        def found() -> str | None:
            return next((line for line in self.lines if containing in line), None)

        with self._news:
            line = self._news.wait_for(found, timeout)
        assert line is not None, f"no line with {containing!r} in {self.lines}"
        return line

    def kill(self) -> None:
        """Send SIGKILL, and wait until it is gone."""
        self.popen.kill()
        self.popen.wait(DEADLINE)

    def stop(self) -> int:
        """Ask it to stop, also if it was paused, and return its exit status."""
        self.popen.send_signal(signal.SIGCONT)
        self.popen.terminate()
        return self.popen.wait(DEADLINE)

    def result(self, timeout: float = DEADLINE) -> tuple[int, str]:
        """Wait for the end, and return the exit status and all that was printed."""
        code = self.popen.wait(timeout)
        self._reader.join(timeout)
        return code, "\n".join(self.lines)


class Crowd:
    """Processes that all run the same code, which defines `run(*args)`, and of which any may be killed at any time."""

    def __init__(self, code: str, *args: str) -> None:
        self._command = [sys.executable, "-c", f"{code}\nimport sys\nrun(*sys.argv[1:])", *args]
        self._all: dict[int, warm.Popen[bytes]] = {}

    def start(self) -> int:
        """Start one more, and return its id."""
        process = warm.Popen(self._command)
        self._all[process.pid] = process
        return process.pid

    def kill(self, pid: int) -> None:
        """SIGKILL, unless it has ended, and wait until it is gone."""
        self._all[pid].kill()
        self._all[pid].wait(DEADLINE)

    def running(self) -> list[int]:
        """Return the ids of those that have not ended."""
        return [pid for pid, process in self._all.items() if process.poll() is None]


@contextlib.contextmanager
def crowd(code: str, *args: str) -> Iterator[Crowd]:
    """Make room for processes that run this code, killed at the end."""
    made = Crowd(code, *args)
    try:
        yield made
    finally:
        for pid in made.running():
            made.kill(pid)


@contextlib.contextmanager
def python(code: str, *args: str) -> Iterator[Process]:
    """Run a piece of Python in a process of its own, killed at the end."""
    with running(sys.executable, "-c", code, *args) as process:
        yield process


@contextlib.contextmanager
def running(*command: object, env: dict[str, str] | None = None) -> Iterator[Process]:
    """Run a command, killed at the end."""
    process = Process(*command, env=env)
    try:
        yield process
    finally:
        process.kill()
        process._reader.join(DEADLINE)
        # Otherwise close() would wait for it.
        assert not process._reader.is_alive(), "a child that has outlived it keeps its output open"
        if process.popen.stdout:
            process.popen.stdout.close()
