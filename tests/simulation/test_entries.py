"""Short simulations of entries that are edited. `test_simulation.py` checks that the broken rules are caught."""

from tests.simulation.entries import EDIT_FAULTS, ENTRY_FAULTS, EntryWorld
from tests.simulation.runner import worlds


def finished_worlds(kinds: tuple[str, ...]) -> list[EntryWorld]:
    done = worlds(30_000, kinds=kinds, make=EntryWorld, seconds=30.0)
    return [world for world in done if isinstance(world, EntryWorld)]


def test_edits_fire_no_past_tick_and_lose_none_although_processes_see_them_at_different_times() -> None:
    done = finished_worlds(EDIT_FAULTS)
    assert sum(world.required for world in done) > 10, "too few ticks that had to run"
    assert sum(world.returns for world in done) > 2, "too few rows that returned"
    assert sum(world.overruns for world in done) > 0, "no run outlasted the next tick"


def test_no_tick_of_an_entry_runs_twice_without_takeover_despite_crashes_and_lost_records() -> None:
    done = finished_worlds(ENTRY_FAULTS)
    assert sum(world.takeovers for world in done) > 0, "no takeover"
    assert sum(len(world.data_losses) for world in done) > 0, "no lost record"
