"""`politics lock`: run a command under a distributed lock."""

import contextlib
import functools
import signal
from collections.abc import Iterator
from typing import Annotated

import typer

from discovery.signals import SignalQueue
from election import LeaseTerm, Lock, NotElected, ReadWriteLock, Semaphore, StoreUnavailable
from election.clock import SystemClock
from election.locks.lock import MAX_PERMITS
from election.locks.parent_lock import ParentLockDeadlock, held_locks_variable
from election.record import shorten_name
from election.register import Register
from election.values.durations import format_duration
from politics.cli.child.leased_command import notifying_systemd, require_watchdog, run_while, signals_to_handle
from politics.cli.common import (
    ServersOption,
    StoreOption,
    export_store,
    fail,
    join_servers,
    open_store,
    pause,
    print_error,
)
from politics.cli.lock.history import CommandRecorder
from politics.cli.lock.records import RunRecords, Skipped
from politics.cli.lock.signals import LockSignals
from politics.cli.lock.waiting import wait_for_lock
from politics.cli.options import CommandArgument, TtlOption
from politics.cli.options.durations import DURATION, duration, parse_period
from politics.settings import choose_store
from politics.worker.history.writer import HistoryWriter

# 69 and 75 come from sysexits.h; 77 is the conventional code for a skipped test.
EXIT_STORE_UNAVAILABLE = 69
EXIT_NOT_ACQUIRED = 75
EXIT_SKIPPED = 77

WaitOption = Annotated[
    float | None,
    typer.Option(
        help="How long to wait for a live holder. 0 tries once.",
        metavar=DURATION,
        parser=duration(infinite=False),
        show_default="forever",
    ),
]
StoreTimeoutOption = Annotated[
    float | None,
    typer.Option(
        parser=parse_period,
        help="Give up if the store is unreachable for this long.",
        metavar=DURATION,
        show_default="--wait, at least 5s; else --once-per; else forever",
    ),
]
HoldOption = Annotated[
    float | None,
    typer.Option(
        parser=parse_period,
        help="Hold the lock for at least this long, even if COMMAND exits sooner.",
        metavar=DURATION,
    ),
]
TimeLimitOption = Annotated[
    float | None,
    typer.Option(
        parser=parse_period, help="Stop COMMAND if it runs longer than this.", metavar=DURATION, show_default="no limit"
    ),
]
OncePerOption = Annotated[
    float | None,
    typer.Option(
        parser=parse_period, help="Skip COMMAND if it already succeeded in this period, e.g. 1d.", metavar=DURATION
    ),
]
PermitsOption = Annotated[
    int | None,
    typer.Option(
        "-n",
        "--permits",
        help="Allow this many concurrent holders. Must match on all hosts. Even -n 1 is another lock than without -n.",
        metavar="PERMITS",
        min=1,
        max=MAX_PERMITS,
        show_default=False,
    ),
]


SharedOption = Annotated[bool, typer.Option("-s", "--shared", help="Take a shared (read) lock.")]

FastFailoverOption = Annotated[
    bool,
    typer.Option("--fast-failover", help="Replace a holder that died on this host once its COMMAND is dead."),
]

QuietOption = Annotated[
    bool,
    typer.Option(
        "--quiet",
        help="Print nothing if the lock is held or COMMAND is skipped, unless an earlier period's run still holds it. "
        "The history does not show the reason either.",
    ),
]


