"""`make simulate [STEPS=…] [SEED=…]`: run every simulation and then every breakage, on all cores."""

import functools
import itertools
import sys
import time
from concurrent.futures import ProcessPoolExecutor

from tests.simulation.backups import BackupWorld
from tests.simulation.catalog import BREAKAGE_FAULTS, CAUGHT, NEVER_CAUGHT, SIMULATIONS
from tests.simulation.runner import catch, play, try_seed, world_for
from tests.simulation.search import NotReached, Search, caught_within, first_seed
from tests.simulation.sharing import SharingWorld
from tests.simulation.ticks import TickWorld
from tests.simulation.world import InvariantViolation, World

ALL_SIMULATIONS = SIMULATIONS + [
    (f"breakage faults alone: {', '.join(kinds)}", kinds, make) for kinds, make in BREAKAGE_FAULTS
]


def run_simulation(number: int, steps: int, seed: int) -> str:
    """Run one simulation and return its summary. Raises `AssertionError` if an invariant is violated."""
    what, kinds, make = ALL_SIMULATIONS[number]
    started = time.monotonic()

    def play_and_free(seed: int) -> World:
        world = play(seed, kinds, make)
        world.free_memory()
        return world

    search = Search(play_and_free, itertools.count(seed))
    search.reach("steps", lambda world: world.steps, steps if number < len(SIMULATIONS) else steps // 4)
    done = list(search)
    seconds, taken = time.monotonic() - started, sum(world.steps for world in done)
    summary = [
        f"{what}: {taken:,} steps from seed {seed} in {seconds:.0f} s, {taken / seconds:,.0f} steps/s: passed",
        f"{len(done)} worlds of 4 workers, {sum(w.fault_count for w in done):,} faults, {sum(w.terms for w in done):,} "
        f"terms, {sum(w.takeovers for w in done):,} takeovers, {sum(w.fenced_off for w in done):,} writes fenced "
        f"off, {sum(w.forgotten for w in done):,} records forgotten",
    ]
    if restores := sum(w.restores for w in done if isinstance(w, BackupWorld)):
        summary.append(f"{restores:,} backups restored")
    if ticks := [w for w in done if isinstance(w, TickWorld)]:
        summary.append(
            f"{sum(len(w.histories) for w in ticks):,} ticks, {sum(w.triggers for w in ticks):,} triggered runs, "
            f"{sum(w.pauses for w in ticks):,} pauses, {sum(w.overruns for w in ticks):,} overruns"
        )
    if shared := [w for w in done if isinstance(w, SharingWorld)]:
        summary.append(
            f"{sum(w.slots for w in shared):,} slots shared, {sum(w.reruns for w in shared):,} buckets rerun"
        )
    return "\n".join(summary)


def try_breakage(number: int) -> tuple[bool, str]:
    """Break a rule. Return whether that alone caused a violation, and a line that describes the outcome."""
    breakage = CAUGHT[number]
    try:
        trial = catch(breakage)
        world_for(breakage, trial.seed).run()
    except NotReached as exc:
        return False, f"NOT CAUGHT: {exc}"
    except InvariantViolation as exc:
        return False, f"rule {breakage}: THE FAULTS ALONE violate an invariant: {exc}"
    misses = trial.seed - first_seed(breakage)
    return True, f"rule {breakage}: caught by seed {trial.seed} in {trial.steps:,} steps, after {misses} misses"


def try_unnoticed_breakage(number: int, steps: int) -> str:
    """Break a rule that no seed is known to expose, and describe the outcome."""
    breakage = NEVER_CAUGHT[number]
    if trial := caught_within(steps, functools.partial(try_seed, breakage)):
        return f"rule {breakage}: caught by seed {trial.seed}"
    return f"rule {breakage}: not caught, as expected, in {steps:,} steps"


def main(steps: int, seed: int) -> None:
    """Print all results. Exit with status 1 if an invariant was violated or a breakage was missed."""
    failed = False
    with ProcessPoolExecutor() as pool:
        simulations = [pool.submit(run_simulation, number, steps, seed) for number in range(len(ALL_SIMULATIONS))]
        tries = pool.map(try_breakage, range(len(CAUGHT)))
        unnoticed = pool.map(try_unnoticed_breakage, range(len(NEVER_CAUGHT)), itertools.repeat(steps))
        try:
            for future in simulations:
                print(future.result(), end="\n\n", flush=True)
            for as_expected, summary in tries:
                failed |= not as_expected
                print(summary, flush=True)
            for summary in unnoticed:
                print(summary, flush=True)
        except AssertionError as exc:
            pool.shutdown(cancel_futures=True)
            sys.exit(f"\n{exc}")
    sys.exit(failed)
