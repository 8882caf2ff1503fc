"""Operator commands for a group: pause, resume and run now.

Commands are stored in the `orders` field of the group's record, and each leader inherits them. Writing one does not
disturb the lease. They are lost only if the store loses the record while the leader is down. A pause survives even
that, because any worker that has seen it restores it.
"""

import difflib
import math
import secrets
import shlex
import time
from collections.abc import Callable, Mapping
from typing import Any

from election import ElectionError, Register, StoreUnavailable
from election.cell import write_orders
from election.record import RETIRED, Record, State
from politics.sharing.feeds.failure_store import is_failure_record
from politics.worker.agenda import PAUSED, TRIGGER
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from politics.worker.cron.ticks import read_note
from politics.worker.slots import read_note as read_slot
from politics.worker.triggers import read_tick_trigger

Commands = Mapping[str, Any]


class CommandRejected(ElectionError):
    """Raised when an operator command cannot be delivered to a group."""


def send_commands(
    register: Register, group: str, commands: Commands | Callable[[Record], Commands], *, scheduled: bool = False
) -> Commands:
    """Update a group's operator commands and return the previous ones.

    Args:
        register: The store.
        group: The group name.
        commands: The commands to set, or a function that derives them from the record. A value of None removes one.
        scheduled: Reject a group that has no schedule.

    Raises:
        CommandRejected: The group is unknown, is a plain lock or lacks a required schedule, or the store failed after
            the command was sent.
    """
    before: Mapping[str, Any] | None = None

    def change(record: Record) -> Mapping[str, Any]:
        nonlocal before
        orders = commands(record) if callable(commands) else commands
        slot = read_slot(record.note, 0.0, math.inf)
        if record.state is State.HELD and read_note(record.note) is None and not slot:
            raise CommandRejected(f"{group!r} is held by {record}, which is not a worker and would ignore the command")
        if record.state is State.OPEN and read_note(record.note) is None and not slot and any(orders.values()):
            raise CommandRejected(
                f"{group!r} is a lock, not a worker group, and ignores commands. To block its runs, hold it: "
                f"politics lock {shlex.quote(group)} -- sleep 1d"
            )
        if (scheduled or TRIGGER in orders) and record.state is State.VACANT and not record.note:
            raise CommandRejected(
                f"{group!r} has had no leader yet, because its store is new or lost the record. Try again in "
                f"{record.ttl:g} s"
            )
        if (scheduled or (TRIGGER in orders and not slot)) and read_note(record.note) is None:
            raise CommandRejected(
                f"{group!r} has no schedule: its workers run every iteration_length, and have no ticks"
                if slot
                else f"{group!r} has no schedule in its record: its workers have none, or it has had no leader "
                "yet. See `politics status`"
            )
        before = record.orders
        ordered = {name: order for name, order in {**before, **orders}.items() if order is not None}
        if PAUSED in orders and record.state is State.VACANT:
            ordered.setdefault(PAUSED, False)  # otherwise a worker that remembers the pause would restore it
        if orders.get(PAUSED):  # store the Unix time of the pause, which older versions treat as true
            ordered[PAUSED] = before.get(PAUSED) or round(time.time())
        return ordered

    try:
        record = write_orders(register, group, change)
    except StoreUnavailable as exc:
        if before is None:
            raise
        raise CommandRejected(f"{exc}. The command may have been stored anyway; check `politics status`") from exc
    if record is None or before is None:
        if jobs := scheduler_jobs(register, group):
            raise CommandRejected(f"{group!r} is a scheduler. Name one of its jobs, such as {jobs[0]!r}")
        hint = suggest_group(register, group) or (
            ". Start a worker for it, or configure its store. Scheduler jobs are named SCHEDULER/JOB, e.g. shop/bill"
        )
        raise CommandRejected(f"There is no record of {group!r} in this store{hint}")
    return before


def send_trigger(register: Register, group: str, tick: int | None = None) -> str | int:
    """Request one extra run, or a backfill of `tick` in Unix milliseconds. It replaces a trigger that has not started.

    Returns:
        The trigger's id, or for a group without a schedule, the number of the slot that the run will follow.

    Raises:
        CommandRejected: As for `send_commands`, or a backfill would replace another trigger.
    """
    name = secrets.token_hex(4)
    sent: str | int = name

    def commands(record: Record) -> Commands:
        nonlocal sent
        slot, last = read_slot(record.note, 0.0, math.inf), read_note(record.note)
        sent = slot.number if slot else name
        if tick is None:
            return {TRIGGER: sent}
        if last and read_tick_trigger(record.orders.get(TRIGGER))[0] not in ("", name, last.trigger):
            raise CommandRejected(f"{group!r} has a trigger that has not started yet. Try again after it has")
        return {TRIGGER: [name, tick]}

    send_commands(register, group, commands, scheduled=tick is not None)
    return sent


def retire(register: Register, group: str, fence: int) -> None:
    """Hide a group from monitoring until a leader with a later fence than `fence` is elected."""
    write_orders(register, group, lambda record: {**record.orders, RETIRED: fence})


def suggest_group(register: Register, group: str) -> str:
    """Return a ": did you mean ...?" suffix for an unknown group, or "" if no name is similar."""
    try:
        names = [
            name for name in register.names() or () if not (is_failure_record(name) or name.startswith(f"{group}/"))
        ]
    except StoreUnavailable:
        return ""
    jobs = [name for name in names if name.endswith(f"/{group}")]  # the Scheduler prefix was omitted
    near = jobs or difflib.get_close_matches(group, names, n=1, cutoff=0.8)
    return f": did you mean {near[0]!r}?" if near else ""
