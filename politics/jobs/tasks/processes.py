"""`WorkerProcesses`: many processes that do one job at a time, and are replaced when one of them has ended."""

from __future__ import annotations

import contextlib
import logging
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Sequence

from election.clock import SystemClock
from election.retries import backoff
from politics.runtime.daemon import EXIT_TIMED_OUT
from politics.runtime.run import Run

log = logging.getLogger("politics")

LATER = 2.0
"""Seconds that the processes have, beyond their own grace, to give their jobs to others."""
LOOK = 0.05
"""Seconds between two looks whether a process has ended, where the system cannot tell us."""
SETTLED = 10.0
"""Seconds after which a process counts as one that has started well."""


class WorkerProcesses(Run):
    """Keeps so many processes of one command running.

    They are started and not forked, since a fork would inherit connections and locks of the program. Each leads a
    process group of its own, so that Ctrl-C reaches it only through us. Its standard input ends when we are gone, and
    then it must stop.

    Args:
        command: what they run.
        count: how many.
        grace: seconds that each leaves its job after SIGTERM.
        passed: file descriptors that they inherit.
        doing: takes the number of a process that has died, and returns what it was doing, for the log.
    """

    manages_children = True

    def __init__(
        self,
        command: Sequence[str],
        count: int,
        grace: float,
        passed: Sequence[int] = (),
        doing: Callable[[int], str] = lambda _: "",
    ) -> None:
        super().__init__("worker processes", grace + LATER, SystemClock())
        self._command, self._count, self._passed, self._doing = command, count, passed, doing
        self._lock, self._outlasted = threading.Lock(), False
        self._children = set[subprocess.Popen[bytes]]()

    @property
    def numbers(self) -> list[int]:
        """The numbers of the processes that live."""
        with self._lock:
            return [child.pid for child in self._children]

    def ask_to_stop(self, reason: str) -> None:
        """Ask the processes to end. When they are asked a second time, they leave their jobs no more time."""
        super().ask_to_stop(reason)
        self._send(signal.SIGTERM)

    def give_up(self) -> bool:
        """Kill what has not ended in time; return whether there was anything."""
        if not self.is_inside():
            self.thread.join(LATER)
        self._send(signal.SIGKILL)
        return self.alive

    def _send(self, number: int) -> None:
        with self._lock:
            for child in self._children:
                os.kill(child.pid, number)

    def _main(self) -> None:
        for _ in range(self._count):
            self._add_thread(self._keep, "politics-jobs-process")
        self._stop.wait()

    def _has_running_work(self) -> bool:
        return bool(self._threads)

    def _end(self) -> None:
        if self._outlasted:  # and not before, since the other processes have their time, too
            self.failure = self.failure or SystemExit(EXIT_TIMED_OUT)

    def _keep(self) -> None:
        """Start a process whenever the last one has ended, until we are to stop."""
        now, failures = self._clock.now, 0
        while not self._stop.is_set():
            began = now()
            how, status = self._run_one()
            if self._stop.is_set():
                if status == EXIT_TIMED_OUT:
                    self._outlasted = True
                return
            log.warning("%s: starting another one", how)
            failures = 0 if status == EXIT_TIMED_OUT or now() - began > SETTLED else failures + 1
            if failures > 1:
                self._stop.wait(backoff(failures - 1, random.random(), first=0.2, longest=5.0))

    def _run_one(self) -> tuple[str, int]:
        """Start a process, and wait for its end; return how it has ended, and its status."""
        with self._lock:
            if self._stop.is_set():
                return "", 0
            try:
                child = subprocess.Popen(self._command, stdin=subprocess.PIPE, pass_fds=self._passed, process_group=0)
            except OSError as error:  # no memory, say
                return f"a process cannot be started: {error}", 1
            self._children.add(child)
        status = self._end_of(child)
        how = f"was killed by {signal.Signals(-status).name}" if status < 0 else f"has ended with status {status}"
        return f"process {child.pid} {how}{'' if self._stop.is_set() else self._doing(child.pid)}", status

    def _end_of(self, child: subprocess.Popen[bytes]) -> int:
        """Wait until a process has ended, and return its status. If it was cut short, what it has started ends too."""
        if hasattr(os, "waitid"):  # Python 3.11 and 3.12 lack it on macOS
            os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        while (status := self._reap(child)) is None:
            time.sleep(LOOK)
        assert child.stdin
        child.stdin.close()
        return status

    def _reap(self, child: subprocess.Popen[bytes]) -> int | None:
        """Return the status of a process that has ended, or None. Another process may get its pid after this."""
        with self._lock:  # so that `_send` does not signal that other process
            if (status := child.poll()) is None:
                return None
            self._children.remove(child)
            if status:
                with contextlib.suppress(OSError):  # as long as its group has members, no other process gets its pid
                    os.killpg(child.pid, signal.SIGKILL)
            return status
