"""`Search`: a test names the situation that it needs, and seeds are played until one reaches it.

Any change to the library's timing, or to the number of its requests, reshuffles every run. So no test may rely on what
one seed does.
"""

import itertools
import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

SEEDS = range(100)
"""Enough for a situation that one run in ten reaches."""
FIRST_SEEDS = Path(__file__).with_name("first_seeds.json")
"""The seed that last exposed each breakage, unless that is 0. It only saves time, and `first_seeds.py` writes it."""


class NotReached(AssertionError):
    """Raised when a search has played all its seeds in vain."""


class Search[Run]:
    """Calls `play` with one seed after another, and only as often as `reach` needs.

    Iterating yields the runs that have been played. An error of `play`, such as a violated invariant, ends the search.
    """

    def __init__(self, play: Callable[[int], Run], seeds: Iterable[int] = SEEDS) -> None:
        self._unplayed = map(play, seeds)
        self._runs = list[Run]()

    def __iter__(self) -> Iterator[Run]:
        return iter(self._runs)

    def reach(self, situation: str, count: Callable[[Run], int], times: int = 1) -> Run:
        """Play seeds until the runs have met `situation` so many `times` in all. Return the run that completed that.

        `count` says how often, or whether, one run has met it. Runs that were played for an earlier call count too.

        Raises:
            NotReached: All seeds together fall short.
        """
        total = 0
        for run in self._all_runs():
            total += count(run)
            if total >= times:
                return run
        raise NotReached(f"{situation}: reached {total} of {times} times in {len(self._runs)} seeds")

    def _all_runs(self) -> Iterator[Run]:
        yield from self._runs
        for run in self._unplayed:
            self._runs.append(run)
            yield run


@dataclass(frozen=True)
class Trial:
    """One run with a broken rule."""

    seed: int
    steps: int
    is_caught: bool


def caught_within(steps: int, try_seed: Callable[[int], Trial]) -> Trial | None:
    """Return the first trial that catches a breakage, or None once the trials have taken so many `steps`."""
    search = Search(try_seed, itertools.count())
    last = search.reach("the last step", lambda trial: steps if trial.is_caught else trial.steps, steps)
    return last if last.is_caught else None


def find_violation(breakage: object, try_seed: Callable[[int], Trial], max_seeds: int) -> Trial:
    """Return the first trial that catches a breakage. Raises `NotReached` if none of `max_seeds` does."""
    first = first_seed(breakage)
    search = Search(try_seed, range(first, first + max_seeds))
    return search.reach(f"a violation by {breakage}", lambda trial: trial.is_caught)


def first_seed(breakage: object) -> int:
    """Return the seed that last exposed a breakage, or 0."""
    return json.loads(FIRST_SEEDS.read_text()).get(str(breakage), 0)
