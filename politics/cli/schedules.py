"""`politics next`, `trigger`, `pause` and `resume`: show a schedule, and give orders to the group that follows it."""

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
from election.durations import to_seconds
from election.record import Record
from politics.cli import common
from politics.cli.common import (
    ServersOption,
    StoreOption,
    aligned,
    complain,
    out,
    register_of,
    same_store,
    say,
    span,
    when_the_store_answers,
)
from politics.cli.durations import DURATION, duration
from politics.cli.run import load, saying_whose_error
from politics.ops.overview.control import give_orders
from politics.ops.overview.row import lease_left
from politics.scheduling.scheduler import Scheduler
from politics.sharding.shard_worker import ShardWorker
from politics.worker.agenda import PAUSED, TRIGGER, format_instant
from politics.worker.cron.schedule import YEAR_9999_MS, Cron, to_datetime
from politics.worker.cron.ticks import FAILED, INTERRUPTED, RAN, RUNNING, TickPolicy, read_note

LOOK = 0.1
"""Seconds between two looks at the record."""
LONGEST = 2.0
"""The most seconds between two looks while the store does not answer."""
NOT_YET = 75
"""The exit status of `politics trigger` if the work has not ended within `--wait`."""

ENDS = {FAILED: "failed", INTERRUPTED: "was interrupted"}

GroupArgument = Annotated[str, typer.Argument(metavar="GROUP", help="The group of the workers.")]


