"""`Run`: what runs in the background, and how it ends.

The interpreter does not wait for our threads. When it exits, it first asks what still runs to stop, so that each lease
is handed over. Work that has not returned within its `grace` ends in the middle, with the process.

These are the threads that a debugger shows:

- The caller of `process` waits for a signal, or for the end. Signal handlers only put a number into a queue.
- `politics-GROUP` campaigns, and calls the work and all hooks of a `TokenWorker`. Where there are many leases, it looks
  at all of them, and the work under each has a thread `politics-LEASE`.
- `politics-loop` has the event loop of all async work of the process.
- `politics-GROUP-buckets` works on the buckets of a `StaticQueueWorker`, and `politics-GROUP-buckets-session` keeps the
  session with the leader.
- `politics-NAME-source` reads the source of a `feed`. Each loop over `items` has two threads `politics-NAME-items`: one
  keeps the session, the other looks for the feeder.
- `politics-GROUP-overseer` warns of work that takes too long, and ends its time limit. See `overtime.py`.
- `election-renewer`, one for each store, renews all leases, however long the work takes.
- `politics-peers`, one for each process, tells the other members of this one. `beacon` hears them.
"""

import atexit
import contextlib
import functools
import logging
import math
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol, Self

from election import LeaseTerm
from election.clock import Clock, SystemClock
from election.errors import ElectionError
from election.runtime.forks import fork_detector, warn_if_uwsgi_will_fork
from election.runtime.greenlets import join_thread
from election.runtime.loggers import enable_loggers
from election.runtime.overrides import new_thread
from politics.runtime.child_processes import child_pids, kill_at_exit
from politics.runtime.stack import is_called_by_script
from politics.runtime.time_limits import Stoppable, WatchdogThread
from politics.runtime.user_code import (
    add_error_hint,
    close_stale_django_connections,
    is_success_exit,
    main_thread_ended,
)

log = logging.getLogger("politics")

EXIT_TIMED_OUT = 124
"""The exit status of a process whose work did not return in time, so that it ended with the process.

`timeout` and `politics lock` use the same. A status of 0 would say that all is well.
"""


class EventLoop(Protocol):
    """What a run asks of its event loop."""

    thread: threading.Thread

    def leave(self, run: "Run") -> None: ...

    def join(self) -> None: ...


