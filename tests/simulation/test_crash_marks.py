"""Fast failover in the simulation. `test_simulation.py` checks that the broken rules are caught."""

from tests.simulation.crash_marks import MARK_FAULTS, MarkWorld
from tests.simulation.runner import worlds


def test_at_most_one_leader_while_dead_holders_are_replaced_early():
    search = worlds(15_000, kinds=MARK_FAULTS, make=MarkWorld, seconds=30.0)
    search.reach("early takeovers", lambda world: world.deaths_proven, 3)
