"""`LeaseStatus`: everything that a lease record says about its job. Pure."""

import enum
import math
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from election.locks.rules import RESIGN_REQUESTED_KEY, SHARERS_KEY, inherited_metadata
from election.record import PAUSED, Record, State, is_retired
from politics.worker import slots
from politics.worker.attempts import Attempts, read_attempts
from politics.worker.cron import state as ticks
from politics.worker.cron.schedule import YEAR_9999_MS
from politics.worker.run_age import read_run_age
from politics.worker.slots import Failures
from politics.worker.triggers import ABANDONED, AbandonedJob, cancels, read_abandoned, read_tick_trigger, triggers_after


class JobKind(enum.StrEnum):
    """What uses a lease. It decides when the lease needs a leader."""

    INTERVAL = "interval"
    SCHEDULE = "schedule"
    CONTINUOUS = "continuous"
    """A job that has no separate runs, such as a shard, `run_while_leading` or Celery beat."""
    LOCK = "lock"
    UNKNOWN = "unknown"
    """The record is missing, or no leader has written it yet."""


class LeaseState(enum.StrEnum):
    """Whether a lease has a leader, and if not, why. These are JSON values."""

    LED = "led"
    SILENT = "silent"
    """The leader has stopped renewing the lease."""
    OPEN = "open"
    """The leader has released it."""
    VACANT = "vacant"
    """A worker found no record, and waits in case the store has lost one."""
    RESTORED = "restored"
    """The record comes from a backup."""
    MISSING = "unknown"


class Process(NamedTuple):
    """A process on a host. It is displayed as `host:pid`."""

    host: str
    pid: int

    def __str__(self) -> str:
        return f"{self.host}:{self.pid}"


class Trigger(NamedTuple):
    """An operator's request for a run that has not started. `backfill` is the tick to run, in Unix milliseconds."""

    backfill: int | None = None


@dataclass(frozen=True, slots=True)
class LeaseStatus:
    """One lease at one moment. Times are Unix times in seconds, unless the name ends in `_ms`.

    Attributes:
        name: the lease's name.
        written: when the record was written or found missing, on the observer's clock.
        holder: the process that holds the lease, or held it until it stopped renewing.
        ttl: the length of the lease in seconds.
        work: the state of the current or last run, as stored: one of `ticks.STATES`, or `done` for an iteration.
        latest: the state of the last run that was not a backfill, one of `ticks.STATES`.
        iteration: the number of the current iteration.
        tick_ms: the current or last tick.
        backfill: whether that tick is a backfill.
        next_tick_ms: the next tick, according to the last leader's schedule.
        due: when the next iteration or tick should start, including jitter.
        retry_at: when the pending retry is due.
        started: when the unfinished run started; None if there is none, or an older release runs it.
        failures: the consecutive failures, interruptions and dropped runs, across leaders.
        attempts: the unsuccessful attempts at the current iteration or tick.
        succeeded: when the last successful run started; 0 if none is recorded.
        paused_since: None if the job is not paused, or an older release has paused it.
        canceled: whether an operator has asked the current or last run to stop.
        abandoned: a canceled job that is not known to have ended. Its process may have been killed since.
        retired: whether `politics forget` has retired the job.
        scheduler: the name of the job's `Scheduler`, if the record says so.
        announces: whether the record says that its writer can be discovered while it is alive.
    """

    name: str
    written: float
    state: LeaseState = LeaseState.MISSING
    kind: JobKind = JobKind.UNKNOWN
    holder: Process | None = None
    fence: int = 0
    ttl: float = 0.0
    work: str | None = None
    latest: str = ticks.NONE
    iteration: int | None = None
    tick_ms: int | None = None
    backfill: bool = False
    next_tick_ms: int | None = None
    due: float | None = None
    retry_at: float | None = None
    started: float | None = None
    failures: Failures = field(default=Failures())
    attempts: Attempts = field(default=Attempts())
    succeeded: float = 0.0
    paused: bool = False
    paused_since: int | None = None
    trigger: Trigger | None = None
    canceled: bool = False
    abandoned: AbandonedJob | None = None
    retired: bool = False
    scheduler: str = ""
    announces: bool = False

    @property
    def leader(self) -> Process | None:
        """The process that holds the lease, unless it has expired."""
        return self.holder if self.state is LeaseState.LED else None

    @property
    def has_runs(self) -> bool:
        """Whether the job runs in iterations or ticks."""
        return self.kind in (JobKind.INTERVAL, JobKind.SCHEDULE)

    @property
    def is_held_between_runs(self) -> bool:
        """Whether the record says that it is a scheduled `TokenWorker`'s. A live one would hold the lease."""
        return self.announces and not self.scheduler

    @property
    def unfinished(self) -> bool:
        """Whether a run has started and not ended. Without a leader, it was interrupted."""
        return self.work == ticks.RUNNING

    @property
    def running(self) -> bool:
        """Whether the job is running now. A job that has no separate runs is running while it has a leader."""
        return self.leader is not None and (self.unfinished or not self.has_runs)

    @property
    def pending_retry(self) -> float | None:
        """When the last run will be retried; None if it will not, e.g. because it was canceled."""
        return None if self.paused or self.canceled else self.retry_at

    @property
    def next_run(self) -> float | None:
        """When the next run or retry is due; None if that is unknown or the job is paused."""
        due = self.pending_retry or self.due
        return due if due and 0 < due < YEAR_9999_MS / 1000 and not self.paused else None


