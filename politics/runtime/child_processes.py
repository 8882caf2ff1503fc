"""Terminates the child processes of a job that is abandoned because this process is about to exit.

The children are suspended first, so they have no more side effects when the lease is released. They are killed only
when this process has exited: the job's thread is still running, and if it saw its child die it could carry on with
half-written output or start the next command.
"""

import contextlib
import logging
import os
import signal
import sys
from collections.abc import Iterable
from pathlib import Path

log = logging.getLogger("politics")

KILL_DELAY_SECONDS = 3.0
"""Children are killed after this time even if this process has not exited, e.g. because it waits for them."""

_REAPER = f"""
import contextlib, os, select, signal, sys
select.select([0], [], [], {KILL_DELAY_SECONDS})
for pid in sys.argv[1:]:
    with contextlib.suppress(OSError):
        os.kill(int(pid), signal.SIGKILL)
"""

_handled = set[int]()
"""Suspended children and their reapers."""


def child_pids(pid: int | str = "self", thread: int | str = "*") -> set[int]:
    """Return the children that one thread of a process has started (by native id; default: all). Linux only."""
    found = set[int]()
    with contextlib.suppress(OSError):
        for path in Path(f"/proc/{pid}/task").glob(f"{thread}/children"):
            with contextlib.suppress(OSError):  # the thread has exited
                found.update(map(int, path.read_text().split()))
    return found


def kill_at_exit(group: str, pids: Iterable[int]) -> None:
    """Suspend these processes and their descendants now, and kill them when this process exits."""
    if not os.path.exists(f"/proc/self/task/{os.getpid()}/children"):
        log.warning("%s: cannot list child processes on this system; any that the job started keep running", group)
        return
    suspended, pending = list[int](), [pid for pid in pids if pid not in _handled]
    while pending:
        pid = pending.pop()
        try:
            os.kill(pid, signal.SIGSTOP)
            suspended.append(pid)
        except PermissionError:
            log.error("%s: no permission to kill child process %d of the job; it keeps running", group, pid)
        except ProcessLookupError:
            continue
        pending += child_pids(pid)
    if not suspended:
        return
    _handled.update(suspended)
    log.warning("%s: killing the job's child processes: %s", group, " ".join(map(str, suspended)))
    try:
        _handled.add(_start_reaper(suspended))
    except OSError:
        for pid in suspended:
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)


def _start_reaper(pids: Iterable[int]) -> int:
    """Start a process that kills `pids` when its stdin closes. The write end stays open until this process exits."""
    read_end, _write_end = os.pipe()
    command = [sys.executable, "-I", "-S", "-c", _REAPER, *map(str, pids)]
    try:
        # A separate process group keeps another Ctrl-C from reaching it.
        stdin = [(os.POSIX_SPAWN_DUP2, read_end, 0)]
        return os.posix_spawn(sys.executable, command, os.environ, file_actions=stdin, setpgroup=0)
    finally:
        os.close(read_end)
