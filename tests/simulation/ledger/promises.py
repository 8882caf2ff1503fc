"""The runs that the manual promises or allows, given a story's events, commands and earlier runs."""

import math
from dataclasses import dataclass, replace

from tests.simulation.ledger.excuses import Excuse
from tests.simulation.ledger.story import BACKOFF_SECONDS, DAY_SECONDS, Command, Event, Run
from tests.simulation.ledger.timeline import (
    LEASE_SECONDS,
    PROMPT_SECONDS,
    RECOVERY_SECONDS,
    STOP_SECONDS,
    Span,
    Timeline,
    recovery,
)

POLL_SECONDS = 0.5
"""How much later than the leader a standby learns what is in the record."""
RENEWAL_SECONDS = LEASE_SECONDS / 3
DOUBT_SECONDS = 60
"""After a loss of data, "skip" also drops the ticks that are due this long after the next election."""
MAX_CRASHES = 5
TRIGGERS = ("trigger", "backfill")


@dataclass(frozen=True)
class Promise:
    """A run that must start in `window`, unless there is an `excuse`.

    Args:
        kind: "regular", "rerun", "retry", "trigger" or "backfill".
        due: when it is due. That is a range if the owner cannot know it exactly.
        deadline: when it must have started.
        tick: the range in which its `term.tick` lies, if the job has ticks.
        excuse: why it need not happen.
        only_because: why it may happen at all, if the manual normally rules it out.
        postponed_because: why it may be due later than usual.
        is_ruled_out: whether it must not happen. Such a regular run only marks the time of day.
        is_backfill: whether it is a backfill, or repeats one.
        crashes: how often its earlier attempts have crashed.
    """

    kind: str
    due: Span
    deadline: float
    tick: Span | None = None
    excuse: Excuse | None = None
    only_because: Excuse | None = None
    postponed_because: Excuse | None = None
    is_ruled_out: bool = False
    is_backfill: bool = False
    crashes: int = 0

    @property
    def window(self) -> Span:
        return Span(self.due.start, self.deadline)

    def has_tick(self, run: Run) -> bool:
        return self.tick is None or self.tick.has(run.tick)

    def excused(self, excuse: Excuse, *, when: bool) -> "Promise":
        """Return this promise with an excuse, if that applies and it has none yet."""
        return replace(self, excuse=excuse) if when and not self.excuse else self


