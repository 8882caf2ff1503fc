"""The time after an outage, in the simulation. `test_simulation.py` checks that its broken rules are caught."""

from politics.worker.turn_taking.yielding import FAILURES_BEFORE_YIELDING
from tests.simulation.recoveries import HARMLESS_FAULTS, FullDiskWorld, IneligibleLeaderWorld, SlowHookWorld
from tests.simulation.runner import worlds


def test_recovered_leader_hands_over_after_three_failures():
    (world,) = worlds(1, kinds=HARMLESS_FAULTS, make=FullDiskWorld, seconds=15.0)
    assert world.local_failures == FAILURES_BEFORE_YIELDING


def test_standby_takes_over_promptly_despite_its_old_failures():
    (world,) = worlds(1, kinds=HARMLESS_FAULTS, make=IneligibleLeaderWorld, seconds=15.0)
    assert world.successful_runs > 3


def test_failing_worker_leaves_the_job_to_a_slow_healthy_one():
    (world,) = worlds(1, kinds=HARMLESS_FAULTS, make=SlowHookWorld, seconds=15.0)
    assert world.failures.total() >= FAILURES_BEFORE_YIELDING
