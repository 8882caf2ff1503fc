"""A daily job runs once, although every host reboots twice, and one of them takes memcached with it."""

import json

import pytest

from tests.hosts.network import inside

LIMIT_SECONDS = 600
"""For six reboots. Each has its own deadline, and on a busy host the waits add up."""

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(LIMIT_SECONDS + 10)]


def test_each_daily_job_runs_exactly_once() -> None:
    """The first outages are shorter than a lease, and the second are longer."""
    runs = json.loads(inside("tests.hosts.patch_night", "SIGTERM:2", "SIGKILL:7", seconds=LIMIT_SECONDS))
    assert len(runs) == 24
    assert {group: hosts for group, hosts in runs.items() if len(hosts) != 1} == {}
