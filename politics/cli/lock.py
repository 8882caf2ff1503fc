"""`politics lock`: run a command while a lease is held."""

import contextlib
import sys
import time
from collections.abc import Callable, Mapping
from typing import Annotated, Any

import typer

from discovery.signals import SignalQueue
from election import (
    LeadershipLost,
    LeaseTerm,
    Lock,
    NotElected,
    ReadWriteLock,
    Semaphore,
    StoreUnavailable,
    look,
)
from election.clock import SystemClock, wall_ms
from election.locks.lock import MAX_PERMITS
from election.locks.parent_lock import ParentLockDeadlock, held_locks_variable
from election.locks.rules import LAST_HOLD_KEY
from election.locks.waiting import WaitStrategy
from election.rules import View
from politics.cli.common import ServersOption, StoreOption, complain, pause, register_of, span
from politics.cli.durations import DURATION, duration
from politics.cli.leased_command import collected, need_a_guard, run_while, telling_a_service_manager
from politics.ops.command.leases import LONGEST, ON_TIME, SLACK, after_success, carried_on, held_since, ran_within

# Exit statuses: 69 and 75 are from sysexits.h, and 77 says in test suites that a test was skipped.
STORE_UNAVAILABLE, NOT_ACQUIRED, SKIPPED = 69, 75, 77

BLIP = 5.0
"""Seconds for which the store may be silent even with `--wait 0`. It may be restarted, or have many writers, just when
all crons start."""


class NotFree(Exception):
    """The store answers, and the lock is not free."""


class Skipped(Exception):
    """The command is not run, since a successful run began within `--once-per`."""


seconds = duration(0.001, LONGEST)
"""Parses a duration that a lock's record has to outlive."""

WaitOption = Annotated[
    float | None,
    typer.Option(
        help="How long to wait for a holder that is alive. 0 tries once.",
        metavar=DURATION,
        parser=duration(),
        show_default="as long as it takes",
    ),
]
StoreTimeoutOption = Annotated[
    float | None,
    typer.Option(
        parser=seconds,
        help="Give up if the store has not answered for this long.",
        metavar=DURATION,
        show_default="as long as --wait, and five seconds at least; without that, the time of --once-per",
    ),
]
HoldOption = Annotated[
    float | None,
    typer.Option(
        parser=seconds,
        help="Keep the lease for this long from the start, also when COMMAND has ended earlier.",
        metavar=DURATION,
        show_default="no longer than COMMAND runs",
    ),
]
TimeLimitOption = Annotated[
    float | None,
    typer.Option(
        parser=seconds,
        help="Stop COMMAND if it takes longer.",
        metavar=DURATION,
        show_default="as long as it takes",
    ),
]
OncePerOption = Annotated[
    float | None,
    typer.Option(
        parser=seconds,
        help="Do not run COMMAND if a run that ended well began within this time, less a tenth.",
        metavar=DURATION,
        show_default="run it each time",
    ),
]
PermitsOption = Annotated[
    int | None,
    typer.Option(
        "-n",
        "--permits",
        help="Let this many run at once. The same for all.",
        metavar="PERMITS",
        min=1,
        max=MAX_PERMITS,
        show_default="one",
    ),
]


SharedOption = Annotated[
    bool,
    typer.Option("-s", "--shared", help="Share the lease with all others who say --shared, as readers do."),
]

QuietOption = Annotated[
    bool,
    typer.Option("--quiet", help="Do not say that another one has the lease, or that COMMAND has run already."),
]