def next(  # noqa: A001 (this is what the command is called)
    target: Annotated[
        str,
        typer.Argument(
            metavar="TARGET",
            help="A worker or Scheduler, path/to/file.py:NAME or package.module:NAME; or a cron expression in quotes.",
        ),
    ],
    number: Annotated[int, typer.Option("-n", "--number", help="How many.", metavar="NUMBER", min=1, max=10_000)] = 5,
    after: Annotated[
        str | None,
        typer.Option(help="Begin after this one: 2026-11-24T03:00:00Z.", metavar="INSTANT", show_default="now"),
    ] = None,
    timezone: Annotated[
        str | None,
        typer.Option(help="The time zone of a cron expression.", metavar="NAME", show_default="UTC"),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON array of instants in UTC.")] = False,
) -> None:
    """Show the next ticks of a schedule.

    Each has one line: the time in the schedule's zone, the instant in UTC, and how long it is until then. For the jobs
    of a Scheduler the name of the job follows.

    If a schedule does something that people often do not expect, a line on standard error says so.

    The command imports the worker's class and makes a worker, as `politics run` does. It does not ask the store.

    Example: politics next "0 3 * * 1-5" --timezone Europe/Berlin
    """
    begin = _instant(after) if after is not None else wall_ms()
    schedules = _schedules_of(target, timezone)
    for rules in schedules:
        for surprise in rules.schedule.surprises:
            complain(f"{rules.group}: {surprise}")
    each = [_ticks(rules, begin) for rules in schedules]
    found = list(itertools.islice(heapq.merge(*each, key=lambda pair: pair[0]), number))
    if as_json:
        out.print(json.dumps([format_instant(tick) for tick, _ in found]))
        return
    several = len(schedules) > 1
    for line in aligned([_row(tick, rules, named=several) for tick, rules in found]) if found else ():
        out.print(line)
    if len(found) < number:
        say("there are no more")
    for rules in schedules:
        if rules.jitter:
            whose = f"each of {rules.group}" if several else "each"
            say(f"{whose} begins up to {rules.jitter / 1000:g} s later: that is the jitter")


def _ticks(rules: TickPolicy, begin: int) -> Iterator[tuple[int, TickPolicy]]:
    """Yield the ticks after that instant, each with its rules."""
    return (
        (tick, rules) for tick in itertools.takewhile(lambda tick: tick < YEAR_9999_MS, rules.schedule.after(begin))
    )


def _instant(text: str) -> int:
    """Return an instant that was typed, in milliseconds since 1970."""
    try:
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is None:
            whole = moment.isoformat()
            raise typer.BadParameter(
                f"--after {text!r} does not say in which time zone: write {whole}Z for UTC, or {whole}+01:00"
            )
        instant = math.floor(moment.timestamp() * 1000)
    except (ValueError, OverflowError) as exc:
        raise typer.BadParameter(f"--after {text!r} is no instant; write it as in 2026-11-24T03:00:00Z") from exc
    if not 0 <= instant < YEAR_9999_MS:
        raise typer.BadParameter(f"--after {text!r} must be from 1970 to 9998")
    return instant


def _schedules_of(target: str, timezone: str | None) -> list[TickPolicy]:
    """Return the schedules of a target: of a cron expression, of a worker, or of each job of a scheduler.

    Raises:
        BadPolicy: the expression or the zone is wrong.
        typer.BadParameter: there is no such class, or it has no schedule.
    """
    if ":" not in target and (" " in target.strip() or target.startswith("@")):
        return [TickPolicy(target, Cron(target, timezone or "UTC"))]
    if timezone is not None:
        raise typer.BadParameter("--timezone is for a cron expression; the class of a worker says its own")
    os.environ.setdefault("POLITICS_STORE", "memory://")  # otherwise a worker without a store would be warned
    with saying_whose_error(target):
        found = load(target)
        worker = found if isinstance(found, Scheduler) else found()
    if isinstance(worker, Scheduler):
        if not worker.jobs:
            raise typer.BadParameter(f"{target} has no jobs: write @jobs.cron(...) above a function")
        return [job.rules for job in worker.jobs.values()]
    if isinstance(worker, ShardWorker):
        raise typer.BadParameter(f"{target} has no schedule: it works on its shards all the time")
    if (rules := worker._tick_rules) is None:
        raise typer.BadParameter(
            f"{target} has no schedule: it works every {to_seconds(worker.iteration_length, 'iteration_length'):g} s, "
            "from when its first leader began"
        )
    return [rules]


def _row(tick: int, rules: TickPolicy, *, named: bool) -> tuple[str, ...]:
    """Return a line for people: the tick in the schedule's time zone, in UTC, how long until then, and the job."""
    there = to_datetime(tick).astimezone(rules.schedule.zone)
    millis = f"{there:.%f}"[:4] if tick % 1000 else ""
    left = (tick - wall_ms()) / 1000
    away = f"in {span(left)}" if left >= 0 else f"{span(-left)} ago"
    return f"{there:%a %Y-%m-%d %H:%M:%S}{millis} {there:%Z}", format_instant(tick), away, *[rules.group] * named


def pause(group: GroupArgument, store: StoreOption = None, servers: ServersOption = None) -> None:
    """Let GROUP skip its ticks or slots, until `politics resume`.

    The order is kept in the group's record, and each leader carries it on. The leader finds it within a second or two.
    What comes due meanwhile is skipped, with an event and a line in the log, and is not made up for. Work that runs
    continues, but an interrupted run is skipped instead of rerun. `politics trigger` works all the same.

    If the store loses the record, running workers restore the pause.
    """
    with register_of(store, servers) as register:
        if give_orders(register, group, {PAUSED: True}).get(PAUSED):
            say(f"{group} is paused already")
        else:
            again = f"politics resume {quote(group)}{same_store(store, servers)}"
            say(f"{group} is paused: what comes due is skipped, until you say: {again}")


def resume(group: GroupArgument, store: StoreOption = None, servers: ServersOption = None) -> None:
    """Let GROUP go on after `politics pause`.

    The leader finds the order within a second or two. What was skipped is not made up for.
    """
    with register_of(store, servers) as register:
        if give_orders(register, group, {PAUSED: None}).get(PAUSED):
            say(f"{group} goes on with what comes due next")
        else:
            say(f"{group} is not paused")


def trigger(
    group: GroupArgument,
    store: StoreOption = None,
    servers: ServersOption = None,
    wait: Annotated[
        float | None,
        typer.Option(
            help="How long to wait until it has ended; 0: only order it.",
            metavar=DURATION,
            parser=duration(),
            show_default="as long as it takes",
        ),
    ] = None,
) -> None:
    """Let the leader of GROUP run the work of its schedule now, once.

    The order is kept in the group's record. Whoever leads carries it out once, also while the group is paused: after
    the work that runs, and after ticks that are due. If nobody leads, the next leader does.

    The command says who runs the work, waits for the end, and says how it ended. Ctrl-C ends the waiting, and takes
    nothing back.

    Exit status:
      0    the work ran; with --wait 0, it is ordered
      1    the work failed, or GROUP cannot be given the order
      75   the work has not ended within --wait; the order stays
      130  Ctrl-C ended the waiting; the order stays

    Example: politics trigger billing --servers 10.0.0.5:11211
    """
    if wait is not None and not 0 <= wait < math.inf:
        raise typer.BadParameter(f"must be a number of seconds, not {wait!r}", param_hint="--wait")
    identity = secrets.token_hex(4)
    with register_of(store, servers) as register, SignalQueue(signal.SIGINT, signal.SIGTERM) as signals:
        give_orders(register, group, {TRIGGER: identity}, scheduled=True)
        say(f"ordered that {group} runs now")
        if wait != 0:
            raise typer.Exit(_Run(register, group, identity, signals).follow(wait))


class _Run:
    """Follows a run that was ordered, by what the record says, until it has ended."""

    def __init__(self, register: Register, group: str, identity: str, signals: SignalQueue) -> None:
        self._register, self._group, self._identity, self._signals = register, group, identity, signals
        self._told = ""
        self._tick: int | None = None

    def follow(self, wait: float | None) -> int:
        """Print what happens, for `wait` seconds at most (None: until the run has ended); return the exit status."""
        now = SystemClock().now
        end = math.inf if wait is None else now() + wait
        while True:
            answer = when_the_store_answers(self._signals, end, LONGEST, self._complain)
            if (status := self._look(answer(look, self._register, self._group))) is not None:
                return status
            if now() >= end:
                what = "carried out" if self._tick is None else "finished"
                complain(f"it was not {what} within {wait:g} s; the order stays")
                return NOT_YET
            common.pause(self._signals, min(LOOK, max(0.0, end - now())))

    def _look(self, record: Record | None) -> int | None:
        """Print what is new in the record; return the exit status if the run has ended."""
        tick = read_note(record.note) if record else None
        if record is None or tick is None:
            complain("the order was lost together with the record: say it again")
            return 1
        if tick.trigger != self._identity:
            return self._wait_for_its_turn(record)
        if self._tick is None and tick.at % 1000:
            self._tick = tick.at
        if tick.at != self._tick:
            self._say(f"{record} has run it; a later tick has followed, so see the log for how it ended")
            return 0
        if tick.work == RUNNING:
            self._say(f"{record} runs it as {format_instant(tick.at)}")
            return None
        if tick.work == RAN:
            self._say(f"{record} has run it as {format_instant(tick.at)}")
            return 0
        complain(f"{record} ran it as {format_instant(tick.at)}, and it {ENDS[tick.work]}: the log says why")
        return 1

    def _wait_for_its_turn(self, record: Record) -> int | None:
        other = record.orders.get(TRIGGER)
        if not isinstance(other, str):
            complain("the order was lost together with the record: say it again")
            return 1
        if other != self._identity:
            self._say("somebody else has ordered the same since, and the work runs once for both")
            self._identity = other
        if not lease_left(record, time.time()):
            self._say("nobody leads now: the next leader carries it out")
        return None

    def _say(self, news: str) -> None:
        """Print a line, unless it was the last one."""
        if news != self._told:
            say(news)
        self._told = news

    def _complain(self, news: str) -> None:
        """Print once that the store does not answer."""
        if self._told != "silence":
            complain(news)
        self._told = "silence"
