"""Retries and backfills keep their guarantees while leaders fail."""

import pytest

from tests.simulation.retries import (
    BACKFILL_FAULTS,
    FAILOVER_FAULTS,
    POLICY,
    BackfillWorld,
    SlotRetryWorld,
    TickRetryWorld,
)
from tests.simulation.runner import worlds


@pytest.mark.parametrize("make", [TickRetryWorld, SlotRetryWorld], ids=["ticks", "slots"])
def test_retries_stop_at_the_limit(make):
    search = worlds(10_000, kinds=FAILOVER_FAULTS, make=make, seconds=30.0)
    search.reach("the last retry", lambda world: POLICY.retries in world.retries.values())
    assert max(count for world in search for count in world.retries.values()) == POLICY.retries


def test_backfills_leave_the_schedule_intact():
    search = worlds(10_000, kinds=BACKFILL_FAULTS, make=BackfillWorld, seconds=30.0)
    search.reach("backfills", lambda world: len(world.backfills), 2)
