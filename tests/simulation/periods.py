"""Worlds whose job handles everything since `term.last_success`, and the breakages of that value's rules.

The job fails at times, and returns early once `term.lost` is set. A ledger lists the ticks of the complete runs.
Operators pause, trigger and backfill. In one world, records are lost and restored from backups.

Additional invariants:

- `term.last_success` is None or in the ledger, so no period is skipped.
- It never moves back in one process.
- With no data loss, it is at least the latest complete run whose end was recorded before a stop.
"""

from dataclasses import replace
from typing import Any

import politics
from election import Event
from politics.worker.cron import ticks
from politics.worker.cron.state import COVERED, RAN, Tick
from politics.worker.history.runs import to_unix_ms
from politics.worker.record.orders import TRIGGER
from tests.simulation.backups import BackupWorld
from tests.simulation.broken_ticks import tick_breakage
from tests.simulation.threads import Process
from tests.simulation.ticks import LOSSLESS_TICK_FAULTS, STEP_MS, ScheduledWorker, TickWorld, current_world
from tests.simulation.world import Fault, InvariantViolation, decode_or_none

PERIOD_FAULTS = (*LOSSLESS_TICK_FAULTS, "backfill", "backfill", "stop", "resign", "resign", "resume group")
LOSSY_PERIOD_FAULTS = (*PERIOD_FAULTS, "restart", "flush", "evict", "restore", "restore", "kill")
FAILURE_RATE = 0.2


class Sweeper(ScheduledWorker):
    """A job that returns, instead of raising, when it has to stop."""

    def perform(self, term: politics.Term) -> None:
        world = current_world()
        world.slot_started(term)
        if world.rng.random() < FAILURE_RATE:
            raise ValueError("the work failed")
        is_complete = not term.lost.wait(world.rng.choice([0, 0.5, 2]))
        world.returned(term, is_complete=is_complete)

    def on_event(self, event: Event) -> None:
        """Other worlds check the events."""


class PeriodWorld(TickWorld):
    """A world that loses no record."""

    worker = Sweeper

    def __init__(self, *args: Any, **more: Any) -> None:
        self.ledger: set[int] = set()
        self.last_returned: politics.Term | None = None
        """The term of the last complete run."""
        self.recorded_success = 0
        self.given: dict[Process, int] = {}
        """The last value that the job has received in each process."""
        self.early_returns = self.long_periods = self.empty_periods = 0
        super().__init__(*args, **more)

    def inject(self, fault: Fault) -> None:
        if fault.kind == "backfill":
            tick = (self.true_ms // STEP_MS - self.tick_rng.choice([0, 1, 4])) * STEP_MS
            self.send_commands({TRIGGER: [f"order {next(self.order_ids)}", tick]})
        super().inject(fault)

    def slot_started(self, term: politics.Term) -> None:
        process = self.current_process()
        since = to_unix_ms(term.last_success) if term.last_success else 0
        if since and since not in self.ledger:
            self.violation = InvariantViolation(f"tick {term.iteration} got {since}, which no run has completed")
        earliest = self.given.get(process, 0)
        if self.valid(process, term._lease):
            earliest = max(earliest, self.recorded_success)
        if since < earliest:
            self.violation = InvariantViolation(f"tick {term.iteration} got {since}, although {earliest} was known")
        self.given[process] = since
        self.long_periods += 0 < since < term.iteration - STEP_MS
        self.empty_periods += since >= term.iteration

    def returned(self, term: politics.Term, *, is_complete: bool) -> None:
        if is_complete:
            self.ledger.add(term.iteration)
            self.last_returned = term
        else:
            self.early_returns += 1

    def landed(self, name: str, before: bytes | None, data: bytes) -> None:
        record, term = decode_or_none(data), self.last_returned
        if name != "job" or term is None or record.fence != term.fence or record.note.get("work") != RAN:
            return
        is_its_end = record.note.get("backfill", record.note["tick"]) == term.iteration
        if is_its_end and not term._lease._stop_reason and self.valid(self.holders[record.holder], term._lease):
            self.recorded_success = max(self.recorded_success, term.iteration)


class LossyPeriodWorld(BackupWorld, PeriodWorld):
    """A world that loses and restores records."""

    def landed(self, name: str, before: bytes | None, data: bytes) -> None:
        """A recorded success may be lost here, so it sets no lower bound."""


_cover, _merge, _note, _after_result = ticks.cover, ticks.merge, Tick.note, ticks.after_result


def covers_a_stopped_run(tick: Tick, *, was_stopped: bool) -> Tick:
    return _cover(tick, was_stopped=False)


def covers_a_failed_run(*args: Any) -> Tick:
    return _cover(_after_result(*args), was_stopped=False)


def covers_until_the_backfill_began(tick: Tick, *, was_stopped: bool) -> Tick:
    return replace(_cover(replace(tick, backfill=None), was_stopped=was_stopped), backfill=tick.backfill)


def backfill_moves_it_back(tick: Tick, *, was_stopped: bool) -> Tick:
    return tick if was_stopped else replace(tick, covered=tick.term_tick)


def without_the_key(tick: Tick) -> dict[str, Any]:
    return {key: value for key, value in _note(tick).items() if key != COVERED}


def trusts_the_later_record(known: Tick | None, seen: Tick | None, wall: int) -> Tick | None:
    return _merge(known and replace(known, covered=0) if seen else known, seen, wall)


SIMULATIONS = [
    ("periods since the last success", PERIOD_FAULTS, PeriodWorld),
    ("periods with lost records", LOSSY_PERIOD_FAULTS, LossyPeriodWorld),
]
BROKEN_RULES = {
    (PeriodWorld, PERIOD_FAULTS): {
        "a run that returns after a stop is the last success": (ticks, "cover", covers_a_stopped_run),
        "a failed run is the last success": (ticks, "after_result", covers_a_failed_run),
        "a backfill covers the time until it began": (ticks, "cover", covers_until_the_backfill_began),
        "a backfill moves the last success back": (ticks, "cover", backfill_moves_it_back),
        "the last success is not stored": (Tick, "note", without_the_key),
    },
    (LossyPeriodWorld, LOSSY_PERIOD_FAULTS): {
        "a record without the last success erases it": (ticks, "merge", trusts_the_later_record),
    },
}
CAUGHT = tuple(
    tick_breakage(what, patch, rule="last success", kinds=kinds, world=world)
    for (world, kinds), rules in BROKEN_RULES.items()
    for what, patch in rules.items()
)
