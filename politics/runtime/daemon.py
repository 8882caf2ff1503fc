"""`Daemon`: a worker that you start and stop. `process`: runs workers until a signal, or until one of them fails."""

import errno
import functools
import logging
import math
import os
import queue
import random
import signal
import socket
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Concatenate, ParamSpec, Self, TypeVar

from election.clock import Clock, SystemClock
from politics.runtime.child_processes import child_pids
from politics.runtime.ignored_settings import snapshot, warn_ignored
from politics.runtime.run import EXIT_TIMED_OUT as EXIT_TIMED_OUT
from politics.runtime.run import Run, stop_runs, stop_runs_before_exit
from politics.runtime.stack import is_imported_by_cli
from politics.settings import service_manager

log = logging.getLogger("politics")

OWN = {"_run", "_clock", "_chance", "_candidate", "_settings_in_use"}
"""The attributes of a `Daemon` that stay in its process."""

ONE_REQUEST = 1.0
"""Seconds within which the same signal counts once. systemd sends it to us and to `uv run`, which passes it on.

Ctrl-C counts each time: who presses it twice does not want to wait."""

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")

RunFactory = Callable[[Callable[[], None]], Run]
"""Begins a run, which calls the argument when it ends."""


_beginning = dict[tuple[int, int], object]()
"""Which workers are just begun: the process, since a fork copies this, and the `id` of the worker."""


def reject_concurrent_start(begin: Callable[Concatenate[S, P], R]) -> Callable[Concatenate[S, P], R]:
    """Let one thread at a time call this method, which begins a run unless there is one.

    Two requests of a web program may start its worker at the same moment. It would run twice, and only one run would
    ever be stopped.
    """

    @functools.wraps(begin)
    def alone(worker: S, /, *args: P.args, **options: P.kwargs) -> R:
        key, claim = (os.getpid(), id(worker)), object()
        if _beginning.setdefault(key, claim) is not claim:
            raise RuntimeError(f"{worker!r} runs already: another thread starts it at this moment")
        try:
            return begin(worker, *args, **options)
        finally:
            del _beginning[key]

    return alone


