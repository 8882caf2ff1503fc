"""Keeps the child processes of a stopped job from running beside its successor. Linux only.

Linux lists children by the thread that started them. A child therefore belongs to the job that its thread was working
for at the time: see `work_for`. What happens to it depends on whether the job can still react:

- **The job has returned** after it was asked to stop. Its remaining children are terminated.
- **The job is still running** without its lease. Its children are suspended, and killed only when the job returns or
  this process has exited. If the job saw its child die, it would carry on with half-written output.
"""

import contextlib
import faulthandler
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import BrokenExecutor
from contextvars import ContextVar

from politics.runtime.error_text import causes_of
from politics.runtime.process_tree import (
    ChildProcess,
    can_list_children,
    child_pids,
    family_of,
    find_processes,
    kill_after_exit,
    thread_activity,
    thread_ids,
)

if sys.platform != "win32":
    import resource

log = logging.getLogger("politics")

TERMINATE_SECONDS = 2.0
"""How long the children of a job that has returned get between SIGTERM and SIGKILL."""
SWEEP_SECONDS = 0.1
"""How often to look for new children of an abandoned job."""
EXIT_SECONDS = 5.0
"""How long the interpreter may take to exit while children are suspended. It may be waiting for them."""

_KILLED_STATUSES = (-signal.SIGTERM, -signal.SIGINT, 128 + signal.SIGTERM, 128 + signal.SIGINT)
"""The `returncode` of a child that a stop signal killed, directly or under a shell."""

current_children = ContextVar["JobChildren | None"]("politics_job_children", default=None)
"""The children of the job that the current code belongs to. It follows the job into the event loop."""

_suspended = set[ChildProcess]()
"""The processes that have been suspended for any job."""
_spared = set[ChildProcess]()
"""The processes that jobs left running on purpose. They now belong to the application."""


class JobChildren:
    """The child processes of one call of a job. Thread-safe.

    Args:
        name: the job's name in logs.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._known = set[ChildProcess]()
        self._threads = set[_ThreadChildren]()
        self._blocks = set[object]()
        """One entry for each thread that is inside `tracking`."""
        self._must_die = False
        self._is_over = threading.Event()

    @contextlib.contextmanager
    def tracking(self) -> Iterator[None]:
        """Count the processes that this thread starts during the block as the job's."""
        block = object()
        self._blocks.add(block)
        try:
            with working_for(self):
                yield
        finally:
            self._blocks.discard(block)
            if self._must_die and not self._blocks:
                self._kill(0.0)

    def find(self) -> set[ChildProcess]:
        """Return the job's children and their descendants. They are remembered, in case their parents exit."""
        self._ask_threads()
        return self._remember(family_of(self._known.copy()))

    def _ask_threads(self) -> None:
        for thread in tuple(self._threads):
            if thread.job is self:  # the others have reported their children when they moved on
                thread.update()

    def _remember(self, processes: set[ChildProcess]) -> set[ChildProcess]:
        if processes and not self._is_over.is_set():
            # A job may start millions of commands, so forget those that have exited.
            self._known -= {process for process in self._known.copy() if not process.is_alive}
            self._known |= processes
        return processes

    # The job is still running.

    def suspend(self) -> None:
        """Suspend the children, because the job no longer has its lease."""
        self._remember(_suspend(self._name, self.find()))

    def kill_unwanted(self) -> None:
        """Kill the suspended children that the job has tried to terminate, since it is probably waiting for them."""
        unwanted = [process for process in self._known & _suspended if process.was_asked_to_end]
        for process in family_of(unwanted):
            process.send(signal.SIGKILL)

    def abandon(self) -> None:
        """Suspend the children, and any that the job starts from now on, until it returns."""
        self.suspend()
        if can_list_children():
            with contextlib.suppress(RuntimeError):  # out of threads, or Python 3.12 is exiting
                threading.Thread(target=self._sweep, name="politics-children", daemon=True).start()

    def _sweep(self) -> None:
        while not self._is_over.wait(SWEEP_SECONDS):
            self.suspend()

    # The job has returned.

    def spare(self) -> None:
        """Leave the children running, because the job was not asked to stop."""
        self._ask_threads()
        self._is_over.set()
        if self._known:
            _forget_exited(_spared)
            _spared.update(self._known)

    def terminate(self, seconds: float) -> None:
        """End the children of a job that was asked to stop. They may take up to `seconds` to exit by themselves."""
        self._must_die = True
        if self._blocks:  # an async task has left a thread behind, which would see its child die
            self.abandon()
        else:
            self._kill(min(seconds, TERMINATE_SECONDS))

    def _kill(self, seconds: float) -> None:
        self._must_die = False
        family = self.find()
        self._is_over.set()
        if not family:
            return
        log.warning("%s: ending child processes that the stopped job left running: %s", self._name, _pids(family))
        if seconds > 0 and not family & _suspended:
            # Signal them together, or a script would start its next command when the current one dies.
            family = family_of(family, suspend=True)
            for signum in (signal.SIGTERM, signal.SIGCONT):
                for process in family:
                    process.send(signum)
            _wait_for_exit(family, seconds)
        family = family_of(family, suspend=True)
        killed = {process for process in family if process.send(signal.SIGKILL)}
        _log_denied(self._name, family - killed)
        _wait_for_exit(killed, TERMINATE_SECONDS)


