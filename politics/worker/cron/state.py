"""`Tick`: the state of a schedule, and its form in the lease record's metadata. Pure. `ticks.py` has the rules."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, TypeGuard

from politics.worker.attempts import MAX_CRASHES, Attempts, read_attempts
from politics.worker.cron.schedule import YEAR_9999_MS
from politics.worker.slots import FAILURES, Cause, Failures, read_failures, read_success, success_note
from politics.worker.triggers import read_trigger

RUNNING, RAN, FAILED, INTERRUPTED, SKIPPED, NONE = "running", "ran", "failed", "interrupted", "skipped", "none"
STATES = (RUNNING, RAN, FAILED, INTERRUPTED, SKIPPED, NONE)
SKIP_REASONS = {
    "interrupted": "it was interrupted, and is not run again",
    "crashed": Attempts(MAX_CRASHES).error,
    "doubt": "a leader that was lost with its record may have begun it, and it is not run again",
    "overrun": "it came due while the one before still ran",
    "paused": "the group is paused",
    "deadline": "it could not begin within its deadline",
    "missed": "it was missed, and catch_up is 'skip'",
    "later": "a later one is run in its place",
    "many": "a hundred later ones are made up for, and no more",
}
"""Why a tick is skipped: the code in the metadata -> the `reason` of its event. Applications can tell skips apart only
by these strings, so they must not change. People read `agenda.SKIP_MESSAGES` instead."""
MAX_SKIP_ENTRIES = 4
"""The maximum number of skip entries in the metadata, which must fit in a 1 KB record."""
MAX_SKIPS_READ = 6
"""Older versions write up to this many entries."""


@dataclass(frozen=True, slots=True)
class Skip:
    """Consecutive ticks that are skipped for the same reason.

    Args:
        last: the last of the ticks.
        count: how many there are, or None if they were not counted.
        reason: a key of `SKIP_REASONS`.
        again: a previous leader may already have reported them.
    """

    last: int
    count: int | None
    reason: str
    again: bool = False


@dataclass(frozen=True, slots=True)
class Tick:
    """The last tick that was started or skipped. Until there is one, `at` is the time of the first election.

    Args:
        at: the scheduled time.
        work: one of `STATES`.
        through: ticks up to this time are accounted for. 0 means up to `at`.
        doubt: ticks up to this time may have been started by a leader that was lost together with its record.
        trigger: the id of the last manual trigger that was run.
        skipped: earlier skipped ticks that have not been reported yet.
        following: the next tick according to the writer's schedule, or None if unknown.
        due: when that tick is due, including jitter.
        failures: the consecutive failures, across leaders.
        attempts: the unsuccessful attempts at this tick.
        succeeded: when the last successful run started; 0 if none is recorded.
        backfill: the job's `term.tick`, if this run is a backfill. `at` then only identifies the run. A backfill
            changes neither the count of `failures` nor `succeeded`.
        latest: during and after a backfill, the `work` of the tick before it. Otherwise empty.
        owner: the length of the name under which the writer announces itself: the lease name, or the part of it that
            names a `Scheduler`. 0 if the writer does not announce itself. Only monitoring reads this and `latest`.
    """

    at: int
    work: str = RUNNING
    through: int = 0
    doubt: int = 0
    trigger: str = ""
    skipped: tuple[Skip, ...] = ()
    following: int | None = field(default=None, compare=False)
    due: int | None = field(default=None, compare=False)
    failures: Failures = field(default=Failures(), compare=False)
    attempts: Attempts = field(default=Attempts(), compare=False)
    succeeded: int = field(default=0, compare=False)
    backfill: int | None = None
    latest: str = field(default="", compare=False)
    owner: int = field(default=0, compare=False)

    @property
    def passed(self) -> int:
        """The time up to which ticks are accounted for."""
        return max(self.at, self.through)

    @property
    def progress(self) -> tuple[int, int, tuple[float, bool]]:
        """A sort key: a later state is greater."""
        return self.passed, self.at, self.attempts.progress(running=self.work == RUNNING)

    @property
    def term_tick(self) -> int:
        """The tick that the job receives."""
        return self.at if self.backfill is None else self.backfill

    @property
    def latest_work(self) -> str:
        """The state of the last run or skip that was not a backfill."""
        return self.work if self.backfill is None else self.latest or NONE

    def with_result(self, error: str, started_ms: int, cause: Cause = Cause.ERROR) -> "Tick":
        """Count a run that failed with `error`, or succeeded if that is empty."""
        if self.backfill is not None:
            return replace(self, failures=replace(self.failures, interruptions=0, dropped=0))
        succeeded = self.succeeded if error else started_ms
        return replace(self, failures=self.failures.after(error, cause), succeeded=succeeded)

    def note(self) -> dict[str, Any]:
        """Return the note (metadata) to store in the record."""
        note: dict[str, Any] = {"tick": self.at, "work": self.work}
        if self.backfill is not None:
            # Older releases must not see a running backfill, or they would rerun it with the wrong `term.tick`.
            note |= {"backfill": self.backfill, "work": NONE if self.work == RUNNING else self.work}
            if self.latest in (FAILED, INTERRUPTED):
                note["latest"] = self.latest
        if self.following is not None:
            note["next"] = self.following
        if self.through > self.at:
            note["through"] = self.through
        if self.doubt > self.at:
            note["doubt"] = self.doubt
        if self.trigger:
            note["trigger"] = self.trigger
        note |= self.attempts.note() | success_note(self.succeeded)
        if self.failures.count:  # always written, or a crash would clear the alert
            note[FAILURES] = self.failures.count
        if len(self.skipped) < MAX_SKIP_ENTRIES:  # the other counts need the room of one entry
            note |= replace(self.failures, error="").note()
        if self.skipped:
            note["skipped"] = [[skip.last, skip.count, skip.reason] for skip in self.skipped]
            return note  # the rest is only for monitoring, and can wait until there is room
        if self.due not in (None, self.following):
            note["due"] = self.due
        if self.owner:
            note["owner"] = self.owner
        return note | self.failures.note()


def read_note(note: Mapping[str, Any]) -> Tick | None:
    """Return the tick in a record's note, or None."""
    at, work, through, doubt = note.get("tick"), note.get("work"), note.get("through", 0), note.get("doubt", 0)
    if not all(map(_is_number, (at, through, doubt))) or work not in STATES:
        return None
    assert isinstance(at, int)
    through, doubt = (instant if instant > at else 0 for instant in (through, doubt))  # earlier ones mean nothing
    trigger, skipped = read_trigger(note.get("trigger")), _read_skipped(note.get("skipped"))
    known = Tick(at, work, through, doubt, trigger, skipped, failures=read_failures(note))
    known = replace(known, attempts=read_attempts(note), succeeded=read_success(note))
    if _is_number(owner := note.get("owner")):
        known = replace(known, owner=owner)
    if _is_number(backfill := note.get("backfill")):
        latest = note["latest"] if note.get("latest") in STATES else ""
        known = replace(known, backfill=backfill, work=RUNNING if work == NONE else work, latest=latest)
    following, due = note.get("next"), note.get("due")
    if not _is_number(following) or following <= known.passed:
        return known
    return replace(known, following=following, due=due if _is_number(due) and due > following else following)


def _read_skipped(entries: object) -> tuple[Skip, ...]:
    """Return the skips in the metadata, or none at all if any entry is malformed."""
    found = []
    for entry in entries if isinstance(entries, list) and len(entries) <= MAX_SKIPS_READ else []:
        match entry:
            case [last, count, str(reason)] if _is_number(last) and (count is None or _is_number(count)):
                found.append(Skip(last, count, reason, again=True))
            case _:
                return ()
    return shorten_skips(found) if all(skip.reason in SKIP_REASONS for skip in found) else ()


def _is_number(value: object) -> TypeGuard[int]:
    """Return whether `value` is a valid tick time or tick count."""
    return type(value) is int and 0 <= value < YEAR_9999_MS


def shorten_skips(skipped: list[Skip]) -> tuple[Skip, ...]:
    """Merge the first entries into one if there are more than `MAX_SKIP_ENTRIES`."""
    first, rest = skipped[: 1 - MAX_SKIP_ENTRIES], skipped[1 - MAX_SKIP_ENTRIES :]
    if len(first) < 2:
        return tuple(skipped)
    counts = [skip.count for skip in first]
    count = None if None in counts else sum(filter(None, counts))
    return (replace(first[-1], count=count, again=any(skip.again for skip in first)), *rest)
