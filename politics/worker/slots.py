"""Decides which slot is due, and whether its job runs. Pure.

A slot starts every `iteration_length` seconds. The lease record's metadata describes the current one:
`{"slot": 7, "work": "running" | "done", "left_ms": 8200}`.

- `left_ms` is the time left in the slot rather than a timestamp, so clocks are never compared. A reader adds it to the
  time when it received the record. That estimate is late by the record's age and never early, so the earliest wins.
- A leader writes its first slot in the compare-and-swap that takes the lease, so every leader's slot is on record.
- A leader writes `done` before it releases the lease. Otherwise the next leader would run the job again.
- `failures` (consecutive, across leaders), `error`, `interruptions`, `dropped` and `ok_ms` (the start of the last
  successful run) are for monitoring, and never decide whether a slot runs.
- `skipped` marks a slot that is `done` only because of a pause, so that monitoring does not take it for a success.
- `cause` says whether the last failure ended a process. It and `ok_ms` influence who runs a slot: see `priority.py`.
- `crashes`, `errors`, `retries` and `retry_ms` count and limit the reruns of a slot. See `attempts.py`.
"""

import enum
import json
import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from election.lease import LeasePolicy
from election.record import Record, State
from election.rules import View, is_own_takeover
from politics.worker.attempts import Attempts, read_attempts

RUNNING = "running"
DONE = "done"
FAILURES = "failures"
ERROR = "error"
CAUSE = "cause"
INTERRUPTIONS = "interruptions"
DROPPED = "dropped"
"""The metadata keys for `Failures`. Ticks use them too."""
SUCCEEDED = "ok_ms"
"""The metadata key for the start of the last successful run, in milliseconds since 1970. Ticks use it too."""
MAX_ERROR_BYTES = 100
"""The maximum JSON size of an error in the record, which must leave room for operator commands."""
CAUSE_BYTES = 20
"""An error is shorter by this much if its cause is recorded too."""
MAX_LOST_RUNS = 99
"""The counts of interrupted and dropped runs stop here, which bounds their size in the record."""
MANY_INTERRUPTIONS = 4
"""This many interruptions in a row are reported. A rolling deployment may interrupt the same run a few times."""
MAX_SLOT_NUMBER = 2**53 - 1
"""Slot numbers wrap to 1 after this, so a leader never writes one that readers reject."""
FAR_MS = 2**42
"""More than a century. Times in the metadata are bounded by it."""
MAX_SLOTS_WITHOUT_YIELDING = 10
"""A worker yields once after this many consecutive slots, even if it knows of no other worker."""


class Cause(enum.StrEnum):
    """What kind of failure an error describes. Decisions depend on this, never on the error's text."""

    ERROR = ""
    """The job raised, and its process carried on. This is not recorded."""
    EXIT = "exit"
    """The job stopped its worker, or hung and was abandoned."""
    CRASH = "crash"
    """The job's process died."""


_CAUSES_BEFORE_0_5 = {
    "its process crashed": Cause.CRASH,
    "its time limit is over": Cause.EXIT,
    "the worker ends": Cause.EXIT,
}
"""How the errors start that earlier releases record without a cause. Those releases read ours in the same way."""


@dataclass(frozen=True, slots=True)
class Failures:
    """What has gone wrong with a job recently, across leaders.

    Args:
        count: the number of consecutive failures.
        error: the first line of the last error.
        interruptions: how often a leader has found a run unfinished without a crash, since a run last ended.
        dropped: the runs that were skipped for being too late or after a lost record, since a run last ended.
        cause: the kind of the last error. It is recorded only together with `error`.
    """

    count: int = 0
    error: str = ""
    interruptions: int = 0
    dropped: int = 0
    cause: Cause = Cause.ERROR

    @property
    def keeps_being_interrupted(self) -> bool:
        """Whether the job may never finish, e.g. because it outlasts its processes."""
        return self.interruptions >= MANY_INTERRUPTIONS

    def after(self, error: str, cause: Cause = Cause.ERROR) -> "Failures":
        """Return the state after a run that failed with `error`, or succeeded if `error` is empty."""
        if not error:
            return Failures()
        return Failures(self.count + 1, first_line(error, error_bytes(cause)), cause=cause)

    def after_interruption(self) -> "Failures":
        """Return the state after a run was cut short by a shutdown, a handover or the loss of its lease."""
        return replace(self, interruptions=min(self.interruptions + 1, MAX_LOST_RUNS))

    def after_dropping(self, runs: int) -> "Failures":
        """Return the state after skipping runs that were too late, or that a lost leader may have started."""
        return replace(self, dropped=min(self.dropped + runs, MAX_LOST_RUNS))

    def note(self) -> dict[str, Any]:
        """Return the metadata to store."""
        note = {FAILURES: self.count, ERROR: self.error, INTERRUPTIONS: self.interruptions, DROPPED: self.dropped}
        if self.error:
            note[CAUSE] = self.cause.value
        return {key: value for key, value in note.items() if value}


