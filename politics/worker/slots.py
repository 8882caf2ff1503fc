"""Which slot is due, and whether its work is run. Pure.

Slots follow each other every `iteration_length` seconds. The metadata in the lease's record says what is known of the
present one: `{"slot": 7, "work": "running" | "done", "left_ms": 8200}`.

- `left_ms` is the remaining time of the slot, not a time of day, so that no two clocks are compared. A reader adds it
  to the moment at which it received the record. The sum is too late by the age of the record, and never too early. So
  the earliest of several estimates is the best.
- A leader writes its first slot in the same swap that takes the lease. So the slot of every leader is known.
- A leader writes `done` before its term ends. Otherwise the next leader would run a short job again.
- `failures` says how many times in a row the work has failed, whoever led, and `error` how it failed last. They decide
  nothing: they are for people. So is `ok_ms`, the wall clock time at which the last successful run started.
- `crashes` limits the reruns of an interrupted slot: see `attempts.py`.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from election.lease import LeasePolicy
from election.record import Record, State
from election.rules import View, is_own_takeover
from politics.worker.attempts import Attempts, read_attempts

RUNNING, DONE = "running", "done"
FAILURES, ERROR = "failures", "error"
"""The keys of the metadata for `Failures`, also for those of ticks."""
SUCCEEDED = "ok_ms"
"""The metadata key for the start of the last successful run, in milliseconds since 1970. Ticks use it too."""
MAX_ERROR_BYTES = 100
"""The bytes that an error may take in the record, as JSON. With more there might be no room for orders."""
MAX_SLOT_NUMBER = 2**53 - 1
"""The largest number of a slot. The one after it is 1 again, so that no leader writes a number that nobody reads."""
FAR_MS = 2**42
"""Milliseconds, more than a century: a slot that ended earlier than that counts as ended so long ago."""
FAILURES_BEFORE_YIELDING = 3
"""After so many failures in a row a leader lets others try."""
MAX_SLOTS_WITHOUT_YIELDING = 10
"""After so many slots in a row a worker gives way once, even if it has neither heard nor seen another."""


@dataclass(frozen=True, slots=True)
class Failures:
    """How many times in a row the work has failed, and the first line of the last error."""

    count: int = 0
    error: str = ""

    def after(self, error: str) -> "Failures":
        """Return what is true after the work has failed with this error, or has succeeded if there is none."""
        return Failures(self.count + 1, first_line(error, MAX_ERROR_BYTES)) if error else Failures()

    def note(self) -> dict[str, Any]:
        """Return the metadata that tells others of this."""
        return {FAILURES: self.count, ERROR: self.error} if self.count else {}


@dataclass(frozen=True, slots=True)
class Slot:
    """One slot: its number, when it ends on our clock (seconds), whether its work is done, and what has failed."""

    number: int
    ends: float
    done: bool = False
    failures: Failures = field(default=Failures(), compare=False)
    attempts: Attempts = field(default=Attempts(), compare=False)
    succeeded: int = field(default=0, compare=False)

    def note(self, now: float) -> dict[str, Any]:
        """Return the metadata that tells others of this slot at `now`."""
        left_ms = round((self.ends - now) * 1000)
        note = {"slot": self.number, "work": DONE if self.done else RUNNING, "left_ms": left_ms}
        return note | self.failures.note() | self.attempts.note() | success_note(self.succeeded)


@dataclass(frozen=True, slots=True)
class Turn:
    """What a leader does with a slot.

    `run`: whether it runs the work. `takeover`: whether an earlier leader may have begun it. `skipped`: how many slots
    before it have passed without a run. `given_up`: the slots that were interrupted and are not run again.
    `failed`: the slot that is marked as failed because it crashed too often.
    """

    slot: Slot
    run: bool
    takeover: bool = False
    skipped: int = 0
    given_up: tuple[int, ...] = ()
    failed: Slot | None = None


def read_note(note: Mapping[str, Any], received: float, length: float) -> Slot | None:
    """Return the slot in the metadata of a record that was received at `received`; None if there is none.

    Whatever the metadata says, the slot ends within its `length` (seconds). Otherwise one forged record could make
    every leader wait for ever, and all would look healthy.
    """
    number, work, left_ms = note.get("slot"), note.get("work"), note.get("left_ms")
    if type(number) is not int or type(left_ms) is not int or work not in (RUNNING, DONE):
        return None
    if (
        not 0 <= number <= MAX_SLOT_NUMBER or abs(left_ms) > MAX_SLOT_NUMBER
    ):  # forged, and maybe too large to calculate with
        return None
    ends = received + min(max(left_ms, -FAR_MS) / 1000, length)
    return Slot(number, ends, work == DONE, read_failures(note), read_attempts(note), read_success(note))


def success_note(succeeded: int) -> dict[str, Any]:
    """Return the metadata for the last successful run; empty if there is none."""
    return {SUCCEEDED: succeeded} if succeeded else {}


def read_success(note: Mapping[str, Any]) -> int:
    """Return when the last successful run started, in milliseconds since 1970; 0 if none is recorded."""
    started = note.get(SUCCEEDED)
    return started if type(started) is int and 0 < started < FAR_MS else 0


def count_crash(attempts: Attempts, failures: Failures, *, rerun: bool) -> tuple[Attempts, Failures]:
    """Return both counts after one more crash. The crashes become failures once no `rerun` follows."""
    attempts = attempts.after_crash()
    if rerun and not attempts.exhausted:
        return attempts, failures
    return attempts, Failures(failures.count + attempts.crashes, attempts.error)


def read_failures(note: Mapping[str, Any]) -> Failures:
    """Return how the work has failed, by the metadata of a record."""
    count, error = note.get(FAILURES), note.get(ERROR)
    if type(count) is not int or not 0 < count <= MAX_SLOT_NUMBER:
        return Failures()
    return Failures(count, first_line(error, MAX_ERROR_BYTES) if isinstance(error, str) else "")


def first_line(error: str, room: int) -> str:
    """Return the first line of an error. If that takes more than `room` bytes as JSON, it is cut, and ends with `…`."""
    line = error.strip().partition("\n")[0]
    if len(line) < room and len(json.dumps(line)) <= room:
        return line
    line = line[:room]
    while len(json.dumps(f"{line}…")) > room:
        line = line[:-1]
    return f"{line}…"


def merge(known: Slot | None, seen: Slot | None) -> Slot | None:
    """Return what is known after one more look. The latest look counts, but a slot that was done stays done."""
    if known is None or seen is None or known.number != seen.number:
        return seen or known
    return replace(seen if seen.done >= known.done else known, ends=min(known.ends, seen.ends))


def learn(known: Slot | None, view: View, me: str, length: float) -> Slot | None:
    """Return what the candidate `me` knows of the present slot, of `length` seconds, after it has seen `view`.

    Two things teach it nothing: a takeover of its own that the store did not confirm, since that work has not begun;
    and an earlier slot that the store has brought back.
    """
    if view.record is None or is_own_takeover(view, me):
        return known
    seen = read_note(view.record.note, view.since, length)
    if view.record.foreign and known and seen and seen.number < known.number:
        return known
    return merge(known, seen)


def may_be_lost(known: bool, view: View, policy: LeasePolicy, now: float) -> bool:
    """Return whether a leader may have begun a slot that nobody else knows of, and was lost together with its record.

    That is only possible if the cell is empty or vacant, and if one of two things is true: an earlier slot is `known`,
    or the candidate had to wait because the store could not say that it remembers. Otherwise nobody has led before.

    A new leader asks this for its first slot only. A later one may still have the number of a slot that the lost leader
    has begun, if the store was silent for some slots before the record was lost. That one is not marked as a takeover.
    """
    if view.record is not None and view.record.state is not State.VACANT:
        return False
    waited = view.record is not None and now > view.free_at(policy) - policy.poll
    return waited or known


def is_done(*, failed: bool, retry: bool) -> bool:
    """Return whether a slot is done once its work has ended by itself; `failed`: by an error.

    By default it is done all the same, since an error that comes again each time must not stop all later slots. With
    `retry` it is not: this process may be out of memory, say, and another one could do the work. Then the record still
    says that the slot was begun and is not done, so the next leader runs it as a takeover.
    """
    return not (failed and retry)


def should_yield(failures: int, *, rivals: bool) -> bool:
    """Return whether a leader hands over, since its work has failed so many times in a row.

    The fault may be in its process: a full disk, a broken installation, a terminal that is gone. If it does not know of
    `rivals`, it hands over after the fourth failure, the eighth, the sixteenth and so on, and goes on if nobody comes.
    """
    return failures >= FAILURES_BEFORE_YIELDING and (rivals or failures & (failures - 1) == 0)


def failure_backoff(failures: int, *, poll: float, longest: float) -> float:
    """Return for how many seconds a process leaves what is free to others, after so many failures in a row.

    So one that works well is always first, and of two that fail the one that has failed less often. If nobody else
    comes, the process goes on, a moment later. So the group never stands still.

    Args:
        failures: how often.
        poll: seconds between two looks of a standby.
        longest: seconds, at most.
    """
    return (
        min(longest, 4 * poll * 2.0 ** min(failures - FAILURES_BEFORE_YIELDING, 10))
        if failures >= FAILURES_BEFORE_YIELDING
        else 0.0
    )


def next_turn(
    known: Slot | None,
    length: float,
    now: float,
    *,
    rerun: bool,
    lost: bool = False,
    crashed: bool = False,
    paused: bool = False,
) -> Turn:
    """Return what to do as the new leader at `now`, or as the old one when the slot has ended.

    Slots keep to one grid: those that have passed meanwhile are skipped, and the present one starts at once.

    Args:
        known: the last slot that is known of. If it was left running, it was interrupted.
        length: of a slot, in seconds.
        now: the time.
        rerun: an interrupted slot is run again, even after its end. Otherwise it counts as done.
        lost: what `may_be_lost` says. If it is true, the present slot counts as interrupted too. But if no slot is
            known at all, it is run in any case: otherwise the first slot of a group might never be run.
        crashed: what `implies_crash` returned. It counts against an interrupted slot.
        paused: an interrupted slot is not run again.
    """
    if known is None:
        return Turn(Slot(1, now + length), run=True, takeover=lost)
    given_up: tuple[int, ...] = ()
    failed = None
    if not known.done:
        if crashed:
            attempts, failures = count_crash(known.attempts, known.failures, rerun=rerun and not paused)
            known = replace(known, attempts=attempts, failures=failures)
        if known.attempts.exhausted:
            failed = known
        elif rerun and not paused:
            return Turn(known, run=True, takeover=True)
        else:
            given_up = (known.number,)
        known = replace(known, done=True)
    if now < known.ends:
        return Turn(known, run=False, given_up=given_up, failed=failed)
    skipped = int((now - known.ends) // length)
    number, ends = known.number + 1 + skipped, known.ends + (skipped + 1) * length
    slot = Slot(number, ends, failures=known.failures, succeeded=known.succeeded)
    if slot.number > MAX_SLOT_NUMBER:
        slot, skipped = replace(slot, number=1), 0
    if lost and not rerun:
        given_up = (*given_up, slot.number)
        return Turn(replace(slot, done=True), run=False, skipped=skipped, given_up=given_up, failed=failed)
    return Turn(slot, run=True, takeover=lost, skipped=skipped, given_up=given_up, failed=failed)


@dataclass(slots=True)
class Rivals:
    """Whether there may be other candidates than `me`, to which a worker gives way after its slot.

    To give way is to pause for a little more than a poll before the next look at the lease. A worker that is alone does
    not do it, because each of its slots would begin that much later for nothing.

    Some candidates are neither heard nor seen: those that do not announce themselves, and have not written the record,
    since standing by writes nothing. So a worker also gives way after every tenth slot in a row.
    """

    me: str
    first: tuple[str, int, int] | None = None
    """The key of the record that the first look found. Its writer may be gone."""
    looked: bool = False
    seen: bool = False
    alone: int = 0

    def observe(self, record: Record | None) -> None:
        """Learn who has written the record that is there now."""
        key = record.key if record else None
        if not self.looked:
            self.looked, self.first = True, key
        elif record and record.holder != self.me and key != self.first:
            self.seen, self.alone = True, 0

    def may_exist(self, *, has_peers: bool) -> bool:
        """Return whether to give way after a slot of ours; `heard`: other members announce themselves."""
        self.alone += 1
        if self.alone >= MAX_SLOTS_WITHOUT_YIELDING:
            self.seen, self.alone = False, 0
            return True
        return has_peers or self.seen
