"""A burst of jobs and a group of shards work in rounds on each store that combines requests."""

import contextlib

import pytest

from politics import run_history
from tests.contract.conftest import each_store
from tests.support.servers.kubernetes import Kubernetes
from tests.support.slow_link import DistantGroup
from tests.support.waiting import until

pytestmark = each_store(lambda kind: kind.server and kind.server is not Kubernetes)


@pytest.fixture
def group(stores):
    with contextlib.ExitStack() as stack:
        yield DistantGroup(stores.url, stack)


def test_burst_runs_each_job_once_and_records_it(group):
    names = group.add_jobs(24)
    scheduler = group.start_scheduler()
    group.hour = 1
    group.assert_that_each_job_runs_once()
    until(lambda: all(run_history(name, store=group.register) for name in names))
    scheduler.stop()
    assert [run.outcome for name in names for run in run_history(name, store=group.register)] == ["done"] * 24


def test_shards_are_taken_and_released(group):
    member = group.start_member(24)
    until(lambda: len(member.owned) == 24)
    assert group.held() == group.leases
    member.stop()
    assert group.held() == []
