"""Work that is given up after crashes or during a pause does not harm other work."""

import pytest

from tests.simulation.abandoned import (
    DEADLY_FAULTS,
    LEADER_CRASH_FAULTS,
    PAUSE_FAULTS,
    DeadlyBucketWorld,
    EndlessBucketWorld,
)
from tests.simulation.isolation import HARMLESS_FAULTS, IsolationWorld
from tests.simulation.runner import worlds


def test_iterations_continue_although_a_bucket_kills_its_workers():
    assert sum(world.slots for world in worlds(1, kinds=DEADLY_FAULTS, make=DeadlyBucketWorld, seconds=5.0)) > 1


@pytest.mark.parametrize("kinds", [LEADER_CRASH_FAULTS, PAUSE_FAULTS], ids=["crashes", "pauses"])
def test_bucket_has_one_owner_after_an_unfinished_iteration(kinds):
    search = worlds(1, kinds=kinds, make=EndlessBucketWorld, seconds=24.0)
    search.reach("a second iteration", lambda world: len(world.iterations) > 1)


def test_healthy_job_survives_one_that_kills_the_scheduler():
    search = worlds(5_000, kinds=HARMLESS_FAULTS, make=IsolationWorld, seconds=15.0)
    search.reach("healthy runs that survived a crash", lambda world: world.survived, 2)