def lock(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the lease.")],
    command: Annotated[list[str], typer.Argument(metavar="-- COMMAND", help="The command to run.")],
    store: StoreOption = None,
    servers: ServersOption = None,
    ttl: Annotated[
        float,
        typer.Option(
            help="A silent holder is replaced after this time. The same for all.", metavar=DURATION, parser=duration()
        ),
    ] = 10.0,
    wait: WaitOption = None,
    store_timeout: StoreTimeoutOption = None,
    time_limit: TimeLimitOption = None,
    hold: HoldOption = None,
    once_per: OncePerOption = None,
    permits: PermitsOption = None,
    shared: SharedOption = False,
    quiet: QuietOption = False,
) -> None:
    """Run COMMAND while holding the lease NAME.

    On all machines together, one COMMAND runs at a time. It finds the fence of the lease in $POLITICS_FENCE, and its
    name in $POLITICS_LOCK.

    With --shared any number of COMMANDs run at the same time, but none beside one that was started without it, as with
    flock(1).

    For a job that cron starts on several machines use --once-per, with the period of the job: 90s, 15m, 12h, 1d. With
    --wait 0 alone, a short job runs once on each machine, one after the other. All must name the same store. With
    --quiet, cron has nothing to mail from the machines that do not run the job. Under cron use --once-per, --wait
    or --store-timeout in any case: without them, each run waits for a store that is down until it is back.

    COMMAND never outlives the lease. If the lease cannot be renewed, COMMAND and all that it started get SIGTERM while
    a third of the lease is left, and SIGKILL while a sixth is left. When COMMAND ends, what it left running has ten
    seconds to finish, and is then ended too.

    A COMMAND that hangs keeps the lease for ever, unless there is a --time-limit: 90s, 15m, 12h, 1d. When that is over,
    COMMAND gets SIGTERM, and ten seconds later SIGKILL. Then another one may run.

    Exit status:
      COMMAND's own, or 128 + n if signal n ended it
      1    the record in the store is not a lease
      2    wrong usage
      69   COMMAND was not run: the store did not answer
      75   COMMAND was not run: another process held the lease
      77   COMMAND was not run: because of --once-per
      124  COMMAND was stopped: it took too long, or the lease was lost or asked for
      126  COMMAND cannot be run
      127  COMMAND was not found

    Example: politics lock report --once-per 1d --servers 10.0.0.5:11211 -- make-report
    """
    need_a_guard(f"use `with Lock({name!r}):` in a Python program")
    if wait is not None and not 0 <= wait < float("inf"):
        raise typer.BadParameter(f"must be a number of seconds, not {wait!r}", param_hint="--wait")
    if once_per is not None and permits is not None:
        raise typer.BadParameter("cannot be combined with --permits", param_hint="--once-per")
    if shared and (once_per is not None or permits is not None):
        raise typer.BadParameter("cannot be combined with --once-per or --permits", param_hint="--shared")

    before: dict[str, Any] = {}
    started = SystemClock().now()

    def plan(view: View) -> dict[str, Any]:
        nonlocal before
        if age := ran_within(view.record, once_per, wall_ms(), SystemClock().now() - started, utc_offset):
            raise Skipped(f"{name} is not run: a run that began {age} has ended well")
        before = carried_on(view.record)
        return before

    with register_of(store, servers) as register, SignalQueue(*collected()) as signals, telling_a_service_manager():
        if permits is not None:
            wanted: Lock = Semaphore(name, permits, store=register, ttl=ttl)
        elif shared:
            wanted = ReadWriteLock(name, store=register, ttl=ttl).read
        else:
            wanted = Lock(name, store=register, ttl=ttl)

        def reason(exc: Exception) -> str:
            """Return what to say of a run that is left out; "" if it is nothing."""
            if isinstance(exc, NotElected) and (once_per or hold):
                with contextlib.suppress(StoreUnavailable):
                    record, waited = look(register, name), SystemClock().now() - started
                    held = held_since(record, wall_ms(), waited, once_per, hold, utc_offset)
                    if held:
                        return f"{exc} for {span(held)}, so this run is left out: a --time-limit ends one that hangs"
            return "" if quiet and not isinstance(exc, ParentLockDeadlock) else str(exc)

        patience = store_timeout or (once_per if wait is None else None)

        def try_for(timeout: float | None, store_only: bool = False) -> LeaseTerm:
            waiting = SignalWaiting(signals, once=wait == 0, quiet=quiet, patience=patience, store_only=store_only)
            return wanted.wait_for(timeout, plan=plan, waiting=waiting)

        def wait_for() -> LeaseTerm:
            if wait is None:
                return try_for(None)
            with contextlib.suppress(NotFree):
                return try_for(max(wait, store_timeout or BLIP), store_only=True)
            return try_for(max(0.0, started + wait - SystemClock().now()))

        with _acquire(wait_for, reason) as term:
            variables = {"POLITICS_FENCE": str(term.fence), "POLITICS_LOCK": term.name, **held_locks_variable(term)}
            began, began_ms = SystemClock().now(), wall_ms()

            def record(status: int) -> None:
                if status == 0 and once_per:
                    runs = after_success(before, once_per, began_ms, began - started)
                    record_success(term, runs)
                    if ON_TIME not in runs and sys.stderr.isatty():  # somebody tries a new line of a crontab
                        counts = span(once_per * (1 - SLACK))
                        complain(f"{name}: this run counts, so there is no other one for {counts}")
                elif status == 0 and hold and not shared and permits is None:
                    record_success(term, {**before, LAST_HOLD_KEY: began_ms})

            status = run_while(term, ttl, command, variables, signals, time_limit, record)
            keep(term, began + (hold or 0.0), signals)
            raise typer.Exit(status)  # the status also says that the lease was lost


