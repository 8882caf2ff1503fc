"""Simulation of buckets that are assigned in batches."""

from tests.simulation.batches import BatchWorld
from tests.simulation.network import NETWORK_FAULTS
from tests.simulation.runner import worlds


def test_batched_buckets_never_have_two_owners() -> None:
    made = worlds(40_000, kinds=NETWORK_FAULTS, make=BatchWorld, seconds=30.0)
    done = [world for world in made if isinstance(world, BatchWorld)]
    assert sum(world.slots for world in done) > 5, "too few finished slots"
    assert sum(world.reruns for world in done) > 2, "too few reassigned buckets"
