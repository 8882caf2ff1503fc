"""Short simulations of resumable jobs, which skip no item and repeat at most one."""

import pytest

from tests.simulation.resuming import SIMULATIONS, LoneItemWorld, RenumberingWorld
from tests.simulation.runner import worlds


@pytest.mark.parametrize(("name", "kinds", "make"), SIMULATIONS, ids=[name for name, _, _ in SIMULATIONS])
def test_no_item_is_skipped(name, kinds, make) -> None:
    search = worlds(10_000, kinds=kinds, make=make, seconds=30.0)
    search.reach("attempts that continue", lambda world: world.continued, 5)
    if make is RenumberingWorld:
        search.reach("slots with an old number", lambda world: world.renumbered, 3)
    if make is LoneItemWorld or "restore" in kinds:
        search.reach("attempts that continue after a loss", lambda world: world.continued_after_loss)