class Run:
    """What a worker does in the background, from its start to its end. A worker that starts again gets a new `Run`.

    All runs are stopped, given up and fail in the same way, which is written here. A subclass says in `_main` what the
    run's own thread does. It may add threads. What any of them raises ends the run, and `process` raises it again.

    A forked child has none of these threads, so there the run is not `alive`.

    Args:
        group: its name in the log.
        grace: seconds that the work may take to return once it is asked to stop.
        clock: for its waits.
    """

    kind = "worker"
    """What the log calls this run."""
    work = "the work"
    """What the log calls the work."""
    rehearsed = False
    """Whether a test with `politics.testing` decides when its threads run."""
    manages_children = False
    """Whether `give_up` terminates the run's child processes itself."""

    def __init__(self, group: str, grace: float, clock: Clock) -> None:
        self.group, self.grace = group, grace
        self.failure: BaseException | None = None
        """The error that ended the run, such as the `SystemExit` of the work; None if there was none."""
        self.foreground = False
        """Whether `process` waits for this run, since the process has nothing else to do. Set it before `begin`."""
        self.hangs = False
        """Whether its own thread is in work that was given up, so that nobody waits for it any more."""
        self._early_exit_deadline = -math.inf
        """Until when the end of the program counts as a mistake."""
        self._clock, self._forked = clock, fork_detector()
        self._finished: Callable[[], object] = lambda: None
        self._stop, self._stop_reason, self._wake = threading.Event(), "", threading.Event()
        self.loop: EventLoop | None = None
        """The event loop of the process, if this run has async work."""
        self._held = set[LeaseTerm]()
        self._threads = set[threading.Thread]()
        self._watchdog = WatchdogThread(clock, lambda work: self._add_thread(work, f"politics-{group}-overseer"))
        self.thread = self._new_thread(self._run, f"politics-{group}")

    def _new_thread(self, work: Callable[[], None], name: str) -> threading.Thread:
        if self.rehearsed:
            return new_thread(work, name)
        return threading.Thread(target=work, name=name, daemon=True)

    def begin(self, finished: Callable[[], object] = lambda: None) -> Self:
        """Start the run's own thread, which calls `finished` at the end. Return the run.

        If it still runs when the interpreter exits, it is ended then as by `stop_runs`.
        """
        self._finished = finished
        enable_loggers()
        _end_at_exit()
        warn_if_uwsgi_will_fork()
        _begun[self] = None
        if self.foreground:  # then the program waits, and does not end by mistake
            for run in _all_begun():
                run._early_exit_deadline = -math.inf
        elif is_called_by_script():
            self._early_exit_deadline = self._clock.now() + 1
        try:
            self.thread.start()
        except RuntimeError as exc:
            add_error_hint(exc)
            raise
        return self

    @property
    def awaited(self) -> bool:
        """The former name of `foreground`."""
        return self.foreground

    @awaited.setter
    def awaited(self, value: bool) -> None:
        self.foreground = value

    @property
    def alive(self) -> bool:
        """Whether the run's own thread lives. Work that was given up may outlive it."""
        return self.thread.is_alive() and not self._forked()

    def is_inside(self) -> bool:
        """Return whether this is called on a thread of the run: by the work, or by a hook."""
        me = threading.current_thread()
        return me in (self.thread, self.loop and self.loop.thread) or me in self._threads

    def ask_to_stop(self, reason: str) -> None:
        """Set `lost` for all work that runs, and end when it has returned. Of several reasons the first one counts."""
        self._stop_reason = self._stop_reason or reason
        self._stop.set()
        self._wake.set()
        for lead in tuple(self._held):
            lead.ask_to_stop(reason)

    def give_up(self) -> bool:
        """Hand over all leases although the work still runs; return False if there are none."""
        held = tuple(self._held)
        for lead in held:
            self._give_up(lead)
        return bool(held)

    @property
    def unfinished(self) -> bool:
        """Whether a job is still running, including one whose lease was released."""
        return not self._forked() and (bool(self._watchdog.threads()) or (self.alive and self._has_running_work()))

    def job_children(self) -> set[int]:
        """Return the child processes that the threads of this run have started."""
        threads = [self.thread, *tuple(self._threads), *([self.loop.thread] if self.loop else [])]
        return _children_of_threads(thread.native_id for thread in threads if thread.is_alive())

    def _kill_children(self, lead: Stoppable) -> None:
        """Kill the children of the job under `lead` before its lease is released, if the process then exits."""
        if self.foreground:
            kill_at_exit(self.group, _children_of_threads(self._watchdog.threads(lead)))

    def _give_up(self, lead: LeaseTerm) -> None:
        where = self._watchdog.where(lead)
        log.warning("%s: %s did not stop in time: its lease is given up%s", lead.name, self.work, where)
        self._resign(lead)

    def _resign(self, lead: LeaseTerm) -> None:
        lead.resign()

    def _abandon(self, lead: LeaseTerm) -> None:
        """Hand over the lease of work that runs on although its time limit is over, and wait for that work no more."""
        self._kill_children(lead)
        self._resign(lead)
        self._held.discard(lead)

    def _end_process(self) -> None:
        """End the run, and have `process` end the process: its service manager starts it anew, without that work."""
        text = "%s: the process ends with status %d, and with it the work that still runs"
        log.error(text, self.group, EXIT_TIMED_OUT)
        self.failure = self.failure or SystemExit(EXIT_TIMED_OUT)
        self.ask_to_stop(f"the {self.kind} ends")

    # What follows is called on the run's own thread.

    def _main(self) -> None:
        """Do what the run is for, until `_stop` is set."""
        raise NotImplementedError

    def _has_running_work(self) -> bool:
        """Return whether work still runs that the end of the run has to wait for."""
        return bool(self._held)

    def _end(self) -> None:
        """Let go of what the run has used; its work has returned."""
        log.info("%s: stopped", self.group)

    def _run(self) -> None:
        self._guard(self._main)
        self._wait_for_work()
        if self.loop:
            self.loop.leave(self)
            self.loop.join()
        self._watchdog.close()
        self._end()
        self._finish()

    def _finish(self) -> None:
        """Call `finished`, once."""
        finished, self._finished = self._finished, lambda: None
        finished()

    def _wait_for_work(self) -> None:
        """Wait until the work has returned; after a failure for `grace` seconds at most, since a caller may wait."""
        until = self._clock.now() + self.grace
        while self._has_running_work():
            remaining = until - self._clock.now() if self.failure else math.inf
            if remaining <= 0:
                for lead in tuple(self._held):
                    self._kill_children(lead)
                self.give_up()
                return
            self._clock.wait(self._wake, remaining)
            self._wake.clear()

    # What follows is called on any thread of the run.

    def _add_thread(self, work: Callable[[], object], name: str) -> threading.Thread:
        """Do this on one more thread, and return that. What it raises ends the run."""

        def run() -> None:
            try:
                self._guard(work)
            finally:
                self._threads.discard(thread)
                self._wake.set()

        thread = self._new_thread(run, name)
        self._threads.add(thread)
        try:
            thread.start()
        except RuntimeError:  # the machine has no thread left, and nobody is to wait for this one
            self._threads.discard(thread)
            raise
        return thread

    def _guard(self, work: Callable[[], object]) -> None:
        _here.run = self
        try:
            work()
        except BaseException as exc:  # noqa: BLE001 - the work called sys.exit, say
            self._fail(exc)
        finally:
            close_stale_django_connections(last=True)

    def _fail(self, exc: BaseException) -> None:
        """End the run because of this error."""
        exc = main_thread_ended(exc) or exc
        add_error_hint(exc)
        self.failure = self.failure or exc
        self.ask_to_stop(f"the {self.kind} ends")
        self._log_failure(exc)

    def _log_failure(self, exc: BaseException) -> None:
        ours = isinstance(exc, ElectionError)  # which says all in one sentence
        level = logging.INFO if isinstance(exc, SystemExit) and is_success_exit(exc) else logging.CRITICAL
        trace = None if ours or isinstance(exc, SystemExit) else exc
        log.log(level, "%s: the %s ends: %s", self.group, self.kind, exc if ours else repr(exc), exc_info=trace)

    @contextlib.contextmanager
    def _holding(self, lead: LeaseTerm) -> Iterator[None]:
        """Hold a lease during the block, and hand it over at the end. What the block raises has to end the run."""
        self._held.add(lead)
        if self._stop.is_set():
            lead.ask_to_stop(self._stop_reason)
        try:
            yield
        except BaseException as exc:
            self.failure = self.failure or exc  # now: without this lease the run may end before `_fail` is called
            raise
        finally:
            try:
                self._resign(lead)
            finally:  # if a store of the program's own raises, the run would otherwise wait for this lease for ever
                self._held.discard(lead)

    def warn_at_exit(self) -> None:
        """Say so if the program seems to end by mistake: a script whose last line is `start()` does no work."""
        if (
            self.alive and self._clock.now() < self._early_exit_deadline and not hasattr(sys, "last_value")
        ):  # which has ended it
            text = "%s: the program ends just after start(), and this worker with it: call process() or run() instead"
            log.warning(text, self.group)

    def _print_if_no_logging(self, text: str) -> None:
        """Print one line on standard error, if nobody has configured a log."""
        if not log.hasHandlers() and sys.stderr:
            with contextlib.suppress(OSError, ValueError):  # nobody reads it any more, or the program has closed it
                print(f"{self.group}: {text}. For more, call logging.basicConfig(level=logging.INFO)", file=sys.stderr)


