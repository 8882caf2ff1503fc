"""Decides which slot is due, and whether its job runs. Pure.

A slot starts every `iteration_length` seconds. The lease record's metadata describes the current one:
`{"slot": 7, "work": "running" | "done", "left_ms": 8200}`.

- `left_ms` is the time left in the slot rather than a timestamp, so clocks are never compared. A reader adds it to the
  time when it received the record. That estimate is late by the record's age and never early, so the earliest wins.
- A leader writes its first slot in the compare-and-swap that takes the lease, so every leader's slot is on record.
- A leader writes `done` before it releases the lease. Otherwise the next leader would run the job again.
- If the store loses the record, a candidate writes the slot that it knows into the vacant one. See `should_restore`.
- `failures` (consecutive, across leaders), `error`, `interruptions`, `dropped` and `ok_ms` (the start of the last
  successful run) are for monitoring, and never decide whether a slot runs.
- `skipped` marks a slot that is `done` only because of a pause, so that monitoring does not take it for a success.
- `cause` says whether the last failure ended a process. It and `ok_ms` influence who runs a slot: see `priority.py`.
- `crashes`, `errors`, `retries` and `retry_ms` count and limit the reruns of a slot. See `attempts.py`.
- `from` marks the slot of `politics retry`, and names the slot whose progress it takes over. See `progress.py`.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from election.lease import LeasePolicy
from election.record import State
from election.rules import View, is_own_takeover
from politics.worker.record.attempts import Attempts, read_attempts
from politics.worker.record.failures import Failures, count_crash, read_failures, read_success, success_note
from politics.worker.record.instants import FAR_MS
from politics.worker.record.orders import continues_note, read_continues

RUNNING = "running"
DONE = "done"
MAX_SLOT_NUMBER = 2**53 - 1
"""Slot numbers wrap to 1 after this, so a leader never writes one that readers reject."""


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
    continues: int = field(default=0, compare=False)
    """The number of the slot that an operator has retried with this one, or 0."""

    counts_failures = True
    """See `Tick.counts_failures`."""

    @property
    def is_retry(self) -> bool:
        """Whether `politics retry` has started this slot."""
        return bool(self.continues)

    @property
    def run_ids(self) -> range:
        """The numbers under which the last run may have its progress. Every run erases or renames earlier progress."""
        first = 1 if self.skipped else self.continues or self.number
        return range(first, self.number + 1)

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
        note |= continues_note(self.continues)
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
    counts = (read_failures(note), read_attempts(note), read_success(note))
    return Slot(number, ends, work == DONE, *counts, skipped, read_continues(note, number))


def merge(known: Slot | None, seen: Slot | None) -> Slot | None:
    """Combine the known slot with a newly read one. The new one wins, but a finished attempt never restarts."""
    if known is None or seen is None or known.number != seen.number:
        return seen or known
    later = seen if seen.progress >= known.progress else known
    # An estimate of the end is never early, so the earliest is the best.
    return replace(later, ends=min(known.ends, seen.ends))


def should_restore(known: Slot, note: Mapping[str, Any], now: float, wait: float) -> bool:
    """Return whether to write the `known` slot into a vacant record that has this `note`.

    The next leader may be a process that has just started, and would otherwise run the job again as slot 1. `wait` is
    the longest time from a candidate's first read of the record to its election.
    """
    # A slot that has ended holds no run back. It may also be long out of date, and would then overrule a current one.
    if now >= known.ends:
        return False
    if not note:
        # A slot that ends during the wait holds no run back either. With `on_failover="skip"`, it would make the next
        # leader skip the run that is then due.
        return now + wait < known.ends
    recorded = read_note(note, now, math.inf)
    if recorded is None:  # the note of another kind of holder, such as a worker with a schedule
        return False
    # Only a later slot replaces an earlier one, so the survivors do not overwrite each other forever.
    return (known.number, known.progress) > (recorded.number, recorded.progress)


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
    continues: int = 0,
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
        paused: an interrupted or failed slot does not run again, unless it is an operator's retry.
        triggered: an operator has requested a run after `known`. It is an extra slot that ends when `known` would have.
        continues: the slot that this trigger retries, or 0. A slot that is due anyway is no retry, and does all items.
        canceled: an operator has canceled `known`, so it is neither rerun nor retried.
    """
    if known is None:
        return Turn(Slot(1, now + length), run=True, takeover=lost)
    last = known
    if canceled:
        last = replace(last, attempts=last.attempts.with_retry(0))
    is_held = paused and not last.is_retry

    # 1. Rerun an interrupted slot, or give it up.
    given_up: tuple[int, ...] = ()
    failed = None
    if not last.done:
        may_rerun = rerun and not is_held and not canceled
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
        return replace(_retry_if_due(last, now, paused=is_held), given_up=given_up, failed=failed)

    # 3. Start the current slot, unless a lost leader may have started it and it must not run twice.
    slot, skipped = _current_slot(last, length, now)
    is_extra = triggered and (paused or now < last.ends)
    if is_extra:
        slot = replace(slot, continues=continues)
    if lost and not rerun:
        given_up = (*given_up, slot.number)
        if not paused:  # it would have been skipped anyway
            slot = replace(slot, failures=slot.failures.after_dropping(1))
        return Turn(replace(slot, done=True), run=False, skipped=skipped, given_up=given_up, failed=failed)
    takeover = lost or slot.is_retry
    return Turn(slot, run=True, takeover=takeover, skipped=skipped, given_up=given_up, failed=failed)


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