class Promises:
    """Derives the promises of one story."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._story = timeline.story
        self._job = timeline.story.job

    # Regular runs.

    def first_regular(self) -> Promise:
        start = self._story.start
        if self._job.has_ticks:
            return self._tick(math.ceil(start / DAY_SECONDS) * DAY_SECONDS)
        return self._iteration(Span(start, start))

    def next_regular(self, last: Promise, run: Run | None) -> Promise:
        """Return the regular run after `last`, which `run` has kept, if any."""
        if self._job.has_ticks:
            return self._tick(last.due.start + DAY_SECONDS)

        # 1. The run shows when its iteration began.
        earliest, latest = last.due
        if run:
            latest = min(latest, run.start)
            if last.only_because is Excuse.FORGOTTEN or not self._timeline.is_held_up(run.start):
                earliest = max(earliest, run.start - self._timeline.tolerance(run.start))

        # 2. The next one begins a day later, but events can postpone it.
        due = Span(earliest + DAY_SECONDS, latest + DAY_SECONDS + POLL_SECONDS)
        postponed_because = None if run else last.postponed_because
        for event in self._story.events:
            if recovery(event).overlaps(Span(earliest, due.end)) or self._is_nearly_over(event, due):
                seconds, excuse = self._postponement(event, due)
                due = Span(due.start, due.end + seconds)
                postponed_because = excuse or postponed_because

        # 3. A group that has forgotten everything begins again.
        since = run.start if run else last.due.start
        for moment in self._timeline.forgotten:
            if since < moment < due.start:
                first = self._iteration(Span(moment, self._timeline.recovered(moment)))
                return replace(first, only_because=Excuse.FORGOTTEN)
        return replace(self._iteration(due), postponed_because=postponed_because)

    def _postponement(self, event: Event, due: Span) -> tuple[float, Excuse | None]:
        """Return by how many seconds an event may move the later iterations, and why."""
        if self._is_nearly_over(event, due):
            return self._timeline.recovered(event.start) - due.start, Excuse.NOT_RESTORED
        # A new worker counts the time that is left from its own first read of the record.
        record_age = event.end - self._timeline.last_calm(event.start) + RENEWAL_SECONDS
        if not event.before & event.after and event.kind != "rolling_deployment":
            return record_age, Excuse.POSTPONED_BY_DOWNTIME
        is_in_a_failover = event.kind == "reboot" or self._timeline.last_calm(event.start) < event.start
        if event.after - event.before and is_in_a_failover:
            return min(record_age, RECOVERY_SECONDS + STOP_SECONDS + RENEWAL_SECONDS), Excuse.POSTPONED_BY_NEWCOMER
        return POLL_SECONDS * max(1, len(event.after - event.before)), None

    def _is_nearly_over(self, event: Event, next_due: Span) -> bool:
        """Return whether an event lost the record of an iteration that was over by the next election.

        An iteration that is still being retried may have been over for long.
        """
        if not self._may_cost_the_lease(event):
            return False
        waiting = Span(next_due.start, self._timeline.deadline(next_due.end))
        return self._until_recovered(event).overlaps(waiting)

    def _tick(self, tick: float) -> Promise:
        promise = self._regular(Span(tick, tick), Span(tick, tick))
        return promise.excused(Excuse.OVERRUN, when=any(self._overruns(run, tick) for run in self._story.ledger))

    def _overruns(self, run: Run, tick: float) -> bool:
        """Return whether a run costs a tick, because it is still going. A retry or a backfill never does."""
        if run.tick == tick or not run.start < tick <= self._timeline.end_of(run):
            return False
        is_backfill = any(command.tick == run.tick for command in self._story.commands if command.at <= run.start)
        failures = [other for other in self._story.ledger if other.outcome == "failed" and other.end <= run.start]
        is_retry = any(other.tick == run.tick and not self._may_be_unrecorded(other) for other in failures)
        return not (is_backfill or is_retry)

    def _iteration(self, due: Span) -> Promise:
        promise = self._regular(due, None)
        for moment in self._timeline.forgotten:
            if due.start < moment < promise.deadline:  # the first run of the new group takes its place
                return replace(promise, deadline=moment, excuse=Excuse.FORGOTTEN)
        return promise

    def _regular(self, due: Span, tick: Span | None) -> Promise:
        promise = Promise("regular", due, self._timeline.deadline(due.end), tick)
        if promise.deadline > due.start + DAY_SECONDS:
            promise = replace(promise, deadline=due.start + DAY_SECONDS, excuse=Excuse.LATER_RUN_DUE)
        promise = promise.excused(Excuse.SKIPPED_IN_DOUBT, when=self._is_in_doubt(promise))
        return self._unless_paused(self._unless_forgotten(promise, since=self._timeline.last_calm(due.start)))

    def _is_in_doubt(self, promise: Promise) -> bool:
        if self._job.on_failover != "skip":
            return False
        doubts = [self._doubt_after(loss) for loss in self._timeline.losses]
        return any(doubt and doubt.overlaps(promise.window) for doubt in doubts)

    def _doubt_after(self, loss: Event) -> Span | None:
        """Return the time in which "skip" may drop a run because of a loss of data, if it may."""
        if self._may_cost_the_lease(loss):
            start, end = self._until_recovered(loss)
            return Span(start, end + DOUBT_SECONDS if self._job.has_ticks else end)
        if self._job.kind == "interval":  # its leader may release the lease before it has written the record again
            return Span(loss.start, loss.end + RENEWAL_SECONDS)
        return None

    def _may_cost_the_lease(self, event: Event) -> bool:
        """Return whether an event lost the record, and there may have been no leader to write it again."""
        if not event.loses_data:
            return False
        if event.kind in ("long_outage", "reboot") or self._job.kind == "scheduler":
            return True
        return sum(recovery(other).overlaps(recovery(event)) for other in self._story.events) > 1

    def _until_recovered(self, event: Event) -> Span:
        return Span(event.start, self._timeline.recovered(event.start))

    # Triggers and backfills.

    def triggers(self) -> list[Promise]:
        return [self._trigger(command) for command in self._story.commands if command.kind in TRIGGERS]

    def _trigger(self, command: Command) -> Promise:
        at = command.at
        if command.kind == "backfill":
            deadline = self._timeline.deadline(at + RENEWAL_SECONDS, also=self._retry_waits())
            promise = Promise("backfill", Span(at, at), deadline, Span(command.tick, command.tick), is_backfill=True)
        else:
            deadline = self._timeline.deadline(at + RENEWAL_SECONDS)
            tick = Span(at, deadline) if self._job.has_ticks else None
            promise = Promise("trigger", Span(at, at), deadline, tick)

        later = [other for other in self._timeline.commands(["trigger"], promise.window) if other != command]
        if later:
            promise = replace(promise, deadline=later[0].at, excuse=Excuse.TRIGGER_REPLACED)
        is_lost = any(promise.window.has(loss.start) for loss in self._timeline.losses)
        return promise.excused(Excuse.TRIGGER_LOST, when=is_lost)

    def _retry_waits(self) -> list[Span]:
        if self._job.on_error != "backoff":
            return []
        return [Span(run.end, run.end + BACKOFF_SECONDS) for run in self._story.ledger if run.outcome == "failed"]

    # Reruns and retries.

    def repeats(self, run: Run, kept: Promise, regular: Promise) -> list[Promise]:
        """Return what may repeat a run that has `kept` a promise. `regular` is the next regular run."""
        end = self._timeline.end_of(run)
        if self._job.on_failover == "skip" or end > self._story.end:
            return []
        tick = None if run.tick is None else Span(run.tick, run.tick)
        crashes = kept.crashes + self._may_count_as_crash(run)
        rerun = Promise("rerun", Span(end, end), self._timeline.deadline(end), tick)
        rerun = replace(rerun, is_backfill=kept.is_backfill, crashes=crashes)

        if run.outcome in ("unfinished", "stopped"):
            promises = [rerun.excused(Excuse.FIVE_CRASHES, when=crashes >= MAX_CRASHES)]
        elif run.outcome == "failed":
            promises = self._after_failure(run, rerun, regular)
        else:
            promises = []
        # A worker that remembers the earlier run's end does not finish a needless repeat of it.
        is_needless = kept.excuse is Excuse.END_NOT_RECORDED
        promises = [promise.excused(Excuse.END_NOT_RECORDED, when=is_needless) for promise in promises]
        if self._may_be_unrecorded(run) and run.outcome != "stopped":
            promises.append(replace(rerun, excuse=Excuse.END_NOT_RECORDED, only_because=Excuse.END_NOT_RECORDED))
        return [self._limit_repeat(promise, run, regular.due) for promise in promises]

    def _after_failure(self, run: Run, rerun: Promise, regular: Promise) -> list[Promise]:
        """Return what `on_error` promises."""
        if self._job.on_error == "done":
            return []
        if self._job.on_error == "backoff":
            retry = self._retry(run, rerun, regular.due)
            return [retry.excused(Excuse.RETRY_OVERTAKEN, when=regular.due.start <= retry.deadline)]
        if not rerun.is_backfill or run.end < regular.due.start:
            return [rerun]
        given_up = replace(rerun, excuse=Excuse.BACKFILL_GIVEN_UP)
        may_have_been_skipped = regular.excuse is not None and regular.due.start < run.start
        if may_have_been_skipped:  # that tick is then no longer due
            return [given_up]
        return [replace(given_up, deadline=run.end - POLL_SECONDS)]

    def _retry(self, run: Run, rerun: Promise, next_due: Span) -> Promise:
        """Return a `Retry`'s next attempt. Without a schedule, whatever postpones the iterations postpones it too."""
        due = Span(run.end + BACKOFF_SECONDS / 2, run.end + BACKOFF_SECONDS)
        postponed_because = None
        for event in self._story.events:
            if not self._job.has_ticks and recovery(event).overlaps(Span(run.start, due.end)):
                seconds, excuse = self._postponement(event, next_due)
                due = Span(due.start, due.end + seconds)
                postponed_because = excuse or postponed_because
        deadline = self._timeline.deadline(due.end)
        return replace(rerun, kind="retry", due=due, deadline=deadline, postponed_because=postponed_because)

    def _limit_repeat(self, promise: Promise, run: Run, next_due: Span) -> Promise:
        """Apply a lost record, a pause and a cancel to a rerun or a retry of `run`."""
        pending = Span(run.start, promise.deadline)
        if not self._job.has_ticks:
            losses = [loss for loss in self._timeline.losses if recovery(loss).overlaps(pending)]
            is_nearly_over = any(self._is_nearly_over(loss, next_due) for loss in losses)
            promise = promise.excused(Excuse.NOT_RESTORED, when=is_nearly_over)
        promise = self._unless_paused(self._unless_forgotten(promise, since=run.start))
        cancels = self._timeline.commands(["cancel"], pending)
        if not cancels:
            return promise
        if self._may_be_lost(cancels[0]):
            return replace(promise, excuse=Excuse.CANCELED, only_because=Excuse.CANCEL_LOST)
        return replace(promise, deadline=cancels[0].at, excuse=Excuse.CANCELED)

    def _may_be_lost(self, cancel: Command) -> bool:
        """Return whether the store lost its data before a leader had to act on a cancel."""
        waiting = Span(cancel.at, self._timeline.recovered(cancel.at))
        return any(waiting.has(loss.start) for loss in self._timeline.losses)

    def _may_count_as_crash(self, run: Run) -> bool:
        """A leader that is cut off from the store during a run counts as crashed too. An exception never does."""
        end = self._timeline.end_of(run)
        return run.outcome == "unfinished" or any(recovery(loss).has(end) for loss in self._timeline.losses)

    def _may_be_unrecorded(self, run: Run) -> bool:
        """Return whether the store was down when a run ended, or lost its end before any standby had read it."""
        losses = filter(self._may_cost_the_lease, self._timeline.losses)
        return any(loss.start - POLL_SECONDS <= run.end <= loss.end + PROMPT_SECONDS for loss in losses)

    # What applies to several kinds of run.

    def _unless_forgotten(self, promise: Promise, since: float) -> Promise:
        return promise.excused(Excuse.FORGOTTEN, when=self._timeline.forgets(Span(since, promise.deadline)))

    def _unless_paused(self, promise: Promise) -> Promise:
        for pause in self._timeline.pauses:
            if pause.has(promise.due.start) and pause.has(promise.due.end):
                is_resumed_early = pause.end <= promise.deadline
                if is_resumed_early and (promise.kind == "rerun" or not self._job.has_ticks):
                    return replace(promise, excuse=Excuse.PAUSED, only_because=Excuse.RESUMED_BEFORE_TAKEOVER)
                return replace(promise, excuse=Excuse.PAUSED, is_ruled_out=True)
        is_paused = any(pause.overlaps(promise.window) for pause in self._timeline.pauses)
        return promise.excused(Excuse.PAUSED, when=is_paused)
