"""A server that is registered as 0.0.0.0, but listens only on loopback, gets one warning."""

import json

from tests.hosts.network import inside


def test_only_a_server_that_was_checked_over_loopback_is_probed_and_only_once():
    results = json.loads(inside("tests.hosts.wildcard_urls"))
    for name in ("Early", "Http", "Tcp"):
        assert results[name] == {"warnings": 1, "probes": 0}, name
    assert results["Open"] == {"warnings": 0, "probes": 1}
    assert results["OtherPort"] == results["Nat"] == {"warnings": 0, "probes": 0}
