"""`politics trigger`: run a job now, or backfill a tick, and report the result."""

import math
import signal
import time
from typing import Annotated

import typer

from discovery.signals import SignalQueue
from election import Register, look
from election.clock import SystemClock, wall_ms
from election.record import Record
from politics.cli import common
from politics.cli.common import ServersOption, StoreOption, open_store, print_error, print_wrapped, store_retry_policy
from politics.cli.durations import DURATION, duration
from politics.cli.schedules import parse_instant
from politics.ops.overview.control import send_trigger
from politics.ops.overview.row import lease_left
from politics.worker import slots
from politics.worker.agenda import TRIGGER, format_instant
from politics.worker.attempts import Attempts
from politics.worker.cron.ticks import FAILED, INTERRUPTED, RAN, RUNNING, Tick, read_note
from politics.worker.triggers import read_tick_trigger

POLL_SECONDS = 0.1
MAX_RETRY_SECONDS = 2.0
SLOW_START_SECONDS = 10.0
"""After this long, explain why a run may not have started."""
EXIT_NOT_FINISHED = 75
LOST_TRIGGER = "The store lost the group's record, and the trigger with it. Run the command again"


def trigger(
    group: Annotated[str, typer.Argument(metavar="GROUP", help="The name of the group, or SCHEDULER/JOB.")],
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
    tick: Annotated[
        str | None,
        typer.Option(help="Backfill: run with this past term.tick, e.g. 2026-01-01T03:00:00Z.", metavar="INSTANT"),
    ] = None,
) -> None:
    """Run a job now.

    The leader of GROUP runs the job once, after any running or due ones, even if the group is paused. If there is no
    leader, the next one runs it. The command waits and reports the result. Ctrl-C stops waiting but does not cancel
    the run.

    Exit status:
      0    the job succeeded, or with --wait 0 was requested
      1    the job failed, or GROUP cannot be triggered
      75   the job did not finish within --wait (not canceled)
      130  interrupted by Ctrl-C (not canceled)

    Example: politics trigger billing --servers localhost:11211
    """
    instant = None if tick is None else parse_instant(tick, "--tick")
    if instant is not None and instant > wall_ms():
        raise typer.BadParameter(f"--tick {tick!r} is in the future. Only past ticks can be backfilled")
    with open_store(store, servers) as register, SignalQueue(signal.SIGINT, signal.SIGTERM) as signals:
        trigger_id = send_trigger(register, group, instant)
        print_wrapped(f"triggered {group}")
        if wait != 0:
            raise typer.Exit(
                _TriggeredRun(register, group, trigger_id, signals, is_backfill=instant is not None).follow(wait)
            )


class _TriggeredRun:
    """Follows a triggered run through the group's record. `trigger_id` is the result of `send_trigger`."""

    def __init__(
        self, register: Register, group: str, trigger_id: str | int, signals: SignalQueue, *, is_backfill: bool
    ) -> None:
        self._register, self._group, self._trigger_id, self._signals = register, group, trigger_id, signals
        self._is_backfill, self._last_message = is_backfill, ""
        self._run: int | None = None
        """The tick or slot number of the run, once it has started."""
        self._earlier_success: int | None = None
        self._slow_at = SystemClock().now() + SLOW_START_SECONDS

    def follow(self, wait: float | None) -> int:
        """Report progress until the run finishes or `wait` seconds have passed, and return the exit code."""
        now = SystemClock().now
        end = math.inf if wait is None else now() + wait
        while True:
            retrying = store_retry_policy(self._signals, end, MAX_RETRY_SECONDS, self._report_outage)
            if (status := self._check_progress(retrying(look, self._register, self._group))) is not None:
                return status
            if now() >= end:
                what = "started" if self._run is None else "finished"
                print_error(f"The run has not {what} within {wait:g} s. It was not canceled")
                return EXIT_NOT_FINISHED
            common.pause(self._signals, min(POLL_SECONDS, max(0.0, end - now())))

    def _check_progress(self, record: Record | None) -> int | None:
        """Report any progress, and return the exit code if the run has finished."""
        if record and isinstance(self._trigger_id, int) and (slot := slots.read_note(record.note, 0.0, math.inf)):
            return self._check_slot(record, slot, self._trigger_id)
        if record and (tick := read_note(record.note)):
            return self._check_tick(record, tick)
        return _fail(LOST_TRIGGER)

    def _check_slot(self, record: Record, slot: slots.Slot, previous: int) -> int | None:
        if slot.number <= previous:
            return self._check_pending(record) if TRIGGER in record.orders else _fail(LOST_TRIGGER)
        self._run = self._run or slot.number
        if not slot.done:
            work, self._earlier_success = RUNNING, slot.succeeded or None
        elif slot.failures.count:
            work = FAILED
        else:  # a slot that was given up is done too, but records no new success
            work = INTERRUPTED if slot.succeeded == self._earlier_success else RAN
        return self._check_run(record, slot.number, f"iteration {slot.number}", work, slot.attempts)

    def _check_tick(self, record: Record, tick: Tick) -> int | None:
        if tick.trigger == self._trigger_id:
            if self._run is None and tick.at % 1000:
                self._run = tick.at
            return self._check_run(record, tick.at, format_instant(tick.term_tick), tick.work, tick.attempts)
        other, backfill = read_tick_trigger(record.orders.get(TRIGGER))
        if self._run is not None:
            return self._check_run(record, tick.at, "", tick.work, tick.attempts)
        if not other:
            return _fail(LOST_TRIGGER)
        if other != self._trigger_id:
            if self._is_backfill or backfill is not None:
                return _fail("Another trigger has replaced this one. See the worker's log for whether it ran")
            self._report("another trigger was sent since: the job runs once for both")
            self._trigger_id = other
        return self._check_pending(record)

    def _check_pending(self, record: Record) -> int | None:
        if not lease_left(record, time.time()):
            self._report("no leader right now: the next available worker will run it")
        elif SystemClock().now() > self._slow_at:
            self._report("still waiting: an earlier run is not finished, or the leader does not support this trigger")
        return None

    def _check_run(self, record: Record, run: int, label: str, work: str, attempts: Attempts) -> int | None:
        """Report the state of the latest `run`, which is the triggered one or a later one."""
        if run != self._run:
            self._report(f"{record} ran it, but a later run has started: see the log for the result")
            return 0
        if work == RUNNING:
            self._report(f"{record} is running it as {label}")
        elif attempts.retry_ms:
            self._report(f"attempt {attempts.number} failed: waiting for the retry")
        elif work == RAN:
            self._report(f"{record} finished it as {label}")
            return 0
        else:
            outcome = "failed" if work == FAILED else "was interrupted"
            return _fail(f"{record} ran it as {label}, and it {outcome}. See the worker's log")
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


def _fail(message: str) -> int:
    print_error(message)
    return 1
