"""Worlds in which a rare job loses its record, and the breakages of the rule that restores the current slot.

The store's host reboots together with most workers. The survivors do not campaign, so a process that has just started
wins the election. One survivor has read the last record, and another is outdated. One of them reaches the new store
late.

Additional invariants, for the first run after each reboot:

- It starts when it is due. An unfinished slot that lasts beyond the election is rerun, unless the group skips reruns.
- If the lost slot lasts beyond the election, the run does not start early, and reuses no number.
- A trigger that the store has accepted starts it.
"""

import contextlib
import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

import politics
from election.record import Record, State
from election.rules import View
from politics.ops import control
from politics.worker import agenda
from politics.worker.agenda import SlotAgenda
from politics.worker.record import slots
from politics.worker.record.orders import TRIGGER
from tests.simulation import threads
from tests.simulation.breakages import Breakage
from tests.simulation.store import TTL, DirectRegister
from tests.simulation.threads import Process
from tests.simulation.world import LEADER, Fault, InvariantViolation, Worker, World, decode_or_none

SLOT_SECONDS = 7 * TTL
RUN_SECONDS = 2 * TTL
DOWN_SECONDS = 1.5 * TTL
"""The reboot's length, which ends the leader's lease."""
LATE_SECONDS = TTL / 2
"""How long after the others one survivor reaches the new store."""
ELECTION_SECONDS = 2.2 * TTL
"""A slot that lasts this long after the reboot is sure to be restored, and the election is over by then."""
EARLY_SECONDS = 0.2 * TTL
"""How early the clocks' drift can make a run."""
DELAY_SECONDS = 0.6 * TTL
"""How late polls and the clocks' drift can make a run."""
RARE_SLOT_FAULTS = ("reboot", "outage", "missed trigger", "reset", "early trigger")
"""`RareSlotWorld.inject` defines each one."""


class RareWorker(Worker):
    """A worker whose job returns early, without an error, if it loses its lease."""

    iteration_length = SLOT_SECONDS

    def eligible(self) -> bool:
        world = current_world()
        return world.current_process() not in world.survivors

    def perform(self, term: politics.Term) -> None:
        current_world().slot_started(term)
        term.lost.wait(RUN_SECONDS)


class SkippingWorker(RareWorker):
    on_failover = "skip"


def current_world() -> "RareSlotWorld":
    world = threads.world()
    assert isinstance(world, RareSlotWorld)
    return world


@dataclass(frozen=True)
class NextRun:
    """When the first run after a reboot must start, and its number if that is certain."""

    earliest: float
    latest: float
    number: int | None


