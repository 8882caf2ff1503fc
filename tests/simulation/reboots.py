"""A world in which the store's host reboots with the leader, and the breakages of the rule that restores the last tick.

Two standbys survive. One has been cut off and knows an old tick. The other knows the last one, and is the last to
reach the new store. A process that has just started often wins the election.

Additional invariants:

- The schedule never begins again, so `TickWorld` checks that every tick since the first has an event.
- A tick that the informed survivor has seen finish never starts again.
- The survivors' writes do not delay the election.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import politics
import politics.worker.campaign
from election import Candidate
from election.record import Record, State
from election.rules import View
from politics.worker.cron import ticks
from politics.worker.cron.agenda import TickAgenda
from tests.simulation.broken_ticks import tick_breakage
from tests.simulation.store import DRIFT, TTL
from tests.simulation.threads import Process
from tests.simulation.ticks import TickWorld
from tests.simulation.world import ITERATION, LEADER, Fault, InvariantViolation, decode_or_none

REBOOT_FAULTS = ("reboot", "reboot", "reboot", "clock", "trigger")
"""For `reboot`, see `RebootWorld.reboot`."""
STALE_SECONDS = 2 * ITERATION
"""For how long the stale survivor is cut off before the reboot."""
DOWN_SECONDS = 1.5 * ITERATION
"""The reboot's length, which includes a tick."""
LATE_SECONDS = TTL / 3
"""How long after the others the informed survivor reaches the new store."""


class RebootWorld(TickWorld):
    """A world in which two standbys survive each loss of the record."""

    poll = TTL / 10

    def __init__(self, *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self.busy_until = 0.0
        """Until when further faults are dropped, so that a reboot gets as far as its election."""
        self.finished_at: dict[int, float] = {}
        """When each tick was first recorded as finished."""
        self.known_until = 0.0
        """The informed survivor has read everything that was recorded before this time."""
        self.vacant_since = 0.0
        self.new_processes_after = 0
        """The last process ID that was in use before the latest reboot."""
        self.won_by_new_processes = 0

    def inject(self, fault: Fault) -> None:
        if self.now < self.busy_until or self.last is None:
            return
        super().inject(fault)
        if fault.kind == "reboot":
            leader = self.fault_target(replace(fault, who=LEADER))
            (stale, _), (informed, _), *_ = (worker for worker in self.workers if worker != leader)
            stale.cut_until = self.now + STALE_SECONDS
            self.after(STALE_SECONDS, self.reboot, fault, stale, informed)
            self.busy_until = self.quiet_since = self.now + STALE_SECONDS + DOWN_SECONDS + 3 * TTL

    def reboot(self, fault: Fault, stale: Process, informed: Process) -> None:
        """Lose the store together with every worker but these two."""
        self.known_until = self.now - 2 * self.poll
        self.new_processes_after = self.processes[-1].pid
        for process, worker in list(self.workers):
            if process not in (stale, informed):
                who = self.workers.index((process, worker))
                super().inject(replace(fault, kind="kill", who=who, seconds=DOWN_SECONDS))
        self.store.down_until = self.now + DOWN_SECONDS
        self.store.lose("restart", self.store.down_until, self.rng)
        self.store.lossy = self.rng.random() < 0.5  # it then never vouches, so the vacant record must be waited out
        informed.cut_until = self.store.down_until + LATE_SECONDS

    def landed(self, name: str, before: bytes | None, data: bytes) -> None:
        super().landed(name, before, data)
        if name != "job":
            return
        old, new = decode_or_none(before or b""), decode_or_none(data)
        assert new
        if old is None:
            self.vacant_since = self.now
        elif old.state is State.VACANT and new.state is State.HELD:
            self._check_election(self.holders[new.holder])

    def _check_election(self, winner: Process) -> None:
        self.won_by_new_processes += 0 < self.new_processes_after < winner.pid
        waited = self.now - self.vacant_since
        if waited > TTL * (1 + DRIFT) / (1 - DRIFT) + 2 * self.poll:
            self.violation = InvariantViolation(f"the election at {self.now:.3f} took {waited:.3f} s")

    def _note_recorded_tick(self, old: Record | None, tick: ticks.Tick, fence: int, process: Process) -> None:
        began = self.first_tick
        super()._note_recorded_tick(old, tick, fence, process)
        self.first_tick = began or self.first_tick
        if tick.work == ticks.RAN:
            self.finished_at.setdefault(tick.at, self.now)

    def slot_started(self, term: politics.Term) -> None:
        super().slot_started(term)
        if self.finished_at.get(term.iteration, self.now) < self.known_until:
            self.violation = InvariantViolation(
                f"tick {term.iteration} started again, although a survivor knew its end"
            )


_may_be_lost = TickAgenda._may_be_lost


def only_into_an_empty_note(_known: ticks.Tick, note: Mapping[str, Any], _wall: int) -> bool:
    return not note


def trusts_a_restored_tick(self: TickAgenda, view: View, waited: float) -> bool:
    return not (view.record and view.record.note) and _may_be_lost(self, view, waited)


def restore_under_a_new_key(candidate: Candidate, note: Mapping[str, Any]) -> None:
    view, cell = candidate.view, candidate._cell
    assert view.record
    cell.swap(cell.record(view.record.fence, State.VACANT, ttl=TTL, note=note, before=view.record), view.version)


SIMULATIONS = [("schedules whose store reboots with the leader", REBOOT_FAULTS, RebootWorld)]
CAUGHT = tuple(
    tick_breakage(what, patch, kinds=REBOOT_FAULTS, seconds=30.0, world=RebootWorld)
    for what, patch in (
        ("no survivor restores the last tick", (ticks, "should_restore", lambda *_: False)),
        ("a later tick does not replace a restored one", (ticks, "should_restore", only_into_an_empty_note)),
        ("a restored tick removes the doubt", (TickAgenda, "_may_be_lost", trusts_a_restored_tick)),
        ("restoring a tick restarts the wait", (politics.worker.campaign, "restore_note", restore_under_a_new_key)),
    )
)