def error_bytes(cause: Cause) -> int:
    """Return the maximum JSON size of an error with this cause."""
    return MAX_ERROR_BYTES if cause is Cause.ERROR else MAX_ERROR_BYTES - CAUSE_BYTES


@dataclass(frozen=True, slots=True)
class Slot:
    """One iteration. `ends` is in seconds on this process's clock."""

    number: int
    ends: float
    done: bool = False
    failures: Failures = field(default=Failures(), compare=False)
    attempts: Attempts = field(default=Attempts(), compare=False)
    succeeded: int = field(default=0, compare=False)
    skipped: bool = field(default=False, compare=False)
    """Whether it is done without a run, because the group was paused."""

    @property
    def retry_at(self) -> float:
        """When the pending retry is due; infinite if there is none. A slot's `retry_ms` counts back from its end."""
        if not self.attempts.retry_ms:
            return math.inf
        return self.ends - self.attempts.retry_ms / 1000

    @property
    def progress(self) -> tuple[float, bool]:
        """A sort key for the states of this slot."""
        return self.attempts.progress(running=not self.done)

    def note(self, now: float) -> dict[str, Any]:
        """Return the metadata to store at `now`."""
        left_ms = round((self.ends - now) * 1000)
        work = DONE if self.done else RUNNING
        note = {"slot": self.number, "work": work, "left_ms": left_ms}
        if self.skipped:
            note["skipped"] = True
        return note | self.failures.note() | self.attempts.note() | success_note(self.succeeded)


@dataclass(frozen=True, slots=True)
class Turn:
    """A leader's decision about a slot.

    Args:
        slot: the slot to record.
        run: whether the job runs.
        takeover: whether a previous leader may have started it.
        skipped: the number of earlier slots that passed without a run.
        given_up: interrupted slots that will not run again.
        failed: a slot that is marked as failed because it crashed too often.
    """

    slot: Slot
    run: bool
    takeover: bool = False
    skipped: int = 0
    given_up: tuple[int, ...] = ()
    failed: Slot | None = None


def read_note(note: Mapping[str, Any], received: float, length: float) -> Slot | None:
    """Return the slot in a record's metadata, or None. `received` is when the record was read.

    The slot always ends within `length` seconds. Otherwise one forged record could make every leader wait forever while
    appearing healthy.
    """
    number = note.get("slot")
    work = note.get("work")
    left_ms = note.get("left_ms")
    if type(number) is not int or type(left_ms) is not int or work not in (RUNNING, DONE):
        return None
    if not 0 <= number <= MAX_SLOT_NUMBER or abs(left_ms) > MAX_SLOT_NUMBER:  # forged, and may overflow a float
        return None
    left_seconds = max(left_ms, -FAR_MS) / 1000
    ends = received + min(left_seconds, length)
    skipped = note.get("skipped") is True
    return Slot(number, ends, work == DONE, read_failures(note), read_attempts(note), read_success(note), skipped)


def success_note(succeeded: int) -> dict[str, Any]:
    """Return the metadata for the last successful run; empty if there is none."""
    return {SUCCEEDED: succeeded} if succeeded else {}


def read_success(note: Mapping[str, Any]) -> int:
    """Return when the last successful run started, in milliseconds since 1970; 0 if none is recorded."""
    started = note.get(SUCCEEDED)
    if type(started) is int and 0 < started < FAR_MS:
        return started
    return 0


def count_crash(attempts: Attempts, failures: Failures, *, rerun: bool) -> tuple[Attempts, Failures]:
    """Return both counts after one more crash. The crashes become failures once no `rerun` follows."""
    attempts = attempts.after_crash()
    if rerun and not attempts.exhausted:
        return attempts, failures
    return attempts, Failures(failures.count + attempts.crashes, attempts.error, cause=Cause.CRASH)


