"""A world in which the store and all workers lose power together, and the breakage of the rule for a young store.

No survivor knows the last slot. The workers often start more than a lease after the store, so they wait out no vacant
record.

Additional invariant: the first slot after a power failure is a takeover.
"""

from dataclasses import replace

import politics
from politics.worker import agenda
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import TTL
from tests.simulation.world import Fault, InvariantViolation, World

POWER_FAULTS = ("power", "power", "pause", "cut", "slow", "loss", "kill")
"""`power` restarts the store, and replaces all workers up to three leases later."""


class PowerFailureWorld(World):
    """A world whose slot numbers begin again at 1 after each power failure."""

    repeats = 0

    def inject(self, fault: Fault) -> None:
        super().inject(fault)
        if fault.kind == "power" and self.workers:
            downtime = self.rng.uniform(0, 3 * TTL)
            while self.workers:
                super().inject(replace(fault, kind="kill", who=0, seconds=downtime))
            self.store.lose("restart", self.now, self.rng)

    def slot_started(self, term: politics.Term) -> None:
        if term.iteration == 1 and self.store.losses:
            self.repeats += 1
            if not term.takeover:
                self.violation = InvariantViolation(f"slot 1 is no takeover after a power failure, at {self.now:.3f}")
        super().slot_started(term)


SIMULATIONS = [("slots whose store and workers lose power", POWER_FAULTS, PowerFailureWorld)]
CAUGHT = (
    Breakage(
        "slots",
        "a store that is a lease old rules out a repeat",
        ((agenda, "YOUNG_STORE_SECONDS", 0.0),),
        kinds=POWER_FAULTS,
        world=PowerFailureWorld,
        seconds=SHORT_SECONDS,
    ),
)