def read_status(name: str, record: Record | None, written: float, now: float) -> LeaseStatus:
    """Interpret a lease's record. `written` is when it was written, or found missing, on the same clock as `now`."""
    if record is None:
        return LeaseStatus(name, written)
    pause = record.orders.get(PAUSED)
    run_age = read_run_age(record.note)
    status = LeaseStatus(
        name,
        written,
        state=_read_state(record, now - written),
        holder=Process(record.host, record.pid) if record.state is State.HELD else None,
        fence=record.fence,
        ttl=record.ttl,
        started=None if run_age is None else written - run_age,
        failures=slots.read_failures(record.note),
        attempts=read_attempts(record.note),
        succeeded=slots.read_success(record.note) / 1000,
        paused=bool(pause),
        paused_since=pause if type(pause) is int and 0 < pause < YEAR_9999_MS // 1000 else None,
        abandoned=read_abandoned(record.orders.get(ABANDONED)),
        retired=is_retired(record),
    )
    if slot := slots.read_note(record.note, written, math.inf):
        return _with_slot(status, slot, record)
    if tick := ticks.read_note(record.note):
        return _with_owner(_with_tick(status, tick, record), tick.owner)
    return _without_runs(status, record)


def _read_state(record: Record, age: float) -> LeaseState:
    if record.foreign:
        return LeaseState.RESTORED
    if record.state is not State.HELD:
        return LeaseState(record.state.value)
    return LeaseState.LED if age < record.ttl else LeaseState.SILENT


def _with_slot(status: LeaseStatus, slot: slots.Slot, record: Record) -> LeaseStatus:
    succeeded = status.succeeded
    if not succeeded and slot.done and not slot.failures.count and not status.paused:
        succeeded = min(record.at_ms, slots.FAR_MS) / 1000  # older releases do not record the start of a run
    is_triggered = triggers_after(record.orders.get("trigger"), slot.number)
    return replace(
        status,
        kind=JobKind.INTERVAL,
        work=slots.DONE if slot.done else slots.RUNNING,
        latest=ticks.RAN if slot.done else ticks.RUNNING,
        iteration=slot.number,
        due=slot.ends,
        retry_at=slot.retry_at if slot.attempts.retry_ms else None,
        succeeded=succeeded,
        trigger=Trigger() if is_triggered else None,
        canceled=cancels(record.orders.get("cancel"), slot.number),
    )


def _with_tick(status: LeaseStatus, tick: ticks.Tick, record: Record) -> LeaseStatus:
    succeeded = status.succeeded
    if not succeeded and tick.work == ticks.RAN and tick.backfill is None:
        succeeded = tick.at / 1000  # older releases do not record the start of a run
    trigger_id, backfill = read_tick_trigger(record.orders.get("trigger"))
    is_triggered = trigger_id not in ("", tick.trigger)
    return replace(
        status,
        kind=JobKind.SCHEDULE,
        work=tick.work,
        latest=tick.latest_work,
        tick_ms=None if tick.work == ticks.NONE else tick.term_tick,
        backfill=tick.backfill is not None,
        next_tick_ms=tick.following,
        due=tick.due / 1000 if tick.due else None,
        retry_at=tick.attempts.retry_ms / 1000 or None,
        succeeded=succeeded,
        trigger=Trigger(backfill) if is_triggered else None,
        canceled=cancels(record.orders.get("cancel"), tick.at),
    )


def _with_owner(status: LeaseStatus, length: int) -> LeaseStatus:
    """Add what `Tick.owner` says: the length of the name under which the writer announces itself."""
    owner, rest = status.name[:length], status.name[length:]
    if owner.strip() and rest.startswith("/"):
        return replace(status, announces=True, scheduler=owner)
    return replace(status, announces=length == len(status.name))


def _without_runs(status: LeaseStatus, record: Record) -> LeaseStatus:
    """Tell a lock from a continuous job, which has metadata of its own."""
    if lock_runs := inherited_metadata(record):
        return replace(status, kind=JobKind.LOCK, succeeded=min(max(lock_runs.values()), slots.FAR_MS) / 1000)
    if record.note.keys() - {RESIGN_REQUESTED_KEY, SHARERS_KEY}:
        return replace(status, kind=JobKind.CONTINUOUS)
    return status if record.state is State.VACANT else replace(status, kind=JobKind.LOCK)
