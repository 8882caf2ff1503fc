"""Matches the tasks in a ledger with the scheduled ticks. Times are exact: `timedelta`s since a midnight."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import NamedTuple

CATCH_UP = timedelta(seconds=15)
"""The beats' `politics_catch_up`. It is shorter than the default, because a long outage is slow to play."""
RECOVERY = timedelta(seconds=25)
"""How long after an event a beat must be sending again. A lost record costs two leases."""
ON_TIME = timedelta(seconds=1)
"""How late a task may be if no event explains it."""


class Entry(NamedTuple):
    """A "crontab" or an "interval" with a tick every `seconds`."""

    kind: str
    seconds: int

    def __str__(self) -> str:
        return f"{self.kind}-{self.seconds}"


class Task(NamedTuple):
    """A line of the ledger. `may_repeat` says that the test kept the beat from recording it."""

    entry: str
    sent: timedelta
    tick: timedelta
    may_repeat: bool = False


class Event(NamedTuple):
    """Something that the test did. At `end`, the broker, the store and all beats were back."""

    kind: str
    start: timedelta
    end: timedelta


class Fault(NamedTuple):
    at: timedelta
    kind: str
    text: str


@dataclass
class Story:
    """What happened from `start` to `end`. The first entry is an interval, and no event precedes its first tick."""

    entries: list[Entry]
    start: timedelta
    end: timedelta = timedelta.max
    ledger: list[Task] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)


def judge(story: Story) -> list[Fault]:
    """Return the broken promises, in the order of time."""
    origin = _origin(story)
    if origin is None or abs(origin - story.start) > RECOVERY:
        return [Fault(story.start, "missing", "the schedule did not start with the first beat")]
    faults = []
    for entry in story.entries:
        ticks = _scheduled_ticks(entry, origin, story.end)
        tasks = [task for task in story.ledger if task.entry == str(entry)]
        faults += _wrong_tasks(tasks, ticks, origin)
        faults += _unsent_ticks(entry, tasks, ticks, story)
    return sorted(faults)


def _origin(story: Story) -> timedelta | None:
    """Return when the first beat was elected, which is where all intervals start."""
    entry = story.entries[0]
    for task in story.ledger:
        if task.entry == str(entry):
            return task.tick - timedelta(seconds=entry.seconds)
    return None


def _scheduled_ticks(entry: Entry, origin: timedelta, end: timedelta) -> list[timedelta]:
    step = timedelta(seconds=entry.seconds)
    start = origin
    if entry.kind == "crontab":
        start -= origin % step
    return [start + step * number for number in range(1, (end - start) // step + 1)]


def _wrong_tasks(tasks: list[Task], ticks: list[timedelta], origin: timedelta) -> Iterator[Fault]:
    """Check that each of an entry's tasks continues where the previous one ended, or repeats one that may repeat."""
    continuations = [origin]
    for task in tasks:
        problems = [_problem(task, [tick for tick in ticks if after < tick <= task.tick]) for after in continuations]
        if all(problems):
            yield Fault(task.sent, problems[0], f"{task.entry} with politics_tick {task.tick}")
        if not task.may_repeat:
            continuations.clear()
        continuations.append(task.tick)


def _problem(task: Task, its_ticks: list[timedelta]) -> str:
    """Return what is wrong with a task that stands for these ticks, or an empty string."""
    if task.sent < task.tick:
        return "early"
    if not its_ticks:
        return "extra"
    if len(its_ticks) == 1 and task.tick != its_ticks[0]:
        return "wrong time"
    if len(its_ticks) > 1 and task.sent - task.tick < CATCH_UP:
        return "skips a tick"
    return ""


def _unsent_ticks(entry: Entry, tasks: list[Task], ticks: list[timedelta], story: Story) -> Iterator[Fault]:
    """Check that a task stands for each tick, as soon as the events allow."""
    for tick in ticks:
        deadline = tick + ON_TIME
        for event in story.events:
            if event.start <= deadline:
                deadline = max(deadline, event.end + RECOVERY)
        is_sent = any(task.tick >= tick and task.sent <= deadline for task in tasks)
        if not is_sent and deadline <= story.end:
            yield Fault(deadline, "missing", f"{entry} has no task for {tick}")


def describe(story: Story) -> str:
    """Return the story's tasks, events and faults, in the order of time."""
    lines = [(event.start, f"{event.kind} until {event.end}") for event in story.events]
    for task in story.ledger:
        note = ", not recorded" if task.may_repeat else ""
        lines.append((task.sent, f"{task.entry} for {task.tick}{note}"))
    lines += [(fault.at, f"{fault.kind.upper()}: {fault.text}") for fault in judge(story)]
    lines.sort(key=lambda line: line[0])
    return "\n".join([", ".join(map(str, story.entries)), *(f"{at!s:14}  {text}" for at, text in lines)])
