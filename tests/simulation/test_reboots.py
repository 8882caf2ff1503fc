"""A short simulation of schedules whose store reboots with the leader."""

from tests.simulation.reboots import REBOOT_FAULTS, RebootWorld
from tests.simulation.runner import worlds


def test_new_process_continues_from_the_survivors_last_tick() -> None:
    search = worlds(20_000, kinds=REBOOT_FAULTS, make=RebootWorld, seconds=30.0)
    search.reach("won by new processes", lambda world: world.won_by_new_processes)
