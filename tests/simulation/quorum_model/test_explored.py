"""A short run of the quorum model checker. `make simulate` runs it for longer."""

import pytest

from tests.simulation.quorum_model.breakages import CAUGHT, Breakage, catch
from tests.simulation.quorum_model.explore import STEPS_PER_WORLD, LargeWorld, SmallWorld, explore
from tests.simulation.quorum_model.small import SHORT
from tests.simulation.search import Search


@pytest.mark.parametrize("small", SHORT, ids=lambda small: small.name)
def test_invariants_hold_in_every_interleaving(small: SmallWorld) -> None:
    count, exhaustive = explore(small)
    assert exhaustive
    assert count > 1000, "too few states for a meaningful check"


def test_invariants_hold_in_random_worlds() -> None:
    search = Search(lambda seed: LargeWorld(seed).run(STEPS_PER_WORLD))
    search.reach("steps", lambda large: large.steps, 10_000)
    for outcome in ("create", "swap", "swap unknown", "stale swap unknown", "settle", "repair", "NoChoice", "NoQuorum"):
        search.reach(outcome, lambda large, outcome=outcome: large.world.outcomes.get(outcome, 0), 4)


@pytest.mark.timeout(0)  # its seeds bound it
@pytest.mark.parametrize("breakage", CAUGHT, ids=str)
def test_broken_rule_is_caught(breakage: Breakage) -> None:
    assert catch(breakage).is_caught
