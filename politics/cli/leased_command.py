"""Runs a command for as long as a lease or loan is held. Shared by `politics lock` and `politics borrow`."""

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

# 124 follows timeout(1); 126 and 127 follow env(1) and the shells.
LEASE_LOST, NOT_EXECUTABLE, NOT_FOUND = 124, 126, 127
PASSED_ON = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGWINCH")
GRACE = 10.0
"""The delay from SIGTERM to SIGKILL at the time limit, and how long leftover background processes may run."""


class LostFlag(Protocol):
    """The `lost` attribute of a term or loan."""

    def is_set(self) -> bool: ...


class Held(Protocol):
    """A lease term or a loan."""

    @property
    def name(self) -> str: ...
    @property
    def lost(self) -> LostFlag: ...
    @property
    def reason(self) -> str: ...
    def remaining(self) -> float: ...


def need_a_guard(instead: str) -> None:
    """Exit with 126, suggesting `instead`, if this platform cannot stop a command when its lease expires."""
    if not hasattr(os, "killpg"):
        complain(f"Windows has no process groups, so the command could outlive its lease. Instead, {instead}")
        raise typer.Exit(NOT_EXECUTABLE)
    if getattr(sys, "frozen", False):  # e.g. PyInstaller, where `sys.executable` is not a Python interpreter
        complain(f"A frozen program has no Python interpreter to run the watchdog. Instead, {instead}")
        raise typer.Exit(NOT_EXECUTABLE)


def collected() -> Sequence[int]:
    """Return the signals to handle, excluding those that the parent set to be ignored, as nohup(1) does."""
    passed_on = [signal.Signals[name] for name in PASSED_ON]
    return [*(n for n in passed_on if signal.getsignal(n) is not signal.SIG_IGN), signal.SIGCHLD]


@contextlib.contextmanager
def telling_a_service_manager() -> Iterator[None]:
    """Report readiness to systemd, even on standby, and send watchdog pings until the block exits."""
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
    """Run a command while `held` is valid, and return the exit code for `politics lock`.

    Args:
        held: the lease term or loan.
        ttl: how many seconds it lasts without a renewal.
        command: the command and its arguments.
        variables: extra environment variables.
        signals: the signals to forward to the command.
        time_limit: the maximum run time in seconds, or None.
        ended: called with the exit code if the command exits by itself, before its background processes finish.
    """
    now = SystemClock().now()
    end = float("inf") if time_limit is None else now + time_limit
    try:
        job = RunningCommand(command, os.environ | variables, min(end + GRACE, now + held.remaining() - ttl / 6))
    except TimeoutError:
        complain(f"{held.name}: not renewed in time, so the command was not started")
        return LEASE_LOST
    except OSError as exc:
        complain(f"Cannot run {command[0] or 'the command'}: {why_it_cannot_run(command[0], exc)}")
        # Raise to bypass `--hold`: nothing ran here, and another host may have the command.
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
    """Wait for the command, stopping it at `end` (a `SystemClock` time) or when `held` is lost.

    Returns its exit code, or None if it had to be stopped.
    """
    # Kill while a sixth of the lease remains. A tenth was too late on a loaded host.
    clock, asked, until = SystemClock(), False, float("inf")
    while (status := job.poll()) is None:
        late = clock.now() >= end
        until = min(end + GRACE, clock.now() + held.remaining() - ttl / 6)
        job.until(until)
        if not asked and (late or held.lost.is_set() or held.remaining() < ttl / 3):
            asked = True
            why = "time limit exceeded" if late else held.reason
            why = why or f"not renewed, {held.remaining():.1f} s left"
            job.send(signal.SIGTERM)
            job.send(signal.SIGCONT)
            complain(f"{held.name}: stopping the command: {why}")
        with contextlib.suppress(queue.Empty):
            _pass_on(signals.get(timeout=min(ttl / 20, max(0.05, end - clock.now()))), job)
    # The watchdog may have killed it.
    late = clock.now() >= until
    if late and not asked:
        complain(f"{held.name}: not renewed in time, so the command was killed")
    return None if asked or late else status


def _pass_on(number: int, job: RunningCommand) -> None:
    """Forward a signal. A 0 is not a signal but a late change notification from waiting for the lock."""
    if number and number != signal.SIGCHLD:
        job.send(number)


def _await_rest(job: RunningCommand, held: Held, ttl: float, signals: SignalQueue) -> None:
    """Give the command's background processes time to finish, such as the `tee` in `exec > >(tee log)`."""
    clock = SystemClock()
    end, pause = clock.now() + GRACE, 0.005
    while job.has_left_something():
        if clock.now() >= end or held.lost.is_set() or held.remaining() < ttl / 3:
            complain(f"{held.name}: killing processes left in the background. Use setsid for those that must survive")
            return
        job.until(clock.now() + held.remaining() - ttl / 6)
        pause = min(2 * pause, ttl / 20, 0.2)
        with contextlib.suppress(queue.Empty):
            _pass_on(signals.get(timeout=pause), job)
