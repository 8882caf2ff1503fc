"""A few of the stories of `make outages`."""

import pytest

from tests.hosts.outages import WORKER_KINDS, faults_of

pytestmark = pytest.mark.nightly


@pytest.mark.real_time(reason="a frozen worker cannot stop its job in time")
@pytest.mark.parametrize("seed", range(len(WORKER_KINDS)))
def test_job_that_never_checks_its_term_never_runs_twice_at_once(seed: int) -> None:
    assert faults_of(seed, "memcached") == []