class _ThreadChildren:
    """Assigns the new children of one thread to the job that it is working for."""

    def __init__(self) -> None:
        self.native_id = threading.get_native_id()
        self.job: JobChildren | None = None
        self._seen = set[int]()
        self._activity: object = None
        self._lock = threading.Lock()

    def update(self) -> None:
        with self._lock:
            self._assign_new_children()

    def switch_to(self, job: JobChildren | None) -> None:
        """Called on the thread itself. The event loop does so between any two jobs, so it has to be fast."""
        with self._lock:
            if self._activity is None or self._activity != thread_activity():
                self._assign_new_children()
                self._activity = thread_activity()
            self.job = job
        if job:
            job._threads.add(self)

    def _assign_new_children(self) -> None:
        pids = children_of_threads([self.native_id])
        new = pids - self._seen
        # Linux may skip a child in the list while another one exits. It must not count as new the next time.
        self._seen = pids | {pid for pid in self._seen - pids if os.path.exists(f"/proc/{pid}")}
        if new and self.job:
            self.job._remember(find_processes(new))


_this_thread = threading.local()


def work_for(job: JobChildren | None) -> JobChildren | None:
    """Assign the processes that this thread starts from now on to `job`, or to none. Return the previous job."""
    thread: _ThreadChildren | None = getattr(_this_thread, "children", None)
    if thread is None or thread.native_id != threading.get_native_id():  # it changes in a forked child
        thread = _this_thread.children = _ThreadChildren()
    previous = thread.job
    if job is not previous:
        thread.switch_to(job)
    return previous


@contextlib.contextmanager
def working_for(job: JobChildren | None) -> Iterator[None]:
    """Apply `work_for` during the block, also to what it runs in the event loop."""
    previous = work_for(job)
    token = current_children.set(job)
    try:
        yield
    finally:
        current_children.reset(token)
        work_for(previous)


def children_of_threads(threads: Iterable[int | None]) -> set[int]:
    """Under gevent a job runs on the main thread, whose children may be the application's, so those are left out."""
    return child_pids(thread for thread in threads if thread and thread != os.getpid())


def children_started_from_now() -> Callable[[], set[int]]:
    """Return a function that lists the children started since this call, by the main thread or by newer threads."""
    earlier_threads = thread_ids()
    earlier_children = child_pids(earlier_threads)
    return lambda: child_pids(thread_ids() - earlier_threads | {os.getpid()}) - earlier_children


