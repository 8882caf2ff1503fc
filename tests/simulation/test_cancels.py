"""A canceled run never restarts while leaders fail, and later runs are not affected."""

import pytest

from tests.simulation.cancels import CANCEL_FAULTS, MAINTENANCE_FAULTS, SlotCancelWorld, TickCancelWorld
from tests.simulation.runner import worlds


@pytest.mark.parametrize("make", [TickCancelWorld, SlotCancelWorld], ids=["ticks", "slots"])
def test_canceled_runs_stay_canceled(make):
    search = worlds(10_000, kinds=CANCEL_FAULTS, make=make, seconds=30.0)
    search.reach("canceled", lambda world: len(world.canceled), 2)


def test_old_cancel_misses_later_runs_after_numbering_restarts():
    search = worlds(20_000, kinds=MAINTENANCE_FAULTS, make=SlotCancelWorld, seconds=30.0)
    search.reach("losses", lambda world: world.store.losses, 2)
