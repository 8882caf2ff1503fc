"""Run worlds until an invariant is violated or the step budget is spent, and shrink failing runs."""

import sys
from collections.abc import Callable, Iterator, Sequence

from tests.simulation.breakages import Breakage
from tests.simulation.world import STANDARD_FAULTS, Fault, InvariantViolation, World, random_faults

SECONDS, QUIET_SECONDS = 60.0, 15.0
WorldFactory = Callable[[int, list[Fault], float], World]
"""Builds a world from a seed, its faults and its duration."""


def worlds(
    steps: int,
    first: int = 0,
    kinds: Sequence[str] = STANDARD_FAULTS,
    make: type[World] = World,
    seconds: float = SECONDS,
) -> Iterator[World]:
    """Yield finished worlds, one per seed from `first`, until `steps` are spent. Each has `seconds` of faults.

    Raises:
        AssertionError: An invariant was violated. The message gives the seed and a minimal set of faults.
    """
    seed = first
    while steps > 0:
        faults = random_faults(seed, seconds, kinds)
        world = make(seed, faults, seconds + QUIET_SECONDS)
        try:
            world.run()
        except InvariantViolation as exc:
            raise AssertionError(describe(seed, faults, exc, make)) from exc
        steps -= world.steps
        seed += 1
        yield world


def describe(seed: int, faults: list[Fault], violation: InvariantViolation, make: WorldFactory = World) -> str:
    """Describe a violation and a minimal set of faults that causes it.

    Shrinking takes minutes, so the violation is printed first.
    """
    print(f"seed {seed}: {violation}\nshrinking the list of faults ...", file=sys.stderr, flush=True)
    minimal = shrink(seed, faults, make)
    return "\n".join(
        [f"seed {seed}: {violation}", f"{len(minimal)} of {len(faults)} faults are enough:", *map(str, minimal)]
    )


def shrink(seed: int, faults: list[Fault], make: WorldFactory = World) -> list[Fault]:
    """Drop the faults that the violation does not need: halves first, then quarters, down to single faults."""
    size = len(faults)
    while size := size // 2:
        begin = 0
        while begin < len(faults):
            fewer = faults[:begin] + faults[begin + size :]
            if violates(seed, fewer, make):
                faults = fewer
            else:
                begin += size
    return faults


def violates(seed: int, faults: list[Fault], make: WorldFactory = World) -> bool:
    """Return whether these faults violate an invariant."""
    try:
        make(seed, faults, SECONDS + QUIET_SECONDS).run()
    except InvariantViolation:
        return True
    return False


def steps_until_caught(breakage: Breakage, limit: int, *, check_baseline: bool = False) -> int | None:
    """Return the number of steps until a breakage is detected, or None if `limit` is reached.

    Raises:
        InvariantViolation: With `check_baseline`, the same world also fails without the breakage.
    """
    steps, seed = 0, breakage.first
    with breakage():
        while steps < limit:
            faults = random_faults(seed, 0.8 * breakage.seconds, breakage.kinds)
            world = breakage.world(seed, faults, breakage.seconds)
            try:
                world.run()
            except InvariantViolation:
                steps += world.steps
                break
            steps += world.steps
            seed += 1
        else:
            return None
    if check_baseline:
        breakage.world(seed, faults, breakage.seconds).run()
    return steps
