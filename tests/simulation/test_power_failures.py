"""A short simulation of a store that reboots together with all workers."""

from tests.simulation.power_failures import POWER_FAULTS, PowerFailureWorld
from tests.simulation.runner import worlds


def test_first_slot_after_a_power_failure_is_a_takeover() -> None:
    search = worlds(5_000, kinds=POWER_FAULTS, make=PowerFailureWorld, seconds=30.0)
    search.reach("repeats", lambda world: world.repeats, 2)
