"""`leader_priority` in the simulation. `test_simulation.py` checks that its broken rules are caught."""

from tests.simulation.priorities import DEPLOY_FAULTS, FailingStandbyWorld, PreferredWorld, PriorityWorld
from tests.simulation.runner import worlds


def test_priorities_affect_neither_safety_nor_failover():
    worlds(10_000, make=PriorityWorld, seconds=30.0).reach("elections", lambda world: world.terms, 16)


def test_preferred_worker_runs_every_slot_once_the_faults_stop():
    search = worlds(10_000, kinds=DEPLOY_FAULTS, make=PreferredWorld, seconds=30.0)
    search.reach("checked slots", lambda world: world.checked_slots, 2)


def test_preferred_worker_takes_over_from_a_failing_standby():
    search = worlds(10_000, kinds=DEPLOY_FAULTS, make=FailingStandbyWorld, seconds=20.0)
    search.reach("checked slots", lambda world: world.checked_slots, 2)
