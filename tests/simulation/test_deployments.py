"""A short simulation of schedulers that have different schedules for one job."""

from tests.simulation.deployments import MANUAL_FAULTS, DeploymentWorld
from tests.simulation.runner import worlds


def test_deployments_lose_no_due_tick_and_start_none_of_another_schedule() -> None:
    search = worlds(20_000, kinds=MANUAL_FAULTS, make=DeploymentWorld)
    search.reach("ticks", lambda world: len(world.required), 6)
    search.reach("discarded", lambda world: world.discarded)
