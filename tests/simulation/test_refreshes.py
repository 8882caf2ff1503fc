"""A short simulation of open records that are refreshed while others take the lease."""

from tests.simulation.refreshes import REFRESH_FAULTS, RefreshWorld
from tests.simulation.runner import worlds


def test_at_most_one_leader_when_open_records_are_refreshed() -> None:
    search = worlds(10_000, kinds=REFRESH_FAULTS, make=RefreshWorld, seconds=30.0)
    search.reach("refreshes", lambda world: world.refreshes, 4)
    search.reach("elections", lambda world: world.terms, 6)
