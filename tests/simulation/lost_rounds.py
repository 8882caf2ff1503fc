"""A world in which a round of buckets goes on after its record is lost, and the breakage of the wait for that round.

The leader and one consumer are cut off together, and a new process wins. It skips its first round, because the group is
paused. An operator then resumes and triggers the group at once. `SharingWorld` checks that no bucket has two workers.
"""

from dataclasses import replace
from typing import Any

from election.record import PAUSED, State
from election.rules import View
from politics.sharing.agenda import ItemAgenda
from politics.worker.agenda import Assignment
from politics.worker.record.orders import TRIGGER
from tests.simulation.broken_sharing import sharing_breakage
from tests.simulation.sharing import SharingWorld
from tests.simulation.store import TTL
from tests.simulation.world import LEADER, Fault, decode_or_none

LOST_ROUND_FAULTS = ("lost round",)
CUT_SECONDS = 4 * TTL


class LostRoundWorld(SharingWorld):
    """A world whose only fault is the loss of a running round."""

    def __init__(self, *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self.triggers = 0

    def inject(self, fault: Fault) -> None:
        leader = self.fault_target(replace(fault, who=LEADER))[0]
        consumer = next((process for process, _item in self.items if process is not leader), None)
        if consumer is None or self.now < self.quiet_since + TTL:
            return
        for process, worker in list(self.workers):
            if process in (leader, consumer):
                process.cut_until = self.now + CUT_SECONDS
            else:
                super().inject(replace(fault, kind="kill", who=self.workers.index((process, worker)), seconds=0.0))
        self.store.lose("restart", self.now, self.rng)
        self.quiet_since = self.now + CUT_SECONDS
        self.operate()

    def operate(self) -> None:
        """Pause the group as soon as it has a record. Once it has a leader, resume and trigger it."""
        data, version = self.store.cells.get("job", (b"", None))
        record = decode_or_none(data)
        if record and record.state is State.HELD:
            self.store.swap("job", replace(record, orders={TRIGGER: record.note["slot"]}).encode(), version)
            self.triggers += 1
            return
        if record and not record.orders:
            self.store.swap("job", replace(record, orders={PAUSED: True}).encode(), version)
        self.after(self.poll / 4, self.operate)


_take = ItemAgenda.take


def forgets_the_lost_sessions(self: ItemAgenda, view: View) -> Assignment:
    assignment = _take(self, view)
    self._lost_sessions_end = 0.0
    return assignment


SIMULATIONS = [("buckets whose round is lost during a pause", LOST_ROUND_FAULTS, LostRoundWorld)]
CAUGHT = (
    sharing_breakage(
        4,
        "a skipped round ends the wait for a lost one",
        (ItemAgenda, "take", forgets_the_lost_sessions),
        kinds=LOST_ROUND_FAULTS,
        seconds=30.0,
        world=LostRoundWorld,
    ),
)
