"""Run a command as long as a lease, or a loan, is held: what `politics lock` and `politics borrow` have in common."""

import contextlib
import math
import os
import queue
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol

import typer

from discovery.signals import SignalQueue
from election.clock import SystemClock
from politics.cli.common import complain
from politics.ops.command.process_group import RunningCommand, why_it_cannot_run
from politics.runtime.systemd import ServiceManager
from politics.settings import service_manager

# Exit statuses: 124 is that of timeout(1), and 126 and 127 are those of env(1) and shells.
LEASE_LOST, NOT_EXECUTABLE, NOT_FOUND = 124, 126, 127
PASSED_ON = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGWINCH")
GRACE = 10.0
"""Seconds from SIGTERM to SIGKILL when the time limit of a command is over. What an ended command has left running has
as long to finish."""


class LostFlag(Protocol):
    """The `lost` of a term or a loan."""

    def is_set(self) -> bool: ...


class Held(Protocol):
    """What a command runs under: the term of a lease, or a loan."""

    @property
    def name(self) -> str: ...
    @property
    def lost(self) -> LostFlag: ...
    @property
    def reason(self) -> str: ...
    def remaining(self) -> float: ...


def need_a_guard(instead: str) -> None:
    """End with status 126 where nothing can make sure that a command ends with its lease."""
    if not hasattr(os, "killpg"):
        complain(f"Windows has no process groups, so the command could outlive its lease: {instead}")
        raise typer.Exit(NOT_EXECUTABLE)
    if getattr(sys, "frozen", False):  # PyInstaller and its like: `sys.executable` is this program, and no Python
        complain(f"a frozen program has no Python that could watch the command: {instead}")
        raise typer.Exit(NOT_EXECUTABLE)


def collected() -> Sequence[int]:
    """Return the signals to handle: all but those that this process was told to ignore, for example by nohup(1)."""
    passed_on = [signal.Signals[name] for name in PASSED_ON]
    return [*(n for n in passed_on if signal.getsignal(n) is not signal.SIG_IGN), signal.SIGCHLD]


@contextlib.contextmanager
def telling_a_service_manager() -> Iterator[None]:
    """Tell systemd that we are ready, also while another one has the lease, and that we live, until the block ends."""
    manager, over = ServiceManager(*service_manager()), threading.Event()

    def live() -> None:
        while not over.wait(manager.period):
            manager.notify("WATCHDOG=1")

    manager.notify("READY=1")
    if math.isfinite(manager.period):
        threading.Thread(target=live, daemon=True).start()
    try:
        yield
    finally:
        over.set()


def run_while(
    held: Held,
    ttl: float,
    command: Sequence[str],
    variables: Mapping[str, str],
    signals: SignalQueue,
    time_limit: float | None = None,
    ended: Callable[[int], None] = lambda _: None,
) -> int:
    """Run a command as long as something is held, and return the exit status of `politics lock`.

    Args:
        held: what must be held.
        ttl: seconds that it lasts without a renewal.
        command: the command and its arguments.
        variables: added to its environment.
        signals: signals to pass on to the command.
        time_limit: seconds that the command may take; None: as long as it likes.
        ended: called with the exit status of a command that was not stopped, before what it left running has ended.
    """
    now = SystemClock().now()
    end = float("inf") if time_limit is None else now + time_limit
    try:
        job = RunningCommand(command, os.environ | variables, min(end + GRACE, now + held.remaining() - ttl / 6))
    except TimeoutError:
        complain(f"{held.name}: not renewed in time: the command was not started")
        return LEASE_LOST
    except OSError as exc:
        complain(f"cannot run {command[0] or 'the command'}: {why_it_cannot_run(command[0], exc)}")
        # Nothing has run, so `--hold` does not count: another machine may have the command.
        raise typer.Exit(NOT_FOUND if isinstance(exc, FileNotFoundError) else NOT_EXECUTABLE) from exc
    try:
        status = _supervise(job, held, ttl, signals, end)
        if status is None:
            return LEASE_LOST
        ended(status)
        _await_rest(job, held, ttl, signals)
        return status
    finally:
        job.clear()


def _supervise(job: RunningCommand, held: Held, ttl: float, signals: SignalQueue, end: float) -> int | None:
    """Watch a command until it ends, and stop it at `end`, on the system's clock, or when nothing is held any more.

    Return its exit status; None if it was stopped.
    """
    # The command is killed while a sixth of the lease is left. With a tenth, a loaded machine was too late.
    clock, asked, until = SystemClock(), False, float("inf")
    while (status := job.poll()) is None:
        late = clock.now() >= end
        until = min(end + GRACE, clock.now() + held.remaining() - ttl / 6)
        job.until(until)
        if not asked and (late or held.lost.is_set() or held.remaining() < ttl / 3):
            asked = True
            why = "its time limit is over" if late else held.reason
            why = why or f"not renewed, {held.remaining():.1f} s are left"
            job.send(signal.SIGTERM)
            job.send(signal.SIGCONT)
            complain(f"{held.name}: {why}: the command is asked to stop")
        with contextlib.suppress(queue.Empty):
            _pass_on(signals.get(timeout=min(ttl / 20, max(0.05, end - clock.now()))), job)
    # It may have been the watchdog that ended it.
    late = clock.now() >= until
    if late and not asked:
        complain(f"{held.name}: not renewed in time: the command was killed")
    return None if asked or late else status


def _pass_on(number: int, job: RunningCommand) -> None:
    """Send the command what is meant for it. A 0 is a late hint of the store, which we got while we waited."""
    if number and number != signal.SIGCHLD:
        job.send(number)


def _await_rest(job: RunningCommand, held: Held, ttl: float, signals: SignalQueue) -> None:
    """Wait a while for what an ended command has left running, such as the `tee` of bash's `exec > >(tee log)`."""
    clock = SystemClock()
    end, pause = clock.now() + GRACE, 0.005
    while job.has_left_something():
        if clock.now() >= end or held.lost.is_set() or held.remaining() < ttl / 3:
            left = "what the command has left running in the background is ended"
            complain(f"{held.name}: {left}: start what has to go on with setsid, or as a service")
            return
        job.until(clock.now() + held.remaining() - ttl / 6)
        pause = min(2 * pause, ttl / 20, 0.2)
        with contextlib.suppress(queue.Empty):
            _pass_on(signals.get(timeout=pause), job)
