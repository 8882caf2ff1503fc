"""Short simulations of rare jobs and rounds of buckets that lose their record."""

import pytest

from tests.simulation.lost_rounds import LOST_ROUND_FAULTS, LostRoundWorld
from tests.simulation.rare_slots import RARE_SLOT_FAULTS, RareSlotWorld, SkippingWorld
from tests.simulation.runner import worlds


@pytest.mark.parametrize("make", [RareSlotWorld, SkippingWorld])
def test_new_process_continues_the_survivors_slot(make) -> None:
    search = worlds(30_000, kinds=RARE_SLOT_FAULTS, make=make)
    search.reach("restored slots", lambda world: world.restored_slots)


def test_triggered_round_waits_for_the_buckets_of_a_lost_one() -> None:
    search = worlds(10_000, kinds=LOST_ROUND_FAULTS, make=LostRoundWorld, seconds=30.0)
    search.reach("triggers", lambda world: world.triggers)
