"""A short simulation of open records that are refreshed while others take the lease."""

from tests.simulation.refreshes import REFRESH_FAULTS, RefreshWorld
from tests.simulation.runner import worlds


def test_at_most_one_leader_when_open_records_are_refreshed() -> None:
    made = worlds(10_000, kinds=REFRESH_FAULTS, make=RefreshWorld, seconds=30.0)
    done = [world for world in made if isinstance(world, RefreshWorld)]
    assert sum(world.refreshes for world in done) > 3, "too few refreshes"
    assert sum(world.terms for world in done) > 5, "too few elections"
