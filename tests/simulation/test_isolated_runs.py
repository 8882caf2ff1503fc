"""Isolated runs in the simulation. `test_simulation.py` checks that the broken rules are caught."""

import pytest

from tests.simulation.isolated_runs import RUN_FAULTS, IsolatedRunWorld
from tests.simulation.runner import worlds
from tests.simulation.search import Search
from tests.simulation.store import TTL
from tests.simulation.world import LEADER, Fault


def after_faults(kind: str, seed: int) -> IsolatedRunWorld:
    """Return a finished world whose leader has met the same fault every three leases."""
    faults = [Fault(3 * TTL * number, kind, LEADER, 1.5 * TTL) for number in range(1, 16)]
    world = IsolatedRunWorld(seed, faults, 50 * TTL)
    world.run()
    return world


def test_run_is_dead_before_the_next_term_under_random_faults():
    search = worlds(15_000, kinds=RUN_FAULTS, make=IsolatedRunWorld, seconds=30.0)
    search.reach("runs", lambda world: world.endings.total(), 6)


@pytest.mark.parametrize(
    ("fault", "ending"), [("pause", "deadline"), ("cut", "killed by the worker"), ("resign", "killed by the worker")]
)
def test_run_is_killed_before_its_leader_is_replaced(fault: str, ending: str):
    Search(lambda seed: after_faults(fault, seed)).reach(ending, lambda world: world.endings[ending] > 2)


def test_run_of_a_killed_worker_is_dead_before_an_early_takeover():
    search = Search(lambda seed: after_faults("kill", seed))
    search.reach("runs whose worker died", lambda world: world.endings["worker died"], 3)
    search.reach("early takeovers", lambda world: world.deaths_proven, 3)
