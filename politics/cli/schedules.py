"""`politics next`, `trigger`, `pause` and `resume`: preview a schedule, and control the group that runs it."""

import heapq
import itertools
import json
import math
import os
import secrets
import signal
import time
from collections.abc import Iterator
from datetime import datetime
from shlex import quote
from typing import Annotated

import typer

from discovery.signals import SignalQueue
from election import Register, look
from election.clock import SystemClock, wall_ms
from election.durations import format_duration, to_seconds
from election.record import Record
from politics.cli import common
from politics.cli.common import (
    ServersOption,
    StoreOption,
    aligned,
    open_store,
    out,
    print_error,
    print_wrapped,
    store_options,
    store_retry_policy,
)
from politics.cli.durations import DURATION, duration
from politics.cli.run import load, reporting_user_errors
from politics.ops.overview.control import send_commands
from politics.ops.overview.row import lease_left
from politics.scheduling.scheduler import Scheduler
from politics.sharding.shard_worker import ShardWorker
from politics.worker.agenda import PAUSED, TRIGGER, format_instant
from politics.worker.cron.schedule import YEAR_9999_MS, Cron, to_datetime
from politics.worker.cron.ticks import FAILED, INTERRUPTED, RAN, RUNNING, TickPolicy, read_note

POLL_SECONDS = 0.1
MAX_RETRY_SECONDS = 2.0
EXIT_NOT_FINISHED = 75
LOST_TRIGGER = "The store lost the group's record, and the trigger with it. Run the command again"

OUTCOME_TEXTS = {FAILED: "failed", INTERRUPTED: "was interrupted"}

GroupArgument = Annotated[str, typer.Argument(metavar="GROUP", help="The name of the group.")]


