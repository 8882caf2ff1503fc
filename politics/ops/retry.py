"""`politics retry`: orders the rest of a job's last run, or explains why that is impossible.

The order is a trigger that names the run (`worker/record/orders.py`). It is written by compare-and-swap, so the checks
hold for the record that receives it. The leader voids it if another run starts first.
"""

import secrets
from typing import Any

from election import Register
from election.record import Record
from election.stores.descriptions import store_options_of
from election.values.commands import suggest
from politics.health.status import LeaseStatus, status_when_written
from politics.ops.control import CommandRejected, Commands, reject_if_removed, send_commands, slot_in
from politics.ops.status.add_ons import has_items
from politics.ops.triggered_run import TriggeredRun
from politics.worker.cron.state import SKIPPED, Tick, read_note
from politics.worker.history.reader import read_history
from politics.worker.history.runs import DONE, called_the_job, to_unix_ms
from politics.worker.record.instants import format_instant
from politics.worker.record.orders import TRIGGER, read_tick_trigger
from politics.worker.record.progress import progress_owner
from politics.worker.record.slots import Slot


def retry_run(register: Register, group: str) -> TriggeredRun:
    """Request the rest of the last run. If that has been requested already, follow the earlier request.

    Raises:
        CommandRejected: as for `send_commands`, or the last run cannot be continued. The message says what to run.
        StoreUnavailable: the store is unreachable.
    """
    trigger_id = secrets.token_hex(4)
    orders: list[Any] = []  # one for each call of `commands`; the last call is the one that was written

    def commands(record: Record) -> Commands:
        reject_if_removed(register, group, record)
        orders.append(_order_for(register, group, record, trigger_id))
        return {TRIGGER: orders[-1]}

    send_commands(register, group, commands)
    order = orders[-1]
    _, tick = read_tick_trigger(order)
    return TriggeredRun(register, group, order[0], tick, is_retry=True)


def _order_for(register: Register, group: str, record: Record, trigger_id: str) -> Any:
    lease = status_when_written(group, record)
    where = store_options_of(register)
    if has_items(record):
        raise CommandRejected(f"{group!r} divides its work among its workers, so it has no run to retry")
    if lease.trigger and lease.trigger.is_retry and not lease.unfinished:
        return record.orders[TRIGGER]
    status = suggest("status", group, where=where)
    if lease.unfinished:
        raise CommandRejected(f"The last run of {group!r} is not over, so it needs no retry. See `{status}`")
    if lease.trigger:
        raise CommandRejected(f"{group!r} has a trigger that has not started, and that runs first. See `{status}`")
    if tick := read_note(record.note):
        return [trigger_id, tick.tick_to_retry, _tick_to_continue(lease, tick, record, where)]
    if slot := slot_in(record):
        return [slot.number, _slot_to_continue(register, lease, slot, record), slot.succeeded]
    return trigger_id  # the record has no runs, so `send_commands` rejects this, and explains why


def _tick_to_continue(lease: LeaseStatus, tick: Tick, record: Record, where: str) -> int:
    """Return the `at` of the run to continue."""
    if tick.tick_to_retry and lease.progress:
        return progress_owner(record.progress)
    # Starting from the top is right only if the run has finished no item, and not if another has erased its progress.
    is_last_run = tick.work != SKIPPED or tick.continues
    if tick.tick_to_retry and is_last_run and record.progress is None:
        return tick.run_ids.start
    if failed := tick.tick_to_retry or tick.failed_tick:
        raise _cannot_continue(lease.name, "--tick", format_instant(failed), where=where)
    raise _nothing_to_retry(lease.name, where)


def _slot_to_continue(register: Register, lease: LeaseStatus, slot: Slot, record: Record) -> int:
    """Return the number of the slot to continue."""
    where = store_options_of(register)
    if lease.progress:
        return progress_owner(record.progress)
    if not (slot.failures.count or slot.failures.interruptions or _was_canceled(register, lease.name, slot)):
        raise _nothing_to_retry(lease.name, where)
    if record.progress is not None:
        raise _cannot_continue(lease.name, where=where)
    return slot.number


def _was_canceled(register: Register, group: str, slot: Slot) -> bool:
    """Return whether the last run has ended early. The record cannot tell: a cancel may have come too late."""
    run = next(filter(called_the_job, read_history(register, group)), None)
    return run is not None and run.outcome != DONE and to_unix_ms(run.started) > slot.succeeded


def _cannot_continue(group: str, *options: str, where: str) -> CommandRejected:
    trigger = suggest("trigger", group, *options, where=where)
    return CommandRejected(
        f"The record of {group!r} no longer shows how far its failed run got. To repeat all of it, run `{trigger}`"
    )


def _nothing_to_retry(group: str, where: str) -> CommandRejected:
    history = suggest("history", group, where=where)
    trigger = suggest("trigger", group, where=where)
    return CommandRejected(
        f"There is nothing to retry, because the record of {group!r} shows no failed run. See `{history}`. "
        f"Only if all its work should be done again, run `{trigger}`"
    )
