"""Pause a command's processes now and then, as an overloaded host does: `make repeat PAUSES=all`.

A test that fails under pauses injects a fault before background work has settled, or needs a short timeout not to
expire. The pauses are SIGSTOP and SIGCONT, and reach only the command and its descendants. They need Linux's /proc.

As a pytest plugin, this module deselects the tests that are marked `real_time`.
"""

import contextlib
import os
import random
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.processes import read_proc, state


@dataclass(frozen=True)
class Pauses:
    """A kind of pause. It stops all processes or a random one, and the gaps vary by half around their mean."""

    all_processes: bool
    seconds: float
    mean_gap_seconds: float


KINDS = {
    "all": Pauses(all_processes=True, seconds=2.0, mean_gap_seconds=6.0),
    "one": Pauses(all_processes=False, seconds=0.3, mean_gap_seconds=1.0),
}
TERMINAL_FIELD = 4
"""The index of the controlling terminal in `stat_fields`. Its value is 0 without one."""


def stat_fields(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat from the state on, or none if the process has exited."""
    return read_proc(Path(f"/proc/{pid}/stat")).rpartition(")")[2].split()


def process_tree(root: int) -> list[int]:
    """Return `root` and its descendants, parents first."""
    children = defaultdict(list)
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):
        if fields := stat_fields(pid):
            children[int(fields[1])].append(pid)
    tree = [root]
    for pid in tree:
        tree.extend(children[pid])
    return tree


def is_stopped(pid: int) -> bool:
    return state(Path(f"/proc/{pid}/stat")) == "T"


def is_on_a_tests_terminal(pid: int) -> bool:
    """Return whether the process has a controlling terminal other than ours."""
    fields = stat_fields(pid)
    return bool(fields) and fields[TERMINAL_FIELD] not in ("0", stat_fields(os.getpid())[TERMINAL_FIELD])


def has_pending_stop(pid: int) -> bool:
    """Return whether a SIGSTOP awaits delivery. One that is sent to a stopped process stays pending."""
    for line in read_proc(Path(f"/proc/{pid}/status")).splitlines():
        name, _, mask = line.partition(":")
        if name == "ShdPnd":
            return bool(int(mask, 16) & 1 << (signal.SIGSTOP - 1))
    return False


def send(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):  # it has exited, or runs as another user
        os.kill(pid, number)


@contextlib.contextmanager
def paused(pids: list[int]) -> Iterator[None]:
    """Stop the processes during the block. One that a test freezes, before or during the block, stays frozen."""
    stopped_by_us = []
    try:
        for pid in pids:
            if is_on_a_tests_terminal(pid):  # there, SIGSTOP is not a stall: job control takes it for Ctrl-Z
                continue
            if not has_pending_stop(pid) and not is_stopped(pid):
                stopped_by_us.append(pid)
                send(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in reversed(stopped_by_us):  # children first, so that no parent finds its child stopped
            was_stopped_twice = is_stopped(pid) and has_pending_stop(pid)
            if not was_stopped_twice:
                send(pid, signal.SIGCONT)


def pause_until_exit(process: subprocess.Popen[Any], pauses: Pauses, seed: int) -> int:
    """Keep pausing the process and its descendants until it exits. Return the number of pauses."""
    gaps = random.Random(seed)
    victims = random.Random(seed)  # separate, so that the gaps do not depend on the number of processes
    count = 0
    while True:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(pauses.mean_gap_seconds * gaps.uniform(0.5, 1.5))
            return count
        tree = process_tree(process.pid)
        with paused(tree if pauses.all_processes else [victims.choice(tree)]):
            time.sleep(pauses.seconds)
        count += 1


def pytest_collection_modifyitems(config: Any, items: list[Any]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("real_time")])
    items[:] = [item for item in items if not item.get_closest_marker("real_time")]
