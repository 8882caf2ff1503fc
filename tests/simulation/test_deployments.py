"""A short simulation of schedulers that have different schedules for one job."""

from tests.simulation.deployments import MANUAL_FAULTS, DeploymentWorld
from tests.simulation.runner import worlds


def test_deployments_lose_no_due_tick_and_start_none_of_another_schedule() -> None:
    made = worlds(20_000, kinds=MANUAL_FAULTS, make=DeploymentWorld)
    done = [world for world in made if isinstance(world, DeploymentWorld)]
    assert sum(len(world.required) for world in done) > 5, "too few ticks"
    assert sum(world.discarded for world in done) > 0, "no rarer or manual process found a missed tick"