def read_failures(note: Mapping[str, Any]) -> Failures:
    """Return the failures in a record's metadata."""
    count = _read_count(note, FAILURES, MAX_SLOT_NUMBER)
    error = note.get(ERROR)
    if not count or not isinstance(error, str):
        error = ""
    cause = _read_cause(note, error)
    return Failures(
        count,
        error=first_line(error, error_bytes(cause)),
        cause=cause,
        interruptions=_read_count(note, INTERRUPTIONS, MAX_LOST_RUNS),
        dropped=_read_count(note, DROPPED, MAX_LOST_RUNS),
    )


def _read_cause(note: Mapping[str, Any], error: str) -> Cause:
    if error and note.get(CAUSE) in (Cause.EXIT, Cause.CRASH):
        return Cause(note[CAUSE])
    for start, cause in _CAUSES_BEFORE_0_5.items():
        if error.startswith(start):
            return cause
    return Cause.ERROR


def _read_count(note: Mapping[str, Any], key: str, limit: int) -> int:
    count = note.get(key)
    if type(count) is int and 0 < count <= limit:
        return count
    return 0


def first_line(error: str, max_bytes: int) -> str:
    """Return the first line of an error, truncated with `…` to at most `max_bytes` bytes of JSON."""
    line = error.strip().partition("\n")[0]
    if len(line) < max_bytes and len(json.dumps(line)) <= max_bytes:
        return line
    line = line[:max_bytes]
    while len(json.dumps(f"{line}…")) > max_bytes:
        line = line[:-1]
    return f"{line}…"


def merge(known: Slot | None, seen: Slot | None) -> Slot | None:
    """Combine the known slot with a newly read one. The new one wins, but a finished attempt never restarts."""
    if known is None or seen is None or known.number != seen.number:
        return seen or known
    later = seen if seen.progress >= known.progress else known
    # An estimate of the end is never early, so the earliest is the best.
    return replace(later, ends=min(known.ends, seen.ends))


def learn(known: Slot | None, view: View, me: str, length: float) -> Slot | None:
    """Return what the candidate `me` knows of the current slot after reading `view`.

    Two records are ignored: its own unconfirmed takeover, whose job has not started, and an older slot that the store
    has resurrected.
    """
    if view.record is None or is_own_takeover(view, me):
        return known
    seen = read_note(view.record.note, view.since, length)
    if view.record.foreign and known and seen and seen.number < known.number:
        return known
    return merge(known, seen)


def may_be_lost(knows_earlier_slot: bool, view: View, policy: LeasePolicy, now: float) -> bool:
    """Return whether a leader may have started an unknown slot, and then been lost together with its record.

    This requires an empty or vacant key, and one of two signs. Without either, the agenda checks the store's age.

    - The candidate knows an earlier slot, so there was a record and it is gone.
    - The candidate has waited out the vacant record. It does that only if the store cannot rule out a loss of data.

    A new leader only checks this for its first slot. If the store was unreachable for several slots before it lost the
    record, a later slot may reuse a number that the lost leader started. That slot is not marked as a takeover.
    """
    if view.record is None:
        return knows_earlier_slot
    if view.record.state is not State.VACANT:
        return False
    # The candidate calls this just before it checks whether `free_at` has passed, and the wait may end in between.
    # So the last poll interval before `free_at` already counts as having waited.
    waited = now > view.free_at(policy) - policy.poll
    return waited or knows_earlier_slot


def next_turn(
    known: Slot | None,
    length: float,
    now: float,
    *,
    rerun: bool,
    lost: bool = False,
    crashed: bool = False,
    paused: bool = False,
    triggered: bool = False,
    canceled: bool = False,
) -> Turn:
    """Decide what a new leader does at `now`, or a sticky leader when its slot has ended.

    Slots stay on a fixed grid: those that have passed are skipped, and the current one starts immediately.

    Args:
        known: the last known slot. If it is not done, it was interrupted.
        length: the slot length in seconds.
        now: the current time.
        rerun: an interrupted slot runs again, even after its end. Otherwise it counts as done.
        lost: the result of `may_be_lost`. The current slot then counts as interrupted. If no slot is known, it runs
            regardless of `rerun`, or a group might never run its first slot.
        crashed: the result of `implies_crash`. It counts against an interrupted slot.
        paused: an interrupted or failed slot does not run again.
        triggered: an operator has requested a run after `known`. It is an extra slot that ends when `known` would have.
        canceled: an operator has canceled `known`, so it is neither rerun nor retried.
    """
    if known is None:
        return Turn(Slot(1, now + length), run=True, takeover=lost)
    last = known
    if canceled:
        last = replace(last, attempts=last.attempts.with_retry(0))

    # 1. Rerun an interrupted slot, or give it up.
    given_up: tuple[int, ...] = ()
    failed = None
    if not last.done:
        may_rerun = rerun and not paused and not canceled
        interrupted = _count_interruption(last, crashed=crashed, canceled=canceled, rerun=may_rerun)
        if interrupted.attempts.exhausted:
            failed = interrupted
        elif may_rerun:
            return Turn(interrupted, run=True, takeover=True)
        else:
            given_up = (interrupted.number,)
        last = replace(interrupted, done=True)

    # 2. Until the slot ends, only its retry or a trigger can run.
    if now < last.ends and not triggered:
        return replace(_retry_if_due(last, now, paused=paused), given_up=given_up, failed=failed)

    # 3. Start the current slot, unless a lost leader may have started it and it must not run twice.
    slot, skipped = _current_slot(last, length, now)
    if lost and not rerun:
        given_up = (*given_up, slot.number)
        if not paused:  # it would have been skipped anyway
            slot = replace(slot, failures=slot.failures.after_dropping(1))
        return Turn(replace(slot, done=True), run=False, skipped=skipped, given_up=given_up, failed=failed)
    return Turn(slot, run=True, takeover=lost, skipped=skipped, given_up=given_up, failed=failed)


