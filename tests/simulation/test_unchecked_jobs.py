"""Jobs that never check their term, in the simulation. `test_simulation.py` checks that the broken rules are caught."""

import pytest

from tests.simulation.runner import worlds
from tests.simulation.search import Search
from tests.simulation.store import TTL
from tests.simulation.unchecked_jobs import DEPLOY_FAULTS, STALL_FAULTS, UNCHECKED_FAULTS, UncheckedJobWorld
from tests.simulation.world import LEADER, Fault


@pytest.mark.parametrize("kinds", [UNCHECKED_FAULTS, STALL_FAULTS, DEPLOY_FAULTS], ids=["any", "stalls", "deployments"])
def test_job_has_ended_before_the_next_term_under_random_faults(kinds):
    search = worlds(20_000, kinds=kinds, make=UncheckedJobWorld, seconds=30.0)
    search.reach("endings", lambda world: world.endings.total())


def test_job_of_a_cut_off_leader_stops_at_its_loop_or_ends_with_its_process():
    faults = [Fault(4 * TTL * number, "cut", LEADER, 2 * TTL) for number in range(1, 12)]
    search = Search(lambda seed: UncheckedJobWorld(seed, faults, 50 * TTL).run())
    search.reach("a stopped job", lambda world: world.endings["stopped"])
    search.reach("an exit", lambda world: world.endings["exit"])