class RareSlotWorld(World):
    """A world in which each fault ends with the loss of the record, and the election of a new process."""

    worker = RareWorker
    poll = TTL / 10

    def __init__(self, *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self.store.landed = self.landed
        self.slot: slots.Slot | None = None
        """The slot that a leader last recorded, with its end in true time."""
        self.changed_at = 0.0
        self.is_busy = False
        """Whether faults are dropped, so that a reboot gets as far as its next run."""
        self.survivors: list[Process] = []
        self.next_run: NextRun | None = None
        self.restored_slots = 0

    def landed(self, name: str, _before: bytes | None, data: bytes) -> None:
        record = decode_or_none(data)
        if name != "job" or record is None or record.state is not State.HELD:
            return
        self.survivors = []
        slot = slots.read_note(record.note, self.now, math.inf)
        assert slot
        if self.slot is None or (slot.number, slot.done) != (self.slot.number, self.slot.done):
            self.changed_at = self.now
        self.slot = slot

    # Faults.

    def inject(self, fault: Fault) -> None:
        if self.is_busy or self.slot is None:
            return
        leader = self.fault_target(replace(fault, who=LEADER))[0]
        outdated, informed, *_ = (process for process, _worker in self.workers if process is not leader)
        self.is_busy = True
        self.fault_count += 1
        if fault.kind == "outage":  # only the leader survives, and its job returns early
            self.after(fault.seconds, self.reboot, fault, None, leader)
            return
        outdated.cut_until = math.inf
        delay = 2 * fault.seconds
        if fault.kind == "missed trigger":  # the survivors know different slots, which end together
            self.trigger()
            delay += RUN_SECONDS
        if fault.kind == "reset":  # the outdated survivor knows an old slot with a larger number
            self.kill_all_but(fault, [outdated], seconds=0.0)
            self.store.lose("flush", self.now, self.rng)
            self.after(SLOT_SECONDS + delay, self.reboot, fault, outdated, None)
        else:
            self.after(delay, self.reboot, fault, outdated, informed)

    def reboot(self, fault: Fault, outdated: Process | None, informed: Process | None) -> None:
        """Lose the store together with every worker but these. Without `informed`, the newest worker survives."""
        if self.now < self.changed_at + 3 * self.poll:  # the informed survivor may not have read the record yet
            self.after(self.poll, self.reboot, fault, outdated, informed)
            return
        informed = informed or self.workers[-1][0]
        back = self.now + DOWN_SECONDS
        self.survivors = [informed]
        if outdated:
            self.survivors.append(outdated)
            outdated.cut_until = back
        late = outdated if outdated and fault.kind == "reset" else informed
        self.pause(late, DOWN_SECONDS + LATE_SECONDS)
        self.kill_all_but(fault, self.survivors, DOWN_SECONDS)
        self.store.down_until = back
        self.store.lose("restart", back, self.rng)
        self.store.lossy = self.rng.random() < 0.5  # it then never vouches, so the vacant record must be waited out
        self.quiet_since = back + LATE_SECONDS
        self.expect(self.run_after_reboot(back))
        if fault.kind == "early trigger":
            self.after(DOWN_SECONDS, self.trigger_until_accepted, self.next_run)

    def kill_all_but(self, fault: Fault, survivors: list[Process], seconds: float) -> None:
        for process, worker in list(self.workers):
            if process not in survivors:
                who = self.workers.index((process, worker))
                super().inject(replace(fault, kind="kill", who=who, seconds=seconds))

    def trigger(self) -> bool:
        """Run `politics trigger` atomically, and return whether it was accepted."""

        def next_slot(record: Record) -> control.Commands:
            return {TRIGGER: record.note.get("slot", 0)}

        with self.as_process(self.processes[0]), contextlib.suppress(control.CommandRejected):
            if "job" in self.store.cells:
                control.send_commands(DirectRegister(self.store), "job", next_slot)
                return True
        return False

    def trigger_until_accepted(self, expected: NextRun) -> None:
        if self.next_run is not expected:
            return
        if self.trigger():
            self.expect(NextRun(self.now, self.now + ELECTION_SECONDS + agenda.COMMAND_CHECK_SECONDS, None))
        else:
            self.after(self.poll, self.trigger_until_accepted, expected)

    # The verifier.

    def run_after_reboot(self, back: float) -> NextRun:
        """Return what must follow the last recorded slot, if the store is back at this time."""
        assert self.slot
        elected = back + ELECTION_SECONDS
        if self.slot.ends < elected:
            return NextRun(back, elected + DELAY_SECONDS + TTL, None)
        self.restored_slots += 1
        if not self.slot.done and self.worker.on_failover == "rerun":
            return NextRun(back, elected, self.slot.number)
        return NextRun(self.slot.ends - EARLY_SECONDS, self.slot.ends + DELAY_SECONDS + TTL, self.slot.number + 1)

    def expect(self, run: NextRun) -> None:
        self.next_run = run
        self.after(run.latest - self.now, self.check_started, run)

    def check_started(self, run: NextRun) -> None:
        if self.next_run is run:
            self.violation = InvariantViolation(f"no run has started by {self.now:.3f}, but expected {run}")

    def slot_started(self, term: politics.Term) -> None:
        super().slot_started(term)
        run = self.next_run
        if run is None or self.now < self.store.down_until:
            return
        if self.now < run.earliest or run.number not in (None, term.iteration):
            self.violation = InvariantViolation(f"slot {term.iteration} started at {self.now:.3f}, but expected {run}")
        self.next_run = None
        self.is_busy = False


class SkippingWorld(RareSlotWorld):
    """The same, with `on_failover="skip"`."""

    worker = SkippingWorker

    def prepare(self, process: Process, worker: Worker) -> None:
        super().prepare(process, worker)
        worker.on_error = "done"  # "skip" forbids retries


_should_restore, _learn, _check_recipient = slots.should_restore, SlotAgenda.learn, control._check_recipient


def restores_an_ended_slot(known: slots.Slot, note: Mapping[str, Any], now: float, wait: float) -> bool:
    if note:
        now = -math.inf
    return _should_restore(known, note, now, wait)


def ignores_the_wait(known: slots.Slot, note: Mapping[str, Any], now: float, _wait: float) -> bool:
    return _should_restore(known, note, now, 0.0)


def only_into_an_empty_note(known: slots.Slot, note: Mapping[str, Any], now: float, wait: float) -> bool:
    return not note and _should_restore(known, note, now, wait)


def restores_an_unrecorded_end(self: SlotAgenda, view: View, me: str) -> None:
    self._recorded = self._slot
    _learn(self, view, me)


def adopts_an_earlier_slot(self: SlotAgenda, view: View, me: str) -> None:
    self._recorded = slots.learn(self._recorded, view, me, SLOT_SECONDS)
    _learn(self, view, me)


def merges_across_a_loss(self: SlotAgenda, view: View, me: str) -> None:
    if not view.is_vacant or self.note_to_restore(view) or (view.record and view.record.note):
        _learn(self, view, me)


def accepts_an_early_trigger(
    group: str, record: Record, commands: control.Commands, where: str, *, scheduled: bool
) -> None:
    if "slot" not in record.note:
        _check_recipient(group, record, commands, where, scheduled=scheduled)


def breakage(what: str, patch: tuple[Any, str, Any], fault: str, world: type[World] = RareSlotWorld) -> Breakage:
    return Breakage("slots", what, (patch,), (fault,), world, 40.0)


SIMULATIONS = [
    ("rare slots whose store reboots with the leader", RARE_SLOT_FAULTS, RareSlotWorld),
    ("rare slots that are never rerun", RARE_SLOT_FAULTS, SkippingWorld),
]
CAUGHT = (
    breakage("no survivor restores the slot", (agenda, "should_restore", lambda *_: False), "reboot"),
    breakage("a slot that has ended is restored", (agenda, "should_restore", restores_an_ended_slot), "reset"),
    breakage(
        "a slot that ends before the election is restored",
        (agenda, "should_restore", ignores_the_wait),
        "reboot",
        SkippingWorld,
    ),
    breakage("an unrecorded end is restored", (SlotAgenda, "learn", restores_an_unrecorded_end), "outage"),
    breakage(
        "a later slot does not replace a restored one",
        (agenda, "should_restore", only_into_an_empty_note),
        "missed trigger",
    ),
    breakage("a survivor adopts an earlier slot", (SlotAgenda, "learn", adopts_an_earlier_slot), "missed trigger"),
    breakage(
        "a restored slot counts from the record's key", (agenda, "_as_received", lambda view, _now: view), "outage"
    ),
    breakage("a new slot 1 is taken for the old one", (SlotAgenda, "learn", merges_across_a_loss), "reboot"),
    breakage(
        "a restored slot accepts a trigger",
        (control, "_check_recipient", accepts_an_early_trigger),
        "early trigger",
        SkippingWorld,
    ),
)