def utc_offset(unix_time: float) -> float:
    """Return the UTC offset in seconds of the local time zone, which cron uses: `$TZ`, or the host's."""
    return time.localtime(unix_time).tm_gmtoff


def _acquire(wait_for: Callable[[], LeaseTerm], reason: Callable[[Exception], str]) -> LeaseTerm:
    """Wait for the lock. If it is not acquired, print the `reason`, and end the command with the status for that."""
    try:
        return wait_for()
    except (Skipped, NotElected) as exc:
        if text := reason(exc):
            complain(text)
        raise typer.Exit(SKIPPED if isinstance(exc, Skipped) else NOT_ACQUIRED) from exc
    except StoreUnavailable as exc:
        complain(exc)
        raise typer.Exit(STORE_UNAVAILABLE) from exc


class SignalWaiting(WaitStrategy):
    """Waits for a lock until a signal arrives, and prints once what it waits for.

    Args:
        signals: signals that end the wait, with `typer.Exit`.
        once: print nothing, since the lock is tried only once.
        quiet: do not print that it waits for the lock. It still prints that it waits for the store, because without the
            store nothing is ever run.
        patience: give up when the store has not answered for so many seconds; None: never.
        store_only: wait for the store, and not for a holder.
    """

    def __init__(
        self, signals: SignalQueue, once: bool, quiet: bool, patience: float | None = None, store_only: bool = False
    ) -> None:
        super().__init__()
        self._store_only = store_only
        self._patience, self._silent_since = patience, 0.0
        self._signals, self._once, self._quiet, self._woken = signals, once, quiet, False
        self._silent: bool | None = None  # whether it printed last that it waits for the store

    def wake(self) -> None:
        """End a pause. Many hints put one entry into the queue, since a signal has to wait for those before it."""
        if not self._woken:
            self._woken = True
            self._signals.put(0)

    def pause(self, seconds: float) -> None:
        """Wait until a signal arrives, `wake` is called, or the time is over."""
        pause(self._signals, seconds)
        self._woken = False

    def tell(self, name: str, trouble: StoreUnavailable | None) -> None:
        """Print what it waits for, if that has changed. A store that does not answer may have a new error each time.

        Raises:
            StoreUnavailable: `trouble`, which has lasted for longer than `patience`.
            NotFree: the store answers, and with `store_only` that is all to wait for.
        """
        if self._store_only and not trouble:
            raise NotFree
        silent = trouble is not None
        if silent is not self._silent:
            self._silent_since = self._clock.now()
        if trouble and self._patience and self._clock.now() - self._silent_since >= self._patience:
            raise trouble
        if silent is not self._silent and not self._once and (silent or not self._quiet):
            what = f"the store: {trouble}" if silent else f"{name}: it is held, or new in this store"
            complain(f"waiting for {what}")
        self._silent = silent


def record_success(term: LeaseTerm, runs: Mapping[str, int]) -> None:
    """Write into the record when successful runs began. Later holders carry that on."""
    try:
        term.proclaim(runs)
    except LeadershipLost as exc:
        complain(f"it is not recorded that the command ended well, so it may run again: {exc}")
    except StoreUnavailable:
        pass  # the next renewal writes it, or the hand-over


def keep(term: LeaseTerm, until: float, signals: SignalQueue) -> None:
    """Hold the lease until a moment on the system's clock, or until it is lost or asked for, or a signal arrives."""
    clock = SystemClock()
    with contextlib.suppress(typer.Exit):
        while not term.lost.is_set() and (left := until - clock.now()) > 0:
            pause(signals, min(left, 0.25))