def track_children() -> Callable[[], bool]:
    """Return a function that tells whether any child has been reaped since this call, or its thread has a child."""
    if sys.platform == "win32":  # it has no signal that stops a process group gracefully
        return lambda: False
    before = resource.getrusage(resource.RUSAGE_CHILDREN)  # grows with each reaped child

    def has_used_children() -> bool:
        reaped = resource.getrusage(resource.RUSAGE_CHILDREN) != before
        return reaped or bool(children_of_threads([threading.get_native_id()]))

    return has_used_children


def child_was_killed(error: BaseException) -> bool:
    """Return whether an error shows that a stop signal killed one of the job's child processes.

    systemd and terminals signal the whole process group, and the children may receive the signal before we do.
    """
    with contextlib.suppress(Exception):  # the error's `__getattr__` may raise anything
        return any(
            getattr(cause, "returncode", 0) in _KILLED_STATUSES
            or isinstance(cause, BrokenExecutor | KeyboardInterrupt)  # both come from process pools
            for cause in causes_of(error)
        )
    return False


def kill_at_exit(group: str, pids: Iterable[int]) -> None:
    """Suspend processes that an unfinished job may have started, and have them killed once this process has exited."""
    if not can_list_children():
        log.warning("%s: cannot list child processes on this system; any that the job started keep running", group)
        return
    _suspend(group, find_processes(pids) - _spared)


def limit_wait_at_exit(exit_status: int) -> None:
    """Make sure that suspended children do not block the exit of this process.

    Python waits for thread pools and for `multiprocessing` as it exits. Killing the children would end that wait, but
    let their job continue. So this process is ended instead, with `exit_status` if possible.
    """
    if not any(process.is_alive for process in _suspended.copy()):
        return

    def exit_if_stuck() -> None:
        while not _is_exiting():  # the application may catch `SystemExit` and carry on
            time.sleep(SWEEP_SECONDS)
        time.sleep(EXIT_SECONDS)
        os._exit(exit_status)

    try:
        threading.Thread(target=exit_if_stuck, name="politics-exit", daemon=True).start()
    except RuntimeError:
        if _is_exiting():  # Python 3.12 cannot start threads in exit handlers
            faulthandler.dump_traceback_later(EXIT_SECONDS, file=2, exit=True)


def _is_exiting() -> bool:
    """Return whether the interpreter has begun to exit. No public API tells that before it waits for threads."""
    return bool(getattr(threading, "_SHUTTING_DOWN", False))


def _suspend(name: str, processes: Iterable[ChildProcess]) -> set[ChildProcess]:
    """Suspend processes and their descendants until this process exits, and return them all."""
    family = family_of(processes, suspend=True)
    new = family - _suspended
    if not new:
        return family
    _forget_exited(_suspended)
    _suspended.update(new)
    denied = {process for process in new if not process.send(signal.SIGSTOP)}
    _log_denied(name, denied)
    if new := new - denied:
        message = (
            "%s: suspending the job's child processes (%s), to be killed when it returns or this process exits. "
            "If the job is waiting for them, it is stuck until this process is restarted"
        )
        log.warning(message, name, _pids(new))
        try:
            kill_after_exit(new)
        except OSError as error:
            log.error("%s: cannot arrange for that, so kill them after this process has exited: %s", name, error)
    return family


def _forget_exited(processes: set[ChildProcess]) -> None:
    processes.difference_update([process for process in processes.copy() if not process.is_alive])


def _wait_for_exit(processes: Collection[ChildProcess], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while any(process.is_alive for process in processes) and time.monotonic() < deadline:
        time.sleep(0.005)


def _log_denied(name: str, processes: Collection[ChildProcess]) -> None:
    if processes:
        log.error("%s: no permission to stop the job's child processes, which keep running: %s", name, _pids(processes))


def _pids(processes: Iterable[ChildProcess]) -> str:
    return " ".join(str(process.pid) for process in sorted(processes))
