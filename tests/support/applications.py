"""Runs applications in a directory of their own, and finds every process that they start. Linux only."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.children import state_of
from tests.support.waiting import until


class Applications:
    """Python programs that run in `folder`. Leaving the `with` block kills them, with all that they have started."""

    def __init__(self, folder):
        self.folder = folder
        self._started = []

    def start(self, *arguments):
        """Start Python in a new process group, as a shell or supervisord does. Its output goes to the file `log`."""
        command = [sys.executable, *map(str, arguments)]
        with open(self.folder / "log", "a") as log:
            process = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )
        self._started.append(process)
        return process

    def read(self, name):
        file = self.folder / name
        return file.read_text() if file.exists() else ""

    def wait_for(self, name, text, count=1):
        until(lambda: self.read(name).count(text) >= count, f"{count} of {text!r} in {name}")

    def states(self):
        """Return the state of each live process, by PID."""
        found = {}
        for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
            with contextlib.suppress(OSError):
                if pid != os.getpid() and Path(f"/proc/{pid}/cwd").readlink() == self.folder:
                    found[pid] = state_of(pid)
        return found

    def __enter__(self):
        return self

    def __exit__(self, *_):
        while pids := self.states():
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        for process in self._started:
            process.wait()
        print(self.read("log"))
