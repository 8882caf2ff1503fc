"""Matches each run in the ledger with a promise, and finds the runs and the promises that are left over.

A run without a tick does not say why it happened: it may be the day's run, a retry or a trigger. So the judge follows
every reading of the ledger, and reports a fault only if each reading has one.
"""

import itertools
from collections.abc import Iterator
from dataclasses import dataclass, replace

from tests.simulation.ledger.excuses import Excuse
from tests.simulation.ledger.promises import RENEWAL_SECONDS, Promise, Promises
from tests.simulation.ledger.story import DAY_SECONDS, Run, Story
from tests.simulation.ledger.timeline import Span, Timeline, chances_to_forget

ROUNDING_SECONDS = 0.05
"""The record has whole milliseconds, and each leader rounds again."""


@dataclass(frozen=True)
class Fault:
    """A broken promise. `kind` is "extra", "missing", "early", "late" or "not canceled"."""

    kind: str
    at: float
    text: str


@dataclass(frozen=True)
class Verdict:
    faults: list[Fault]
    excuses: list[Excuse]
    """The exceptions without which there would be more faults."""


@dataclass(frozen=True)
class Reading:
    """One way to explain the ledger so far.

    Args:
        regular: the next regular run.
        pending: the other promises that are still open.
        extra: the runs that nothing explains.
        missing: the promises that were broken.
        excuses: the exceptions that this reading needs.
    """

    regular: Promise
    pending: tuple[Promise, ...]
    extra: tuple[Run, ...] = ()
    missing: tuple[Promise, ...] = ()
    excuses: tuple[Excuse, ...] = ()

    @property
    def fault_count(self) -> int:
        return len(self.extra) + len(self.missing)


def judge(story: Story) -> Verdict:
    """Return the promises that a story has broken, and the excuses that it needs."""
    chances = chances_to_forget(story)
    readings = []
    for count in range(len(chances) + 1):
        for forgotten in itertools.combinations(chances, count):
            readings += Reader(Timeline(story, forgotten)).readings()
    best = min(readings, key=lambda reading: (reading.fault_count, len(reading.excuses)))
    faults = [*_name_faults(best), *_ignored_cancels(Timeline(story))]
    return Verdict(sorted(faults, key=lambda fault: fault.at), list(best.excuses))


class Reader:
    """Reads a ledger from its first run to its last."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._promises = Promises(timeline)

    def readings(self) -> list[Reading]:
        """Return the readings that have the fewest faults."""
        story = self._timeline.story
        readings = [Reading(self._promises.first_regular(), tuple(self._promises.triggers()))]
        for run in story.ledger:
            readings = [after for before in readings for after in self._explain(self._expire(before, run.start), run)]
            fewest = min(reading.fault_count for reading in readings)
            readings = [reading for reading in dict.fromkeys(readings) if reading.fault_count == fewest]
        return [self._expire(reading, story.end) for reading in readings]

    def _expire(self, reading: Reading, now: float) -> Reading:
        """Close the promises whose deadline has passed."""
        while reading.regular.deadline < now:
            following = self._promises.next_regular(reading.regular, None)
            reading = replace(_without_a_run(reading, reading.regular), regular=following)
        for promise in reading.pending:
            if promise.deadline < now:
                reading = _without_a_run(reading, promise)
        return reading

    def _explain(self, reading: Reading, run: Run) -> Iterator[Reading]:
        """Yield a reading for each promise that a run may have kept."""
        candidates = [promise for promise in (reading.regular, *reading.pending) if self._fits(promise, run, reading)]
        for promise in candidates:
            yield self._keep(reading, promise, run)
        if reading.regular in candidates and not self._timeline.story.job.has_ticks:
            for trigger in (promise for promise in candidates if promise.kind == "trigger"):
                merged = _without_a_run(_close(reading, trigger), replace(trigger, excuse=Excuse.TRIGGER_MERGED))
                yield self._keep(merged, reading.regular, run)
        if not candidates:
            yield replace(reading, extra=(*reading.extra, run))

    def _fits(self, promise: Promise, run: Run, reading: Reading) -> bool:
        if promise.is_ruled_out or not promise.has_tick(run) or run.start < promise.due.start - ROUNDING_SECONDS:
            return False
        if promise.kind == "backfill":  # a tick or a retry that is already waiting runs first
            return not any(_is_waiting(other, run.start) for other in (reading.regular, *reading.pending))
        return promise.kind == "trigger" or not self._timeline.is_paused(run.start)

    def _keep(self, reading: Reading, kept: Promise, run: Run) -> Reading:
        """Return the reading in which `run` has kept a promise."""
        if kept.only_because:
            reading = replace(reading, excuses=(*reading.excuses, kept.only_because))
        if kept.postponed_because and run.start > self._timeline.deadline(kept.due.start):
            reading = replace(reading, excuses=(*reading.excuses, kept.postponed_because))
        if kept is reading.regular:
            reading = replace(reading, regular=self._promises.next_regular(kept, run))

        # Only the latest run can be repeated. A trigger or a regular run replaces a retry, but must wait for a rerun.
        for promise in reading.pending:
            if promise is kept or promise.kind == "retry":
                reading = _close(reading, promise)
            elif promise.kind == "rerun":
                reading = _without_a_run(reading, promise)
        repeats = self._promises.repeats(run, kept, reading.regular)
        return replace(reading, pending=(*reading.pending, *repeats))


def _is_waiting(promise: Promise, now: float) -> bool:
    """Return whether a run that goes before a backfill must still start."""
    if promise.excuse:
        return False
    return promise.kind == "retry" or (promise.kind == "regular" and promise.due.end <= now)


def _close(reading: Reading, promise: Promise) -> Reading:
    return replace(reading, pending=tuple(other for other in reading.pending if other is not promise))


def _without_a_run(reading: Reading, promise: Promise) -> Reading:
    """Close a promise that no run has kept."""
    reading = _close(reading, promise)
    if promise.is_ruled_out or promise.only_because is promise.excuse is not None:
        return reading
    if promise.excuse:
        return replace(reading, excuses=(*reading.excuses, promise.excuse))
    return replace(reading, missing=(*reading.missing, promise))


def _name_faults(reading: Reading) -> Iterator[Fault]:
    """An extra run within half a day of a missing one is that run, early or late."""
    extra = list(reading.extra)
    for promise in reading.missing:
        what = f"the {promise.kind} run that was due from {promise.due.start:.1f} to {promise.deadline:.1f}"
        nearby = [
            run for run in extra if promise.has_tick(run) and abs(run.start - promise.due.start) < DAY_SECONDS / 2
        ]
        if not nearby:
            yield Fault("missing", promise.due.start, f"{what} did not happen")
            continue
        run = nearby[0]
        extra.remove(run)
        kind = "early" if run.start < promise.due.start else "late"
        yield Fault(kind, run.start, f"{what} started at {run.start:.1f}")
    for run in extra:
        yield Fault("extra", run.start, f"nothing allows the run that started at {run.start:.1f}")


def _ignored_cancels(timeline: Timeline) -> Iterator[Fault]:
    """Yield a fault for each run that went on after a cancel. Its leader reads the cancel at the next renewal."""
    for run in timeline.story.ledger:
        end = min(timeline.end_of(run), timeline.story.end)
        for cancel in timeline.commands(["cancel"], Span(run.start, end)):
            if end > timeline.recovered(cancel.at + RENEWAL_SECONDS):
                yield Fault("not canceled", cancel.at, f"the run that was canceled at {cancel.at:.1f} went on")
