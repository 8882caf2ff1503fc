"""Short simulations of entries that are edited. `test_simulation.py` checks that the broken rules are caught."""

from tests.simulation.entries import EDIT_FAULTS, ENTRY_FAULTS, EntryWorld
from tests.simulation.runner import worlds


def test_edits_fire_no_past_tick_and_lose_none_although_processes_see_them_at_different_times() -> None:
    search = worlds(30_000, kinds=EDIT_FAULTS, make=EntryWorld, seconds=30.0)
    search.reach("ticks that had to run", lambda world: world.required, 11)
    search.reach("rows that returned", lambda world: world.returns, 3)
    search.reach("overruns", lambda world: world.overruns)


def test_no_tick_of_an_entry_runs_twice_without_takeover_despite_crashes_and_lost_records() -> None:
    search = worlds(30_000, kinds=ENTRY_FAULTS, make=EntryWorld, seconds=30.0)
    search.reach("takeovers", lambda world: world.takeovers)
    search.reach("data losses", lambda world: len(world.data_losses))
