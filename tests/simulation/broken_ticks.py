"""Breakages of the rules for scheduled ticks and operator commands (the record's `orders`). See `breakages`."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import election.term
from election import LeaseTerm
from election.cell import LeaseCell
from election.record import Record, State
from politics.worker.agenda import Assignment
from politics.worker.cron import catch_up, ticks
from politics.worker.cron.agenda import TickAgenda, TickNote
from politics.worker.cron.policy import TickPolicy
from politics.worker.cron.ticks import RAN, RUNNING, Situation, Tick, TickTurn
from politics.worker.iteration import IterationRunner
from tests.simulation.breakages import LONG_SECONDS, SHORT_SECONDS, Breakage
from tests.simulation.ticks import LOSSLESS_TICK_FAULTS, TICK_FAULTS, ScheduleChangeWorld, TickWorld, UnseenTickWorld

_note = Tick.note
_next_turn = ticks.next_turn
_ended = ticks.ended
_choose = catch_up.choose
_record = LeaseCell.record
_end = TickAgenda.end


def not_written(self: Tick) -> dict[str, Any]:
    return _note(replace(self, at=self.at - 1, work=RAN, following=None) if self.work == RUNNING else self)


def own_clock(known: Tick | None, _seen: Tick | None, _wall: int) -> Tick | None:
    return known


def watermark_follows_clock(known: Tick | None, rules: TickPolicy, wall: int, situation: Situation) -> TickTurn:
    if known and known.work != RUNNING:
        known = replace(known, at=min(known.at, wall), through=min(known.through, wall))
    return _next_turn(known, rules, wall, situation)


def without_doubt(known: Tick | None, rules: TickPolicy, wall: int, situation: Situation) -> TickTurn:
    return _next_turn(known, rules, wall, replace(situation, lost=False))


def backfills_new_schedule(known: Tick, rules: TickPolicy, wall: int, since: int) -> tuple[Tick, TickPolicy]:
    return known, rules


def drops_what_the_old_schedule_missed(
    known: Tick, rules: TickPolicy, wall: int, since: int
) -> tuple[Tick, TickPolicy]:
    if known.following in (None, rules.following(known.passed)):
        return known, rules
    return replace(known, through=max(known.passed, since)), rules


def rerun_unmarked(*args: Any, **kwargs: Any) -> TickTurn:
    return replace(_next_turn(*args, **kwargs), takeover=False)


def reruns_in_doubt_tick(known: Tick, rules: TickPolicy, *rest: Any) -> Any:
    return _choose(known, replace(rules, rerun=True), *rest)


def overrun_is_missed(*args: Any) -> TickTurn:
    turn = _ended(*args)
    return replace(turn, tick=replace(turn.tick, through=0, skipped=()))


def counts_what_is_not_written(self: TickAgenda, assignment: Assignment, *outcome: Any) -> Assignment:
    ended = _end(self, assignment, *outcome)
    self._tick = replace(ended.state, skipped=())
    return ended


def forgets_before_reporting(self: TickNote, _now: float) -> Mapping[str, Any]:
    return self._turn.note(reported=True)


def trigger_not_remembered(self: Tick) -> dict[str, Any]:
    return _note(replace(self, trigger=""))


def trigger_ignores_schedule(after: int, rules: TickPolicy, wall: int) -> int:
    return max(after, wall) + 1


def successor_without_orders(self: LeaseCell, fence: int, state: State, **more: Any) -> Record:
    return _record(self, fence, state, **more | ({"before": None} if state is State.HELD else {}))


def old_orders(record: Record, found: Record) -> Record:
    return replace(record, orders=found.orders) if found.holder == record.holder else record


def pause_comes_too_late(self: IterationRunner, lead: LeaseTerm) -> Assignment | None:
    assignment = self._agenda.next(lead.orders)
    return assignment if not assignment.needs_write or self.record(lead, assignment) else None


DATA_LOSS_FAULTS = ("flush", "restart", "kill", "kill", "stop", "pause", "clock")


def tick_breakage(
    what: str,
    *patches: tuple[Any, str, Any],
    rule: str = "ticks",
    kinds: tuple[str, ...] = TICK_FAULTS,
    seconds: float = LONG_SECONDS,
    world: type[TickWorld] = TickWorld,
) -> Breakage:
    return Breakage(rule, what, patches, kinds, world, seconds)


CAUGHT = (
    tick_breakage(
        "a tick is not recorded before it runs",
        (Tick, "note", not_written),
        seconds=SHORT_SECONDS,
    ),
    tick_breakage(
        "a successor continues from its own clock instead of the recorded tick",
        (ticks, "merge", own_clock),
    ),
    tick_breakage("a clock that is set back repeats ticks", (ticks, "next_turn", watermark_follows_clock)),
    tick_breakage(
        "a changed schedule catches up on ticks that the old one did not have",
        (ticks, "after_change", backfills_new_schedule),
        kinds=LOSSLESS_TICK_FAULTS,
        world=ScheduleChangeWorld,
    ),
    tick_breakage(
        "a changed schedule drops all missed ticks",
        (ticks, "after_change", drops_what_the_old_schedule_missed),
        kinds=LOSSLESS_TICK_FAULTS,
        seconds=SHORT_SECONDS,
        world=ScheduleChangeWorld,
    ),
    tick_breakage(
        "a rerun is not marked as a takeover",
        (ticks, "next_turn", rerun_unmarked),
        seconds=SHORT_SECONDS,
    ),
    tick_breakage(
        "a tick that a lost leader may have started is not marked as a takeover",
        (ticks, "next_turn", without_doubt),
        kinds=DATA_LOSS_FAULTS,
    ),
    tick_breakage(
        "a tick that a lost leader may have started is rerun although reruns are disabled",
        (catch_up, "choose", reruns_in_doubt_tick),
        kinds=("flush", "flush", "kill", "kill"),
        world=UnseenTickWorld,
    ),
    tick_breakage("a tick that fired during the previous run is caught up", (ticks, "ended", overrun_is_missed)),
    tick_breakage(
        "skipped ticks are not reported",
        (IterationRunner, "_report_skipped", lambda *_args: None),
        seconds=SHORT_SECONDS,
    ),
    tick_breakage(
        "skipped ticks leave the record before they are reported",
        (TickNote, "__call__", forgets_before_reporting),
        seconds=SHORT_SECONDS,
    ),
    tick_breakage(
        "skipped ticks are forgotten before they are recorded",
        (TickAgenda, "end", counts_what_is_not_written),
        seconds=SHORT_SECONDS,
    ),
    tick_breakage("an executed trigger is not recorded", (Tick, "note", trigger_not_remembered)),
    tick_breakage(
        "a triggered run collides with a later tick, or skips one",
        (ticks, "_instant_for_trigger", trigger_ignores_schedule),
        seconds=SHORT_SECONDS,
    ),
    tick_breakage(
        "a successor drops operator commands",
        (LeaseCell, "record", successor_without_orders),
        rule="orders",
    ),
    tick_breakage(
        "a holder overwrites the commands in a vacant record with older ones",
        (election.term, "merge_orders", old_orders),
        rule="orders",
    ),
    tick_breakage(
        "a pause found while recording a tick does not stop that tick",
        (IterationRunner, "next", pause_comes_too_late),
        rule="orders",
    ),
)
