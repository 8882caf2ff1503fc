"""Short simulations of failed runs, which an operator's retry finishes without skipping or repeating items."""

import pytest

from tests.simulation.failed_runs import KEY_FAULTS, LOSSY_FAULTS, SIMULATIONS
from tests.simulation.runner import worlds


@pytest.mark.parametrize(("name", "kinds", "make"), SIMULATIONS, ids=[name for name, _, _ in SIMULATIONS])
def test_retry_does_the_rest_of_its_run(name, kinds, make) -> None:
    search = worlds(6_000, kinds=kinds, make=make, seconds=20.0)

    def reach(situation: str, times: int = 1) -> None:
        search.reach(situation, lambda world: world.seen[situation], times)

    reach("retries that continue", 3)
    reach("retries that succeed")
    if kinds is KEY_FAULTS:
        reach("attempts that start over with new keys")
        reach("retries beyond the limit")
    elif kinds is LOSSY_FAULTS:
        reach("retries that continue after a loss")
    elif make.share_of_release_2_2:
        reach("orders that release 2.2 ignores")
