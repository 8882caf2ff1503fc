"""Claims and the pace of tokens in the simulation. `test_simulation.py` checks that the broken rules are caught."""

import pytest

from tests.simulation import claims, memcached_claims, token_pace
from tests.simulation.runner import worlds


@pytest.mark.parametrize("simulation", [*claims.SIMULATIONS, memcached_claims.SIMULATIONS[1]], ids=lambda item: item[0])
def test_at_most_one_holder_when_locks_claim(simulation):
    _name, kinds, make = simulation
    search = worlds(10_000, kinds=kinds, make=make, seconds=30.0)
    search.reach("empty cells claimed", lambda world: world.empty_cells_claimed)
    search.reach("open records claimed", lambda world: world.open_records_claimed, 6)


def test_tokens_increase_when_a_busy_lease_is_lost():
    search = worlds(5_000, kinds=token_pace.PACE_FAULTS, make=token_pace.PaceWorld, seconds=10.0)
    search.reach("paced takeovers", lambda world: world.paced_takeovers, 51)
