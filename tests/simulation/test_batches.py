"""Simulation of buckets that are assigned in batches."""

from tests.simulation.batches import BatchWorld
from tests.simulation.network import NETWORK_FAULTS
from tests.simulation.runner import worlds


def test_batched_buckets_never_have_two_owners() -> None:
    search = worlds(40_000, kinds=NETWORK_FAULTS, make=BatchWorld, seconds=30.0)
    search.reach("finished slots", lambda world: world.slots, 6)
    search.reach("reassigned buckets", lambda world: world.reruns, 3)
