"""Redis failovers in the simulation. `test_simulation.py` checks that the broken rules are caught."""

from tests.simulation.replicas import FAILOVER_FAULTS, ReplicaWorld
from tests.simulation.runner import worlds


def test_at_most_one_leader_while_several_masters_serve():
    search = worlds(10_000, kinds=FAILOVER_FAULTS, make=ReplicaWorld, seconds=30.0)
    search.reach("promotions", lambda world: world.promotions, 3)
    search.reach("requests to a master without a majority", lambda world: world.unconfirmed, 51)
    search.reach("elections", lambda world: world.terms, 6)
