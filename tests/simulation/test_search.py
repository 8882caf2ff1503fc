"""A search plays only the seeds that it needs, and fails if all of them fall short."""

import pytest

from tests.simulation.catalog import CAUGHT
from tests.simulation.search import NotReached, Search, Trial, caught_within, find_violation


def test_runs_are_shared_between_situations():
    search = Search(lambda seed: seed)
    assert search.reach("odd seeds", lambda seed: seed % 2, 3) == 5
    assert search.reach("seed 2", lambda seed: seed == 2) == 2
    assert list(search) == [0, 1, 2, 3, 4, 5]


def test_situation_that_no_seed_reaches_is_named():
    with pytest.raises(NotReached, match="odd seeds"):
        Search(lambda seed: seed, range(5)).reach("odd seeds", lambda seed: seed % 2, 3)


def test_breakage_is_found_although_its_recorded_seed_misses():
    def try_seed(seed):
        return Trial(seed, steps=10, is_caught=seed == 7)

    assert find_violation("a new breakage", try_seed, max_seeds=8).seed == 7
    with pytest.raises(NotReached):
        find_violation("a new breakage", try_seed, max_seeds=7)
    assert caught_within(80, try_seed).seed == 7
    assert caught_within(70, try_seed) is None


def test_breakages_have_distinct_names():
    assert len(set(map(str, CAUGHT))) == len(CAUGHT)