class Daemon:
    """What runs in the background once it is started: a `TokenWorker`, or a `Scheduler`."""

    _run: Run | None = None
    _clock: Clock = SystemClock()
    _jitter_source: Callable[[], float] = (
        random.random
    )  # not `_rng`, which classes of programs may have for something else
    _read_by_constructor: ClassVar[tuple[str, ...]] = ()
    """Settings that have no effect if they are assigned after `__init__`."""
    _read_at_start: ClassVar[tuple[str, ...]] = ()
    """Settings that have no effect if they are assigned while the worker runs."""
    _settings_in_use: dict[str, object] | None = None

    if not TYPE_CHECKING:  # type checkers would accept any attribute name

        def __setattr__(self, name, value):
            super().__setattr__(name, value)
            if name in (self._settings_in_use or ()):
                self._warn_of_late_settings()

    def _record_settings(self) -> None:
        """Remember the settings in use. Call this at the end of `__init__` and before each start."""
        self._warn_of_late_settings()
        if self._settings_in_use is None:
            self._settings_in_use = snapshot(self, self._read_by_constructor)
        self._settings_in_use = self._settings_in_use | snapshot(self, self._read_at_start)

    def _warn_of_late_settings(self) -> None:
        """Warn, once for each setting, about assignments that came too late."""
        in_use = self._settings_in_use or {}
        for name, value in snapshot(self, tuple(in_use)).items():
            fixed = name in self._read_by_constructor
            if value != in_use.get(name, value) and (fixed or self.running):
                in_use.pop(name, None)
                too_late = f"after __init__. Pass {name}= to the constructor" if fixed else "while the worker runs"
                warn_ignored(self, name, f"it was assigned {too_late}")

    def _begin(self, work: None, finished: Callable[[], None], aloud: bool = False) -> Run:
        raise NotImplementedError

    def start(self) -> None:
        """Run in the background, and return at once."""
        raise NotImplementedError

    @property
    def running(self) -> bool:
        """Whether its thread lives."""
        return self._run is not None and self._run.alive

    def stop(self, grace: float | None = None) -> None:
        """Ask the work to stop, wait for it, hand over and return.

        If the work itself calls this, it only asks. If nothing runs, it does nothing. In a coroutine, write `await
        asyncio.to_thread(worker.stop)`, since the call would block the event loop.

        Args:
            grace: seconds to wait for the work at most; None: its own `grace`.
        """
        if self._run is not None:
            stop_runs([self._run], "asked to stop", grace)

    def __getstate__(self) -> dict[str, Any]:
        """Return what goes to another process: the settings. `multiprocessing` asks for it where it does not fork.

        Raises:
            RuntimeError: it runs.
            TypeError: its store cannot be reached from there, such as `memory://`.
        """
        if self.running:
            raise RuntimeError(
                f"{self!r} runs, and stays in its process: hand it to another one before you start it, and if its work "
                "calls something there, let that be a function and no method of it"
            )
        return {name: value for name, value in vars(self).items() if name not in OWN}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _settings_in_use=None)
        # A `Scheduler` has none. A worker has none if its class forgot `super().__init__()`, which `start` reports, or
        # if its own `__getstate__` leaves the store out, because the other process only calls methods of the program.
        if "_register" in state:
            self._init_process_state()
        self._record_settings()

    def __copy__(self) -> Self:
        """Return a copy. While this one runs, the copy belongs to its run: work may call itself with other settings."""
        copied = object.__new__(type(self))
        if self.running:
            vars(copied).update(vars(self), _settings_in_use={})
        else:
            copied.__setstate__(self.__getstate__())
        return copied

    def _init_process_state(self) -> None:
        """Make what each process needs of its own."""

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def process(begins: Sequence[RunFactory]) -> None:
    """Begin runs, and wait until all have ended. A signal ends all of them, and so does a run that fails.

    The first signal leaves the work its `grace`. The second ends the wait at once: Ctrl-C, another signal, or the same
    one a second later. A service manager that asked for it (systemd, in `$NOTIFY_SOCKET`) is told when we are ready,
    that we live, and that we stop.

    Raises:
        SystemExit: the work raised it, or has not returned in time (status 124).
        BaseException: what ended a run.
    """
    from discovery.signals import SignalQueue  # here, so that importing politics imports no discovery

    if is_imported_by_cli():
        text = "a worker starts while a command of politics imports its file, and the command waits for it: write %s"
        log.warning(text, '`if __name__ == "__main__":` before process()')
    manager, runs = ServiceManager(*service_manager()), list[Run]()
    # If this call blocks the main thread, every child process that starts from now on belongs to a job.
    earlier_children = child_pids() if threading.current_thread() is threading.main_thread() else None
    with SignalQueue(signal.SIGTERM, signal.SIGINT) as signals:
        try:
            for start in begins:
                runs.append(start(lambda: signals.put(0)))
            manager.tell("READY=1")
            running, number = len(runs), 0
            while running and not number and not any(run.failure for run in runs):
                number = _next(signals.get, manager)
                running -= not number
            reason = "asked to stop"
            if number:
                reason += f" by {signal.Signals(number).name}"
                log.info("%s: %s: stopping", ", ".join(run.group for run in runs), signal.Signals(number).name)
            manager.tell("STOPPING=1")
            for run in runs:
                run.ask_to_stop(reason)
            asked = SystemClock().now()
            while running:
                more = _next(signals.get, manager, asked + max(run.grace for run in runs))
                again = more == number != signal.SIGINT and SystemClock().now() <= asked + ONE_REQUEST
                if more and not again:
                    break
                running -= not more
        finally:
            outlasted = stop_runs_before_exit(runs, "asked to stop", grace=0.1, earlier_children=earlier_children)
    for run in runs:
        if run.failure:
            raise run.failure
    if outlasted:
        log.error("the process ends with status %d, and with it the work that has not returned", EXIT_TIMED_OUT)
        raise SystemExit(EXIT_TIMED_OUT)


def _next(get: Callable[[float], int], manager: "ServiceManager", until: float = math.inf) -> int:
    """Return the next number, or -1 if none arrives by `until`. Meanwhile tell the service manager that we live."""
    now = SystemClock().now
    while True:
        try:
            return get(max(0.0, min(manager.period, until - now())))
        except queue.Empty:
            manager.tell("WATCHDOG=1")
            if now() >= until:
                return -1


class ServiceManager:
    """Tells systemd, or another program that listens at its socket, how we are. If it does not listen, we go on.

    We are ready when all workers campaign, since a standby is ready, too. The signs of life come from the thread that
    waits for signals. So a watchdog notices an interpreter that stands still. It does not notice work that hangs, which
    looks like work that takes long: the metrics say when a slot was last done.

    Args:
        address: a path, or a name that begins with @; empty: nobody asked.
        watchdog: seconds within which it wants to hear of us; 0 if it does not.
        pid: the process that is meant; 0 if any is. If it is our parent, that is `uv run` or a shell, and we are meant.
    """

    def __init__(self, address: str, watchdog: float, pid: int) -> None:
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._level = logging.WARNING  # of what is logged when it cannot be told: once is enough
        self.period = watchdog / 2 if address and watchdog > 0 and pid in (0, os.getpid(), os.getppid()) else math.inf
        """Seconds between two signs of life."""

    def tell(self, state: str) -> None:
        """Send one state, such as `READY=1`."""
        if self._address:
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                    sender.settimeout(1.0)
                    sender.sendto(state.encode(), self._address)
            except (OSError, AttributeError) as exc:  # Windows has no such sockets
                sandboxed = isinstance(exc, OSError) and exc.errno == errno.EAFNOSUPPORT
                remedy = ": add AF_UNIX to RestrictAddressFamilies=" if sandboxed else ""
                text = "systemd, or what listens at %r, cannot be told %s, and may end this process for that: %s%s"
                log.log(self._level, text, self._address, state, exc, remedy)
                self._level = logging.DEBUG
