"""Lists and signals processes through Linux's `/proc`. On other systems it finds none."""

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Iterable
from typing import NamedTuple

from election.runtime.forks import ProcessLocal

if sys.platform != "win32":
    import resource

_SHARED_HELPERS = (b"from multiprocessing.resource_tracker import", b"from multiprocessing.forkserver import")
"""In the command lines of processes that Python starts on first use, and that then serve the whole application."""

# A forked child may keep the pipe open, so the reaper also watches its parent. A PID may be reused before the exit.
_REAPER = """
import contextlib, os, select, signal, sys
lines = b""
while True:
    is_orphan = os.getppid() != int(sys.argv[1])
    if select.select([0], [], [], 0 if is_orphan else 1)[0]:
        chunk = os.read(0, 65536)
        if not chunk:
            break
        lines += chunk
    elif is_orphan:
        break
for pid, started in (map(int, line.split()) for line in lines.splitlines()):
    with contextlib.suppress(OSError), open(f"/proc/{pid}/stat", "rb") as stat:
        if int(stat.read().rpartition(b") ")[2].split()[19]) == started:
            os.kill(pid, signal.SIGKILL)
"""


class ChildProcess(NamedTuple):
    """A process. `started`, in clock ticks since boot, tells it from a later one with the same PID."""

    pid: int
    started: int

    @property
    def is_alive(self) -> bool:
        """Whether it has not exited. A suspended process is alive, and a zombie is not."""
        return find_process(self.pid) == self

    @property
    def was_asked_to_end(self) -> bool:
        """Whether a SIGTERM or SIGINT is pending, which a suspended process cannot act on."""
        pending = _read(f"/proc/{self.pid}/status").partition(b"\nShdPnd:")[2].split()
        wanted = 1 << (signal.SIGTERM - 1) | 1 << (signal.SIGINT - 1)
        return bool(pending and int(pending[0], 16) & wanted)

    def send(self, signum: int) -> bool:
        """Send a signal, unless the process has exited. Return False if that is not permitted."""
        try:
            if self.is_alive:
                os.kill(self.pid, signum)
        except PermissionError:
            return False
        except ProcessLookupError:
            pass
        return True


def can_list_children() -> bool:
    """Return whether this system shows the children of a thread."""
    return os.path.exists(f"/proc/self/task/{os.getpid()}/children")


def thread_ids(pid: int | str = "self") -> set[int]:
    """Return the native ids of a process's threads."""
    try:
        return set(map(int, os.listdir(f"/proc/{pid}/task")))
    except OSError:
        return set()


def thread_activity() -> tuple[int, int, int] | None:
    """Return a value that changes whenever this thread starts a process, or None if the system has none.

    `fork` causes page faults, and `vfork` a context switch. Unlike reading `/proc`, this does not release the GIL.
    """
    if sys.platform != "linux":
        return None
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    if not usage.ru_minflt:  # a sandbox may not count them
        return None
    return usage.ru_minflt, usage.ru_nvcsw, usage.ru_nivcsw


def child_pids(threads: Iterable[int], pid: int | str = "self") -> set[int]:
    """Return the children that these threads have started. When a thread exits, the main thread inherits them."""
    return {int(child) for thread in threads for child in _read(f"/proc/{pid}/task/{thread}/children").split()}


def find_process(pid: int) -> ChildProcess | None:
    """Return the process with this PID, or None if it has exited."""
    fields = _read(f"/proc/{pid}/stat").rpartition(b") ")[2].split()
    if not fields or fields[0] in (b"Z", b"X"):
        return None
    return ChildProcess(pid, started=int(fields[19]))


def find_processes(pids: Iterable[int]) -> set[ChildProcess]:
    """Return the given processes that are alive, except for helpers that belong to no job."""
    reaper = _reaper.get().pid
    return {process for pid in pids if pid != reaper and not _is_helper(pid) and (process := find_process(pid))}


def _is_helper(pid: int) -> bool:
    command = _read(f"/proc/{pid}/cmdline")
    return any(helper in command for helper in _SHARED_HELPERS)


def family_of(processes: Iterable[ChildProcess], *, suspend: bool = False) -> set[ChildProcess]:
    """Return the given processes that are alive, and their descendants.

    With `suspend`, each is stopped before its children are listed, so that it can neither add one nor react to them.
    """
    family = set[ChildProcess]()
    pending = [process for process in processes if process.is_alive]
    while pending:
        process = pending.pop()
        if process in family:
            continue
        family.add(process)
        if suspend:
            process.send(signal.SIGSTOP)
        pending += filter(None, map(find_process, child_pids(thread_ids(process.pid), process.pid)))
    return family


def kill_after_exit(processes: Iterable[ChildProcess]) -> None:
    """Have these processes killed once this process has exited, however that happens.

    Raises:
        OSError: the process that does so cannot be started, or has been killed.
    """
    _reaper.get().add(processes)


class _Reaper:
    """A helper process that reads processes from a pipe, and kills them when the pipe closes."""

    def __init__(self) -> None:
        self.pid = 0
        self._pipe = -1
        self._lock = threading.Lock()

    def add(self, processes: Iterable[ChildProcess]) -> None:
        with self._lock:
            if not self.pid:
                self._start()
        for process in processes:
            os.write(self._pipe, b"%d %d\n" % process)

    def _start(self) -> None:
        read_end, write_end = os.pipe()
        command = [sys.executable, "-I", "-S", "-c", _REAPER, str(os.getpid())]
        stdin = [(os.POSIX_SPAWN_DUP2, read_end, 0)]
        try:
            # A separate process group keeps another Ctrl-C from reaching it.
            self.pid = os.posix_spawn(sys.executable, command, os.environ, file_actions=stdin, setpgroup=0)
            self._pipe = write_end
        except OSError:
            os.close(write_end)
            raise
        finally:
            os.close(read_end)


_reaper = ProcessLocal(_Reaper)


def _read(path: str) -> bytes:
    """Return a file of `/proc`, or nothing if its process has gone. Each call of a job does this, so avoid `open`."""
    data = b""
    with contextlib.suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            while chunk := os.read(descriptor, 4096):
                data += chunk
        finally:
            os.close(descriptor)
    return data