_begun: weakref.WeakKeyDictionary[Run, None] = weakref.WeakKeyDictionary()
_here = threading.local()


def _children_of_threads(threads: Iterable[int | None]) -> set[int]:
    """Under gevent a job runs on the main thread, whose children may be the application's, so those are left out."""
    return {pid for thread in threads if thread and thread != os.getpid() for pid in child_pids(thread=thread)}


def _all_begun() -> list[Run]:
    return [run for key in _begun.keyrefs() if (run := key())]  # other threads begin runs, which would end an iteration


def current_run() -> Run:
    """Return the run to which this thread belongs."""
    run: Run = _here.run
    return run


@functools.cache
def _end_at_exit() -> None:
    def end_all() -> None:
        runs = _all_begun()
        for run in runs:
            run.warn_at_exit()
        stop_runs_before_exit(runs, "the interpreter exits")

    atexit.register(end_all)


def stop_runs(runs: Iterable[Run], reason: str, grace: float | None = None) -> bool:
    """Ask the work of all `runs` to stop, wait for it, hand over; return whether some of it has not returned.

    A run that is ended by its own work is only asked.

    Args:
        runs: some of them may have ended.
        reason: said in the log.
        grace: seconds to wait at most; None: for each run its worker's `grace`.
    """
    return _give_up_all(_stop_and_wait(runs, reason, grace))


def stop_runs_before_exit(
    runs: list[Run], reason: str, grace: float | None = None, earlier_children: set[int] | None = None
) -> bool:
    """Like `stop_runs`, when the process is about to exit: the child processes of unfinished jobs are killed with it.

    Args:
        runs, reason, grace: see `stop_runs`.
        earlier_children: all children except these belong to the jobs. None: only those of the runs' threads do.
    """
    waited_for = _stop_and_wait(runs, reason, grace)
    for run in runs:
        if run.unfinished and not run.manages_children:
            kill_at_exit(run.group, run.job_children() if earlier_children is None else child_pids() - earlier_children)
    return _give_up_all(waited_for)


def _stop_and_wait(runs: Iterable[Run], reason: str, grace: float | None) -> list[Run]:
    """Ask the runs to stop and wait out their grace periods. Return the runs that were waited for."""
    alive = [run for run in runs if run.alive]
    for run in alive:
        run.ask_to_stop(reason)
    now = SystemClock().now
    asked, waited_for = now(), list[Run]()
    for run in alive:
        if not run.is_inside() and not run.hangs:
            join_thread(run.thread, max(0.0, asked + (run.grace if grace is None else grace) - now()))
            waited_for.append(run)
    return waited_for


def _give_up_all(runs: Iterable[Run]) -> bool:
    outlasted = False
    for run in runs:
        outlasted |= run.alive and run.give_up()
        _begun.pop(run, None)  # the exit of the interpreter does not wait for it a second time
    return outlasted
