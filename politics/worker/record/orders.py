"""The *orders* in a job's lease record: commands that pass from leader to leader. Pure.

This module has their keys, and parses their values. `politics/ops/control.py` writes an operator's orders, and the
agendas obey them. `PAUSED`, `CANCEL` and `RETIRED` are in `election/record.py`, because the election reads them.

A group has at most one trigger, in one of five forms.

- `"3f9a01c2"`: run a scheduled job now. The leader records this id with the run, so that it runs only once.
- `["3f9a01c2", 1767236400000]`: the same, with this `term.tick`. This is a backfill.
- `41`: start the slot after slot 41 now. It needs no id, because it no longer applies once slot 42 has started.
- `["3f9a01c2", 1767236400000, 1767236400000]`: from `politics retry`. It is a backfill that takes over the progress of
  the run whose `at` is the last number.
- `[41, 39, 1767150000000]`: likewise, the slot after slot 41 takes over the progress of slot 39. The last number is
  `Slot.succeeded`, so that a success voids the order.

Release 2.2 ignores both forms of a retry, which is safer than starting from the first item.

`cancel` names its run: the slot number, or the tick's `at`. The order stays in the record, so a later run with the
same number would be canceled too. Ticks follow the clock, so they do not repeat. Slot numbers can, in one case: a lock
with the group's name erases the slot but keeps the orders, and the numbering restarts at 1. `number_after_cancel`
therefore moves a new slot past the canceled number.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from election.record import CANCEL as CANCEL
from politics.worker.record.instants import YEAR_9999_MS

TRIGGER = "trigger"
"""The order with which `politics trigger` or `politics retry` requests a run."""
VOID = "void"
"""The order with which `politics forget` discards a tick that a wrong clock has put in the future. See `is_void`."""
RESUMED = "resumed"
"""The order that replaces a schedule's pause: when it ended, in Unix milliseconds on the operator's clock."""
REMOVED = "removed"
"""The order that says when the source last stopped returning an entry, in Unix milliseconds."""
BID = "bid"
"""The order with which a preferred worker asks for the lease. See `priority.py`."""
ABANDONED = "abandoned"
"""The order that names a canceled job that is still running without the lease. See `abandoned.py`."""
CONTINUES = "from"
"""The metadata key in which a leader keeps the run that a retry has named, because the order may be replaced."""

MAX_TRIGGER_LENGTH = 64
"""The maximum length of a trigger id. Ids are printable ASCII, so they fit in the record."""
MAX_BACKFILL_ID_LENGTH = 16
"""A backfill's id is shorter, which leaves room for its tick."""
SMALLEST_TICK_MS = 10**12
"""Tells the two meanings of a `cancel` order's number apart.

Slots count up from 1, and a tick is a time in Unix milliseconds. This is a time in 2001, so a smaller number is a slot.
"""


class AbandonedJob(NamedTuple):
    """The value of the order `abandoned`: a canceled run whose job has not returned, and its process."""

    run: int
    pid: int
    tag: str


def read_abandoned(order: object) -> AbandonedJob | None:
    """Parse the order `abandoned`. Return None if it is missing or invalid."""
    match order:
        case [int(run), int(pid), str(tag)] if tag:
            return AbandonedJob(run, pid, tag)
    return None


def read_trigger(name: object) -> str:
    """Return a trigger id, or an empty string if it is invalid or too long."""
    if not isinstance(name, str) or len(name) > MAX_TRIGGER_LENGTH:
        return ""
    return name if name.isascii() and name.isprintable() else ""


def read_tick_trigger(command: object) -> tuple[str, int | None]:
    """Return the id of a schedule's trigger, or an empty string, and the tick to backfill, if any."""
    match command:
        case [str(name), int(tick)] | [str(name), int(tick), int()]:
            if len(name) <= MAX_BACKFILL_ID_LENGTH and 0 <= tick < YEAR_9999_MS:
                return read_trigger(name), int(tick)
    return read_trigger(command), None


def cancels(command: object, run: int | None) -> bool:
    """Return whether `command` cancels the run with this slot number or `at`."""
    return type(command) is int and command == run


def number_after_cancel(command: object, number: int) -> int:
    """Return the number of a new slot that would be `number`: always past the slot that `command` has canceled."""
    # A group that once had a schedule may still have the cancel of a tick. Do not move the slot past that huge number.
    if type(command) is int and number <= command < SMALLEST_TICK_MS:
        return command + 1
    return number


def triggers_after(command: object, slot: int, succeeded: int) -> bool:
    """Return whether `command` requests the slot after this one. `succeeded` is `Slot.succeeded`."""
    match command:
        case [int(after), int(), int(last_success)]:
            return (after, last_success) == (slot, succeeded)
    return type(command) is int and command == slot


def continued_run(command: object) -> int:
    """Return the slot number or `at` of the run that a trigger retries, or 0 if it is no retry."""
    match command:
        case [str(), int(), int(run)] | [int(), int(run), int()] if 0 < run < YEAR_9999_MS:
            return run
    return 0


def continues_note(run: int) -> dict[str, int]:
    """Return the metadata for the `continues` of a slot or a tick."""
    return {CONTINUES: run} if run else {}


def read_continues(note: Mapping[str, Any], own_run: int) -> int:
    """Return the earlier run that the note of the slot or tick `own_run` continues, or 0."""
    run = note.get(CONTINUES)
    return run if type(run) is int and 0 < run < own_run else 0
