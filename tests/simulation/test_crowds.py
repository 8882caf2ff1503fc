"""Simulation of many threads whose requests are combined."""

from tests.simulation.crowds import CROWD_FAULTS, CrowdWorld
from tests.simulation.search import Search
from tests.simulation.world import random_faults


def run(seed: int, seconds: float = 15.0) -> CrowdWorld:
    world = CrowdWorld(seed, random_faults(seed, seconds, CROWD_FAULTS), seconds)
    world.run()
    return world


def test_locks_stay_exclusive_when_batches_fail_land_in_part_or_land_late() -> None:
    search = Search(run)
    search.reach("locks", lambda world: world.terms, 51)
    search.reach("shared holders", lambda world: world.joins)
    for situation in ("shared read", "remembers by the sender", "fingerprint by the sender"):
        search.reach(situation, lambda world, situation=situation: world.seen[situation], 11)
    for situation in ("unconfirmed landing", "late landing"):
        search.reach(situation, lambda world, situation=situation: world.seen[situation], 6)


def test_a_seed_repeats_its_batches() -> None:
    first = run(1, 3.0)
    second = run(1, 3.0)
    assert (first.steps, first.seen) == (second.steps, second.seen)
