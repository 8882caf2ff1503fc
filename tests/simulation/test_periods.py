"""Short simulations of jobs that handle everything since `term.last_success`."""

import pytest

from tests.simulation.periods import SIMULATIONS
from tests.simulation.runner import worlds


@pytest.mark.parametrize(("name", "kinds", "make"), SIMULATIONS, ids=[name for name, _, _ in SIMULATIONS])
def test_last_success_is_never_too_late(name, kinds, make) -> None:
    done = list(worlds(40_000, kinds=kinds, make=make))
    for figure in ("early_returns", "long_periods", "empty_periods"):
        assert sum(getattr(world, figure) for world in done) > 0, f"no {figure}"
