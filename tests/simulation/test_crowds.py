"""Simulation of many threads whose requests are combined."""

from tests.simulation.crowds import CROWD_FAULTS, CrowdWorld
from tests.simulation.world import random_faults


def run(seconds: float) -> CrowdWorld:
    world = CrowdWorld(1, random_faults(1, seconds, CROWD_FAULTS), seconds)
    world.run()
    return world


def test_locks_stay_exclusive_when_batches_fail_land_in_part_or_land_late() -> None:
    world = run(15.0)
    assert world.terms > 50, "too few locks"
    assert world.joins > 0, "no shared holders"
    for situation in ("shared read", "remembers by the sender", "fingerprint by the sender"):
        assert world.seen[situation] > 10, f"too rare: {situation}"
    for situation in ("unconfirmed landing", "late landing"):
        assert world.seen[situation] > 5, f"too rare: {situation}"


def test_a_seed_repeats_its_batches() -> None:
    first = run(3.0)
    second = run(3.0)
    assert (first.steps, first.seen) == (second.steps, second.seen)
