"""Short simulations of jobs that handle everything since `term.last_success`."""

import pytest

from tests.simulation.periods import SIMULATIONS
from tests.simulation.runner import worlds


@pytest.mark.parametrize(("name", "kinds", "make"), SIMULATIONS, ids=[name for name, _, _ in SIMULATIONS])
def test_last_success_is_never_too_late(name, kinds, make) -> None:
    search = worlds(20_000, kinds=kinds, make=make)
    search.reach("early returns", lambda world: world.early_returns)
    search.reach("periods of several ticks", lambda world: world.long_periods)
    search.reach("empty periods", lambda world: world.empty_periods)