def next(  # noqa: A001 - the command's name
    target: Annotated[
        str,
        typer.Argument(
            metavar="TARGET",
            help="A quoted cron expression, or a worker or Scheduler as for `politics run`.",
        ),
    ],
    number: Annotated[
        int, typer.Option("-n", "--number", help="How many ticks to show.", metavar="NUMBER", min=1, max=10_000)
    ] = 5,
    after: Annotated[
        str | None,
        typer.Option(help="Start after this time, e.g. 2026-11-24T03:00:00Z.", metavar="INSTANT", show_default="now"),
    ] = None,
    timezone: Annotated[
        str | None,
        typer.Option(help="The time zone of a cron expression.", metavar="NAME", show_default="UTC"),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print a JSON array of UTC times.")] = False,
) -> None:
    """Preview a schedule.

    Prints one line per tick: local time, UTC, time remaining and, for a Scheduler, the job's name. Common cron pitfalls
    are reported on stderr.

    A worker class is imported and instantiated as by `politics run`, but the store is not contacted.

    Example: politics next "0 3 * * 1-5" --timezone Europe/Berlin
    """
    begin = _parse_instant(after) if after is not None else wall_ms()
    schedules = _schedules_of(target, timezone)
    for rules in schedules:
        for pitfall in rules.schedule.surprises:
            print_error(f"{rules.group}: {pitfall}")
    streams = [_ticks(rules, begin) for rules in schedules]
    found = list(itertools.islice(heapq.merge(*streams, key=lambda pair: pair[0]), number))
    if as_json:
        out.print(json.dumps([format_instant(tick) for tick, _ in found]))
        return
    several = len(schedules) > 1
    for line in aligned([_row(tick, rules, named=several) for tick, rules in found]) if found else ():
        out.print(line)
    if len(found) < number:
        print_wrapped("no more ticks")
    for rules in schedules:
        if rules.jitter:
            subject = f"each run of {rules.group}" if several else "each run"
            print_wrapped(f"jitter delays {subject} by up to {rules.jitter / 1000:g} s")


def _ticks(rules: TickPolicy, begin: int) -> Iterator[tuple[int, TickPolicy]]:
    return (
        (tick, rules) for tick in itertools.takewhile(lambda tick: tick < YEAR_9999_MS, rules.schedule.after(begin))
    )


def _parse_instant(text: str) -> int:
    """Parse `--after` into Unix milliseconds."""
    try:
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is None:
            whole = moment.isoformat()
            raise typer.BadParameter(
                f"--after {text!r} has no time zone. Use {whole}Z for UTC, or an offset such as {whole}+01:00"
            )
        instant = math.floor(moment.timestamp() * 1000)
    except (ValueError, OverflowError) as exc:
        raise typer.BadParameter(f"--after {text!r} is not an ISO 8601 time such as 2026-11-24T03:00:00Z") from exc
    if not 0 <= instant < YEAR_9999_MS:
        raise typer.BadParameter(f"--after {text!r} must be in the years 1970 to 9998")
    return instant


def _schedules_of(target: str, timezone: str | None) -> list[TickPolicy]:
    """Return the schedule of a cron expression or worker, or one schedule per job of a scheduler.

    Raises:
        BadPolicy: the expression or time zone is invalid.
        typer.BadParameter: the target does not exist or has no schedule.
    """
    if ":" not in target and (" " in target.strip() or target.startswith("@")):
        return [TickPolicy(target, Cron(target, timezone or "UTC"))]
    if timezone is not None:
        raise typer.BadParameter("--timezone applies only to a cron expression. Set `timezone` in the worker's class")
    os.environ.setdefault("POLITICS_STORE", "memory://")  # avoids the warning about the default store
    with reporting_user_errors(target):
        found = load(target)
        worker = found if isinstance(found, Scheduler) else found()
    if isinstance(worker, Scheduler):
        if not worker.jobs:
            raise typer.BadParameter(f"{target} has no jobs. Decorate a function with @jobs.cron(...)")
        return [job.rules for job in worker.jobs.values()]
    if isinstance(worker, ShardWorker):
        raise typer.BadParameter(f"{target} has no schedule: a ShardWorker runs continuously")
    if (rules := worker._tick_rules) is None:
        raise typer.BadParameter(
            f"{target} has no schedule: it runs every {to_seconds(worker.iteration_length, 'iteration_length'):g} s, "
            "counted from its first election"
        )
    return [rules]


def _row(tick: int, rules: TickPolicy, *, named: bool) -> tuple[str, ...]:
    """Return a tick's cells: local time, UTC, time remaining and, if `named`, the job."""
    local_time = to_datetime(tick).astimezone(rules.schedule.zone)
    millis = f"{local_time:.%f}"[:4] if tick % 1000 else ""
    left = (tick - wall_ms()) / 1000
    relative = f"in {format_duration(left)}" if left >= 0 else f"{format_duration(-left)} ago"
    return (
        f"{local_time:%a %Y-%m-%d %H:%M:%S}{millis} {local_time:%Z}",
        format_instant(tick),
        relative,
        *[rules.group] * named,
    )


def pause(group: GroupArgument, store: StoreOption = None, servers: ServersOption = None) -> None:
    """Pause a group.

    GROUP skips its ticks or iterations until `politics resume`. The leader notices within a second or two. Skipped runs
    are logged and not caught up. A running job continues, but is not rerun if it is interrupted. `politics trigger`
    still works.

    The pause survives failovers. If the store loses it, running workers restore it.
    """
    with open_store(store, servers) as register:
        if send_commands(register, group, {PAUSED: True}).get(PAUSED):
            print_wrapped(f"{group} is already paused")
        else:
            again = f"politics resume {quote(group)}{store_options(store, servers)}"
            print_wrapped(f"{group} is paused. To resume it, run: {again}")


def resume(group: GroupArgument, store: StoreOption = None, servers: ServersOption = None) -> None:
    """Resume a paused group.

    The leader notices within a second or two. Skipped runs are not caught up.
    """
    with open_store(store, servers) as register:
        if send_commands(register, group, {PAUSED: None}).get(PAUSED):
            print_wrapped(f"{group} is resumed")
        else:
            print_wrapped(f"{group} is not paused")


def trigger(
    group: GroupArgument,
    store: StoreOption = None,
    servers: ServersOption = None,
    wait: Annotated[
        float | None,
        typer.Option(
            help="How long to wait for the run to finish. 0 returns immediately.",
            metavar=DURATION,
            parser=duration(infinite=False),
            show_default="forever",
        ),
    ] = None,
) -> None:
    """Run a scheduled job now.

    The leader of GROUP runs the job once, after any running or due ticks, even if the group is paused. If there is no
    leader, the next one runs it. The command waits and reports the result. Ctrl-C stops waiting but does not cancel
    the run.

    Exit status:
      0    the job succeeded, or with --wait 0 was requested
      1    the job failed, or GROUP cannot be triggered
      75   the job did not finish within --wait (not canceled)
      130  interrupted by Ctrl-C (not canceled)

    Example: politics trigger billing --servers localhost:11211
    """
    identity = secrets.token_hex(4)
    with open_store(store, servers) as register, SignalQueue(signal.SIGINT, signal.SIGTERM) as signals:
        send_commands(register, group, {TRIGGER: identity}, scheduled=True)
        print_wrapped(f"triggered {group}")
        if wait != 0:
            raise typer.Exit(_TriggeredRun(register, group, identity, signals).follow(wait))


class _TriggeredRun:
    """Follows a triggered run through the group's record."""

    def __init__(self, register: Register, group: str, identity: str, signals: SignalQueue) -> None:
        self._register, self._group, self._identity, self._signals = register, group, identity, signals
        self._last_message = ""
        self._tick: int | None = None

    def follow(self, wait: float | None) -> int:
        """Report progress until the run finishes or `wait` seconds have passed, and return the exit code."""
        now = SystemClock().now
        end = math.inf if wait is None else now() + wait
        while True:
            retrying = store_retry_policy(self._signals, end, MAX_RETRY_SECONDS, self._report_outage)
            if (status := self._check_progress(retrying(look, self._register, self._group))) is not None:
                return status
            if now() >= end:
                what = "started" if self._tick is None else "finished"
                print_error(f"The run has not {what} within {wait:g} s. It was not canceled")
                return EXIT_NOT_FINISHED
            common.pause(self._signals, min(POLL_SECONDS, max(0.0, end - now())))

    def _check_progress(self, record: Record | None) -> int | None:
        """Report any progress, and return the exit code if the run has finished."""
        tick = read_note(record.note) if record else None
        if record is None or tick is None:
            print_error(LOST_TRIGGER)
            return 1
        if tick.trigger != self._identity:
            return self._check_pending(record)
        if self._tick is None and tick.at % 1000:
            self._tick = tick.at
        if tick.at != self._tick:
            self._report(f"{record} ran it, but a later tick has started: see the log for the result")
            return 0
        if tick.work == RUNNING:
            self._report(f"{record} is running it as {format_instant(tick.at)}")
            return None
        if tick.work == RAN:
            self._report(f"{record} finished it as {format_instant(tick.at)}")
            return 0
        print_error(
            f"{record} ran it as {format_instant(tick.at)}, and it {OUTCOME_TEXTS[tick.work]}. See the worker's log"
        )
        return 1

    def _check_pending(self, record: Record) -> int | None:
        other = record.orders.get(TRIGGER)
        if not isinstance(other, str):
            print_error(LOST_TRIGGER)
            return 1
        if other != self._identity:
            self._report("another trigger was sent since: the job runs once for both")
            self._identity = other
        if not lease_left(record, time.time()):
            self._report("no leader: the next leader will run it")
        return None

    def _report(self, message: str) -> None:
        """Print a line unless it repeats the previous one."""
        if message != self._last_message:
            print_wrapped(message)
        self._last_message = message

    def _report_outage(self, message: str) -> None:
        """Report a store outage once."""
        if self._last_message != "silence":
            print_error(message)
        self._last_message = "silence"
