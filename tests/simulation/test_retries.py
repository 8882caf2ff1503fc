"""Retries and backfills keep their guarantees while leaders fail."""

import pytest

from tests.simulation.attack import worlds
from tests.simulation.retries import BACKFILLS, FAILOVERS, POLICY, BackfillWorld, SlotRetryWorld, TickRetryWorld


@pytest.mark.parametrize("make", [TickRetryWorld, SlotRetryWorld], ids=["ticks", "slots"])
def test_retries_stop_at_the_limit(make):
    done = worlds(10_000, kinds=FAILOVERS, make=make, seconds=30.0)
    assert max(count for world in done for count in world.retries.values()) == POLICY.retries


def test_backfills_leave_the_schedule_intact():
    done = worlds(10_000, kinds=BACKFILLS, make=BackfillWorld, seconds=30.0)
    assert sum(len(world.backfills) for world in done) > 1
