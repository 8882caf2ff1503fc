"""Run worlds with intact and with broken rules, and shrink failing runs."""

import functools
import sys
from collections.abc import Callable, Sequence

from tests.simulation.breakages import Breakage
from tests.simulation.search import Search, Trial, find_violation
from tests.simulation.world import STANDARD_FAULTS, Fault, InvariantViolation, World, random_faults

SECONDS, QUIET_SECONDS = 60.0, 15.0
MAX_BREAKAGE_SEEDS = 1000
"""How many seeds may be needed to expose a breakage. The rarest need about 60."""
WorldFactory = Callable[[int, list[Fault], float], World]
"""Builds a world from a seed, its faults and its duration."""


def worlds[W: World](
    steps: int, *, kinds: Sequence[str] = STANDARD_FAULTS, make: type[W] = World, seconds: float = SECONDS
) -> Search[W]:
    """Play one world for each seed until `steps` are spent. The result's `reach` plays more of them if it has to."""
    search = Search(lambda seed: play(seed, kinds, make, seconds))
    search.reach("steps", lambda world: world.steps, steps)
    return search


def play[W: World](seed: int, kinds: Sequence[str], make: type[W], seconds: float = SECONDS) -> W:
    """Return a finished world that has had `seconds` of faults.

    Raises:
        AssertionError: An invariant was violated. The message gives the seed and a minimal set of faults.
    """
    faults = random_faults(seed, seconds, kinds)
    world = make(seed, faults, seconds + QUIET_SECONDS)
    try:
        world.run()
    except InvariantViolation as exc:
        raise AssertionError(describe(seed, faults, exc, make)) from exc
    return world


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


def catch(breakage: Breakage) -> Trial:
    """Return the first trial that exposes a breakage. Raises `NotReached` if there is none."""
    return find_violation(breakage, functools.partial(try_seed, breakage), MAX_BREAKAGE_SEEDS)


def try_seed(breakage: Breakage, seed: int) -> Trial:
    """Play one world with the rule broken."""
    with breakage():
        world = world_for(breakage, seed)
        try:
            world.run()
        except InvariantViolation:
            return Trial(seed, world.steps, is_caught=True)
    return Trial(seed, world.steps, is_caught=False)


def world_for(breakage: Breakage, seed: int) -> World:
    """Return a new world with the faults that a breakage needs. Its rules are intact."""
    return breakage.world(seed, random_faults(seed, 0.8 * breakage.seconds, breakage.kinds), breakage.seconds)
