"""A service on one host, seen from another."""

import json

import pytest

from tests.hosts.network import inside

pytestmark = pytest.mark.nightly


def test_service_is_found_from_another_host_and_again_after_a_partition() -> None:
    result = json.loads(inside("tests.hosts.services"))
    assert result["seconds"].keys() == {"warm", "cold", "removed", "added"}
    near, far, with_worker = result["doctors"]
    assert "within this host on eth0" in near
    assert "no other host" in near
    assert "works on eth0" in far
    assert "other hosts" in far
    assert "workers on 1 other host" in with_worker  # although both hosts have the same name
