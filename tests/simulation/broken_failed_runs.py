"""The rules of `politics retry` and of overcome errors, each broken on purpose. `failed_runs.py` has the worlds."""

from dataclasses import replace
from typing import Any

import politics.ops.retry
import politics.worker.agenda
from politics.worker.cron import state, ticks
from politics.worker.cron.state import Tick
from politics.worker.record import slots
from politics.worker.record.orders import triggers_after
from politics.worker.record.progress import progress_to_take_over
from politics.worker.resuming import attempt
from politics.worker.resuming.attempt import ItemAttempt
from politics.worker.resuming.loop import ItemLoop
from tests.simulation.breakages import Breakage
from tests.simulation.failed_runs import (
    CRASH_FAULTS,
    KEY_FAULTS,
    FailedSlotWorld,
    FailedTickWorld,
    FlakySlotWorld,
    MixedFailedTickWorld,
    UpgradeWorld,
)

_start, _find_start, _tick_to_continue = ItemAttempt.start, ItemLoop._find_start, politics.ops.retry._tick_to_continue


def any_run_takes_over(stored: Any, run_ids: range, succeeded_ms: int) -> Any:
    return progress_to_take_over(stored, range(1, run_ids.stop), succeeded_ms)


def due_slot_continues(known: Any, *args: Any, **orders: Any) -> slots.Turn:
    turn = slots.next_turn(known, *args, **orders)
    if orders["triggered"] and turn.slot.number != known.number:
        return replace(turn, slot=replace(turn.slot, continues=orders["continues"]))
    return turn


def ignores_a_success(order: Any, slot: int, succeeded: int) -> bool:
    return triggers_after(order, slot, order[2] if isinstance(order, list) else succeeded)


def keeps_any_run(last: Tick) -> int:
    return last.run_ids.start


def accepts_erased_progress(lease: Any, tick: Tick, record: Any, where: str) -> int:
    if tick.tick_to_retry and not lease.progress:
        return tick.run_ids.start
    return _tick_to_continue(lease, tick, record, where)


def does_not_rename(items: ItemAttempt, *args: Any, **more: Any) -> Any:
    items._taken_over = None
    return _start(items, *args, **more)


def repeats_overcome_errors(loop: ItemLoop, entries: Any, tracker: Any) -> Any:
    first, progress = _find_start(loop, entries, tracker)
    return first, progress._replace(errors=tracker.errors)


STARTS_FROM_THE_TOP = (attempt, "progress_to_take_over", lambda *_args: None)
BROKEN_RULES = {
    (FailedSlotWorld, CRASH_FAULTS): {
        "the retry of a slot starts from the top": STARTS_FROM_THE_TOP,
        "a due slot takes over the progress": (politics.worker.agenda, "next_turn", due_slot_continues),
        "a slot forgets the run that it continues": (slots, "continues_note", lambda _run: {}),
    },
    (UpgradeWorld, ("bug",)): {
        "a success does not void the order": (politics.worker.agenda, "triggers_after", ignores_a_success),
    },
    (FlakySlotWorld, KEY_FAULTS): {
        "repeated items overcome errors": (ItemLoop, "_find_start", repeats_overcome_errors),
        "a retry that cannot find its key starts over": (ItemAttempt, "_restart_command", lambda _items: ""),
    },
    (FailedTickWorld, CRASH_FAULTS): {
        "the retry of a tick starts from the top": STARTS_FROM_THE_TOP,
        "a run that is no retry takes over the progress": (attempt, "progress_to_take_over", any_run_takes_over),
        "an overtaken order is obeyed": (ticks, "is_retry_current", lambda *_args: True),
        "a skip keeps the progress of another tick": (ticks, "_run_to_keep", keeps_any_run),
        "a tick forgets the run that it continues": (state, "continues_note", lambda _run: {}),
        "the command accepts erased progress": (politics.ops.retry, "_tick_to_continue", accepts_erased_progress),
    },
    (MixedFailedTickWorld, CRASH_FAULTS): {
        "a retry does not rename the progress before its first item": (ItemAttempt, "start", does_not_rename),
    },
}
CAUGHT = tuple(
    Breakage("operator's retry", what, (patch,), kinds, world, 30.0)
    for (world, kinds), rules in BROKEN_RULES.items()
    for what, patch in rules.items()
)
