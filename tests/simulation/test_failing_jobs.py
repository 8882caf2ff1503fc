"""A job that fails on every host, in the simulation. `test_simulation.py` checks that its broken rules are caught."""

from tests.simulation.failing_jobs import FAULTS_WITHOUT_NEW_PROCESSES, FailingJobWorld
from tests.simulation.runner import worlds


def test_job_runs_again_after_it_has_failed_on_every_host():
    search = worlds(10_000, kinds=FAULTS_WITHOUT_NEW_PROCESSES, make=FailingJobWorld)
    search.reach("enough failures for a head start", lambda world: world.failed_runs > 8)
    assert all(world.successful_runs > 3 for world in search)