def _count_interruption(slot: Slot, *, crashed: bool, canceled: bool, rerun: bool) -> Slot:
    """Return an unfinished slot with its crash or interruption counted. A cancel is neither."""
    if crashed:
        attempts, failures = count_crash(slot.attempts, slot.failures, rerun=rerun)
        return replace(slot, attempts=attempts, failures=failures)
    if canceled:
        return slot
    return replace(slot, failures=slot.failures.after_interruption())


def _current_slot(last: Slot, length: float, now: float) -> tuple[Slot, int]:
    """Return the slot that starts at `now`, and how many have passed without a run since `last`."""
    skipped = 0
    ends = last.ends  # a triggered slot shares the end of `last`, so the grid does not shift
    if now >= last.ends:
        skipped = int((now - last.ends) // length)
        ends += (skipped + 1) * length
    number = last.number + skipped + 1
    if number > MAX_SLOT_NUMBER:
        number = 1
        skipped = 0
    return Slot(number, ends, failures=last.failures, succeeded=last.succeeded), skipped


def schedule_retry(slot: Slot, at: float) -> Slot:
    """Return a failed slot with a retry that is due at `at`, unless the next slot comes first."""
    before_end_ms = max(0, int((slot.ends - at) * 1000))  # 0 means no retry
    return replace(slot, attempts=slot.attempts.with_retry(before_end_ms))


def _retry_if_due(slot: Slot, now: float, *, paused: bool) -> Turn:
    """Decide what to do in the rest of a slot that is done: wait, or start its retry. A pause drops the retry."""
    if now < slot.retry_at:
        return Turn(slot, run=False)
    if paused:
        return Turn(replace(slot, attempts=slot.attempts.with_retry(0)), run=False)
    return Turn(replace(slot, done=False, attempts=slot.attempts.start_retry()), run=True, takeover=True)


@dataclass(slots=True)
class Rivals:
    """Tracks whether there may be other candidates than `me`, to which a worker should yield after its slot.

    Yielding means pausing for a little more than one poll. A lone worker skips the pause, which would only delay its
    slots. A standby that does not announce itself is invisible, because standing by writes nothing. So a worker also
    yields after every tenth consecutive slot.
    """

    me: str
    first: tuple[str, int, int] | None = None
    """The key of the record at the first poll, whose writer may be gone."""
    polled: bool = False
    """Whether the first poll has happened. `first` does not show that: it is also None if there was no record."""
    seen: bool = False
    """Whether another candidate has written the record since then. `may_exist` forgets it after ten slots alone."""
    slots_alone: int = 0
    """Our consecutive slots since a rival was last seen, or since the last yield after ten of them."""

    def observe(self, record: Record | None) -> None:
        """Note who wrote the current record."""
        key = record.key if record else None
        if not self.polled:
            self.polled = True
            self.first = key
        elif record and record.holder != self.me and key != self.first:
            self.seen = True
            self.slots_alone = 0

    def may_exist(self, *, has_peers: bool) -> bool:
        """Count one more slot of ours, and return whether to yield after it."""
        self.slots_alone += 1
        if self.slots_alone >= MAX_SLOTS_WITHOUT_YIELDING:
            self.seen = False
            self.slots_alone = 0
            return True
        return has_peers or self.seen
