"""Isolated runs in the simulation. `test_simulation.py` checks that the broken rules are caught."""

import pytest

from tests.simulation.isolated_runs import RUN_FAULTS, IsolatedRunWorld
from tests.simulation.runner import worlds
from tests.simulation.store import TTL
from tests.simulation.world import LEADER, Fault


def after_faults(kind: str, seed: int = 0) -> IsolatedRunWorld:
    """Return a finished world whose leader has met the same fault every three leases."""
    faults = [Fault(3 * TTL * number, kind, LEADER, 1.5 * TTL) for number in range(1, 16)]
    world = IsolatedRunWorld(seed, faults, 50 * TTL)
    world.run()
    return world


def test_run_is_dead_before_the_next_term_under_random_faults():
    done = worlds(15_000, kinds=RUN_FAULTS, make=IsolatedRunWorld, seconds=30.0)
    assert sum(world.endings.total() for world in done) > 5, "too few runs"


@pytest.mark.parametrize(
    ("fault", "ending"), [("pause", "deadline"), ("cut", "killed by the worker"), ("resign", "killed by the worker")]
)
def test_run_is_killed_before_its_leader_is_replaced(fault: str, ending: str):
    assert after_faults(fault).endings[ending] > 2


def test_run_of_a_killed_worker_is_dead_before_an_early_takeover():
    world = after_faults("kill")
    assert world.endings["worker died"] > 2
    assert world.deaths_proven > 2, "too few early takeovers"
