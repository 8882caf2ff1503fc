"""When a story's job was paused, held up or forgotten. The limits in seconds are the manual's, for the defaults."""

import math
from collections.abc import Iterable
from typing import NamedTuple

from tests.simulation.ledger.story import Command, Event, Run, Story

LEASE_SECONDS = 10
PROMPT_SECONDS = 2
"""How late a run may start although nothing holds it up."""
RECOVERY_SECONDS = 12
"""How long a group may have no leader after a crash, or after the store is back. See leases.md."""
STOP_SECONDS = LEASE_SECONDS / 2
"""How much longer that is after a crash in a run, or after the store has lost a record that may have shown one."""
RETRY_WAIT_SECONDS = 60
"""How long a worker may wait before it repeats its own failed run under `on_error="retry"`."""
HEAD_START_SECONDS = LEASE_SECONDS / 2
"""How long a worker on which the job has failed three times may wait for the others to go first."""


class Span(NamedTuple):
    start: float
    end: float

    def overlaps(self, other: "Span") -> bool:
        return self.start <= other.end and other.start <= self.end

    def has(self, moment: float) -> bool:
        return self.start <= moment <= self.end


class Timeline:
    """Answers the judge's questions about a story.

    Args:
        story: what happened.
        forgotten: the moments at which the group is taken to have forgotten everything. See `chances_to_forget`.
    """

    def __init__(self, story: Story, forgotten: Iterable[float] = ()) -> None:
        self.story = story
        self.forgotten = sorted(forgotten)
        self.losses = [event for event in story.events if event.loses_data]
        self.pauses = self._find_pauses()
        self._outages = _find_outages(story.events)
        self._holdups = sorted([*self._outages, *map(self._busy, story.ledger)])
        failures = [run.end for run in story.ledger if run.outcome == "failed"]
        self._third_failure = failures[2] if len(failures) > 2 else math.inf

    def end_of(self, run: Run) -> float:
        """Return when a run ended, or its process was killed."""
        return min(run.end, self.story.exits.get(run.process, math.inf))

    def commands(self, kinds: Iterable[str], span: Span) -> list[Command]:
        return [command for command in self.story.commands if command.kind in kinds and span.has(command.at)]

    def is_paused(self, moment: float) -> bool:
        return any(pause.start < moment < pause.end for pause in self.pauses)

    def forgets(self, span: Span) -> bool:
        return any(map(span.has, self.forgotten))

    def deadline(self, due: float, also: Iterable[Span] = ()) -> float:
        """Return when a run must have started if it is due at `due`. Events, other runs and `also` hold it up."""
        return self._first_free_moment(due, sorted([*self._holdups, *also]))

    def recovered(self, moment: float) -> float:
        """Return when the group must have recovered from the events around `moment`."""
        return self._first_free_moment(moment, self._outages)

    def last_calm(self, moment: float) -> float:
        """Return when the events began from which the group is still recovering at `moment`, or else `moment`."""
        for span in reversed(self._outages):
            if span.has(moment):
                moment = span.start
        return moment

    def is_held_up(self, moment: float) -> bool:
        """Return whether anything may have delayed a run that started at `moment`."""
        just_before = Span(moment - self.tolerance(moment), moment)
        return any(span.start < moment and span.overlaps(just_before) for span in self._holdups)

    def _first_free_moment(self, moment: float, holdups: list[Span]) -> float:
        for span in holdups:
            if span.start <= moment + self.tolerance(moment):
                moment = max(moment, span.end)
        return moment + self.tolerance(moment)

    def tolerance(self, moment: float) -> float:
        """Return how late a run that is due at `moment` may start although nothing holds it up."""
        if moment >= self._third_failure:
            return PROMPT_SECONDS + HEAD_START_SECONDS
        return PROMPT_SECONDS

    def _busy(self, run: Run) -> Span:
        """Return the time for which later runs wait for this one."""
        if run.outcome == "failed" and self.story.job.on_error == "retry":
            return Span(run.start, run.end + RETRY_WAIT_SECONDS)
        return Span(run.start, self.end_of(run))

    def _find_pauses(self) -> list[Span]:
        resumes = [command.at for command in self.story.commands if command.kind == "resume"]
        ends = sorted([*resumes, *self.forgotten, math.inf])
        starts = [command.at for command in self.story.commands if command.kind == "pause"]
        return [Span(start, next(end for end in ends if end > start)) for start in starts]


def recovery(event: Event) -> Span:
    """Return the time in which an event may keep a run from starting."""
    if event.loses_data or (event.kind == "crash" and event.is_in_a_run):
        return Span(event.start, event.end + RECOVERY_SECONDS + STOP_SECONDS)
    if event.kind == "crash":
        return Span(event.start, event.end + RECOVERY_SECONDS)
    return Span(event.start, event.end)


def _find_outages(events: list[Event]) -> list[Span]:
    """Return each event's recovery. Workers that replace all the others during a failover begin its wait again."""
    outages = list[Span]()
    for event in events:
        is_in_a_failover = any(outage.has(event.start) for outage in outages)
        if is_in_a_failover and not event.before & event.after:
            outages.append(Span(event.start, event.end + RECOVERY_SECONDS + STOP_SECONDS * event.is_in_a_run))
        else:
            outages.append(recovery(event))
    return outages


def chances_to_forget(story: Story) -> list[float]:
    """Return each moment at which the last process ended that knew a lost record, before the group had recovered."""
    timeline = Timeline(story)
    moments = set[float]()
    for loss in timeline.losses:
        last_exit = max(story.exits.get(process, math.inf) for process in loss.before)
        if last_exit <= timeline.recovered(loss.start):
            moments.add(last_exit)
    return sorted(moments)
