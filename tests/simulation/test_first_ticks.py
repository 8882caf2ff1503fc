"""Short simulations of schedules that begin on a new store."""

from tests.simulation.clean_start import FILE_FAULTS
from tests.simulation.first_ticks import DEPLOY_FAULTS, DeployWorld, SQLiteWorld
from tests.simulation.runner import worlds


def test_no_tick_vanishes_in_the_wait_for_the_first_election() -> None:
    search = worlds(10_000, kinds=DEPLOY_FAULTS, make=DeployWorld, seconds=30.0)
    search.reach("ticks during waits", lambda world: world.ticks_during_waits, 2)


def test_new_sqlite_file_runs_no_tick_twice_although_it_has_no_doubt() -> None:
    search = worlds(10_000, kinds=FILE_FAULTS, make=SQLiteWorld, seconds=30.0)
    search.reach("first ticks without doubt", lambda world: world.first_ticks_without_doubt)
