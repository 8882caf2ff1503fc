"""Simulation of batches that are in flight together. `test_simulation.py` checks that the broken rules are caught."""

import pytest

from tests.simulation import pipelines
from tests.simulation.runner import worlds


@pytest.mark.parametrize("simulation", pipelines.SIMULATIONS, ids=lambda item: item[0])
def test_at_most_one_holder_when_batches_overlap(simulation):
    _name, kinds, make = simulation
    search = worlds(10_000, kinds=kinds, make=make, seconds=10.0)
    search.reach("open records claimed", lambda world: world.open_records_claimed, 6)
    search.reach("requests beside another", lambda world: world.seen["request beside another"], 100)
    search.reach("failures of several batches", lambda world: world.seen["several batches failed"], 3)