def lock(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the lock.")],
    command: CommandArgument,
    store: StoreOption = None,
    servers: ServersOption = None,
    ttl: TtlOption = 10.0,
    wait: WaitOption = None,
    store_timeout: StoreTimeoutOption = None,
    time_limit: TimeLimitOption = None,
    hold: HoldOption = None,
    once_per: OncePerOption = None,
    permits: PermitsOption = None,
    shared: SharedOption = False,
    fast_failover: FastFailoverOption = False,
    quiet: QuietOption = False,
) -> None:
    """Run a command under a lock.

    Only one COMMAND holds the lock NAME at a time, across all hosts that use the store. COMMAND gets the fencing token
    in $POLITICS_FENCE and the lock's name in $POLITICS_LOCK. With --shared, readers run concurrently, as in flock(1).

    For a cron job on several hosts, set --once-per to the job's period; with only --wait 0, a short job runs once per
    host. Add --quiet to avoid mail from the hosts that skip it. Without --once-per, --wait or --store-timeout, runs
    pile up while the store is down.

    The period counts from when cron started `politics lock`, even if COMMAND then had to wait. --once-per takes at most
    28d. For a monthly or yearly job, use 1d: cron decides when the job is due, and the period only has to stop the
    other hosts from running it too.

    If renewal fails, COMMAND's process group gets SIGTERM when a third of the lease remains and SIGKILL when a sixth
    remains. A job behind `docker exec` or `ssh` keeps running, so take the lock where the job runs. Background
    processes get ten seconds to finish after COMMAND exits.

    A hung COMMAND holds the lock forever unless you set --time-limit, which sends SIGTERM, then SIGKILL after ten
    seconds.

    If Ctrl-C ends the wait or kills COMMAND, the lock is released and the calling script is interrupted too.

    Exit status:
      COMMAND's own, or 128 + n if signal n killed it
      1    the record in the store is not a lease
      2    usage error
      69   not run: the store is unreachable or cannot be used
      75   not run: another process holds the lock
      77   not run: skipped by --once-per
      124  stopped: time limit, lost lease or `politics resign`
      126  COMMAND is not executable
      127  COMMAND was not found

    Example: politics lock report --once-per 1d --ttl 120 --store redis://localhost -- make-report
    """
    require_watchdog(f"use `with Lock({name!r}):` in a Python program")
    name = shorten_name(name)
    if once_per is not None and permits is not None:
        raise typer.BadParameter("--once-per cannot be combined with --permits")
    if shared and (once_per is not None or permits is not None or fast_failover):
        raise typer.BadParameter("--shared cannot be combined with --once-per or --permits, nor with --fast-failover")

    choose_store(store, join_servers(servers))  # unlike `open_store`, its error offers the stores to choose from
    export_store(store, servers)
    is_exclusive = not shared and permits is None
    runs = RunRecords(name, once_per=once_per, hold=hold, shared=shared, is_exclusive=is_exclusive)
    with open_store(store, servers) as register, LockSignals(*signals_to_handle()) as signals, notifying_systemd():
        if permits is not None:
            target: Lock = Semaphore(name, permits, store=register, ttl=ttl, fast_failover=fast_failover)
        elif shared:
            target = ReadWriteLock(name, store=register, ttl=ttl).read
        else:
            target = Lock(name, store=register, ttl=ttl, fast_failover=fast_failover)

        writer = HistoryWriter(register)
        with _exiting_unless_acquired(runs, register, signals, quiet=quiet):
            term = wait_for_lock(target, runs, signals, wait=wait, store_timeout=store_timeout, quiet=quiet)
        with contextlib.closing(writer), term:
            recorder = CommandRecorder(name, writer, term, runs.predecessor, functools.partial(runs.failed, term))
            if signals.has_seen_sigint:  # it came during the request that took the lock
                recorder.exited(128 + signal.SIGINT)
                raise KeyboardInterrupt
            variables = {"POLITICS_FENCE": str(term.fence), "POLITICS_LOCK": term.name, **held_locks_variable(term)}
            runs.acquired()

            def record(status: int) -> None:
                ended_at = SystemClock().now()  # `succeeded` may wait for the store
                if status == 0:
                    runs.succeeded(term, signals)
                recorder.exited(status, ended_at)

            mark = term.crash_mark.descriptor if term.crash_mark else None
            try:
                status = run_while(term, ttl, command, variables, signals, time_limit, record, mark)
            except typer.Exit as exc:  # the command could not be started
                recorder.exited(exc.exit_code)
                raise
            recorder.stopped(time_limit)  # does nothing if the command exited on its own, and `record` was called
            if not signals.stop_requested:
                hold_until(term, runs.acquired_at + (hold or 0.0), signals)
            raise typer.Exit(status)  # a lost lease is reported by the exit code, not by LeadershipLost


@contextlib.contextmanager
def _exiting_unless_acquired(
    runs: RunRecords, register: Register, signals: LockSignals, *, quiet: bool
) -> Iterator[None]:
    """Say why the block got no lock, and exit with the matching code. SIGINT raises `KeyboardInterrupt`."""
    try:
        try:
            yield
        except Exception as exc:
            if signals.has_seen_sigint:  # also if it came during the last request, so that no pause has noticed it
                raise KeyboardInterrupt from exc
            raise
    except Skipped as exc:
        if not quiet:
            print_error(str(exc))
        raise typer.Exit(EXIT_SKIPPED) from exc
    except NotElected as exc:
        # A hung run from an earlier period would stop the job unnoticed, so it is reported even with --quiet.
        if held_seconds := runs.held_by_earlier_run(register):
            advice = "Use --time-limit to stop hung runs"
            print_error(f"{exc} for {format_duration(held_seconds)}, so this run is skipped. {advice}")
        elif not quiet or isinstance(exc, ParentLockDeadlock):
            print_error(str(exc))
        raise typer.Exit(EXIT_NOT_ACQUIRED) from exc
    except StoreUnavailable as exc:
        fail(exc, EXIT_STORE_UNAVAILABLE)


def hold_until(term: LeaseTerm, until: float, signals: SignalQueue) -> None:
    """Hold the lease until `until` (a `SystemClock` time), unless it is lost or a signal arrives first."""
    clock = SystemClock()
    with contextlib.suppress(typer.Exit):
        while not term.lost.is_set():
            left = until - clock.now()
            if left <= 0:
                return
            pause(signals, min(left, 0.25))
