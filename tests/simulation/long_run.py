"""`make simulate [STEPS=…] [SEED=…]`: run every simulation and then every breakage, on all cores."""

import itertools
import sys
import time
from concurrent.futures import ProcessPoolExecutor

from tests.simulation.backups import BackupWorld
from tests.simulation.catalog import BREAKAGE_FAULTS, CAUGHT, NEVER_CAUGHT, SIMULATIONS
from tests.simulation.runner import steps_until_caught, worlds
from tests.simulation.sharing import SharingWorld
from tests.simulation.ticks import TickWorld
from tests.simulation.world import InvariantViolation, World

ALL_SIMULATIONS = SIMULATIONS + [
    (f"breakage faults alone: {', '.join(kinds)}", kinds, make) for kinds, make in BREAKAGE_FAULTS
]


def run_simulation(number: int, steps: int, seed: int) -> str:
    """Run one simulation and return its summary. Raises `AssertionError` if an invariant is violated."""
    what, kinds, make = ALL_SIMULATIONS[number]
    started, done = time.monotonic(), list[World]()
    for world in worlds(steps if number < len(SIMULATIONS) else steps // 4, seed, kinds, make):
        done.append(world)
        world.free_memory()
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


def try_breakage(number: int, steps: int) -> tuple[bool, str]:
    """Break a rule. Return whether the outcome was the expected one, and a line that describes it."""
    known = number < len(CAUGHT)
    breakage = (CAUGHT + NEVER_CAUGHT)[number]
    limit = breakage.within if known else steps
    try:
        caught = steps_until_caught(breakage, limit, check_baseline=known)
    except InvariantViolation as exc:
        return False, f"rule {breakage}: THE FAULTS ALONE violate an invariant: {exc}"
    missed = f"NOT CAUGHT in {limit:,}" if known else f"not caught, as expected, in {limit:,}"
    return bool(caught) or not known, f"rule {breakage}: {f'caught after {caught:,} steps' if caught else missed}"


def main(steps: int, seed: int) -> None:
    """Print all results. Exit with status 1 if an invariant was violated or a breakage was missed."""
    failed = False
    with ProcessPoolExecutor() as pool:
        simulations = [pool.submit(run_simulation, number, steps, seed) for number in range(len(ALL_SIMULATIONS))]
        numbers = range(len(CAUGHT) + len(NEVER_CAUGHT))
        tries = pool.map(try_breakage, numbers, itertools.repeat(steps))
        try:
            for future in simulations:
                print(future.result(), end="\n\n", flush=True)
            for as_expected, summary in tries:
                failed |= not as_expected
                print(summary, flush=True)
        except AssertionError as exc:
            pool.shutdown(cancel_futures=True)
            sys.exit(f"\n{exc}")
    sys.exit(failed)
