"""A loopback or wildcard host in a registered URL never sends a client to a different machine."""

import json

import pytest

from tests.hosts.network import inside

pytestmark = pytest.mark.nightly

PROVIDER = "198.51.100.1"
REGISTERED = {
    "Open": "localhost:8080",
    "Wildcard": "0.0.0.0:8080",
    "Closed": "127.0.0.1:8081",
    "Late": "localhost:8082",
}


def reached(place, answer="provider"):
    """Return the expected results of a request, a lookup and a loan."""
    return [answer, f"http://{place}", f"http://{place}"]


@pytest.mark.parametrize("transport", ["mdns", "store"])
def test_local_url_leads_to_its_provider_or_stays_on_its_host(transport):
    results, log = json.loads(inside("tests.hosts.local_urls", transport))
    for name, place in REGISTERED.items():
        assert results["new on own"][f"new/{name}"] == results["new on own"][f"old/{name}"] == reached(place)
        assert results["old on own"][f"new/{name}"][0] == "provider"
    remote = results["new on other"]
    for name in ("Open", "Wildcard"):
        assert remote[f"new/{name}"] == remote[f"old/{name}"] == reached(f"{PROVIDER}:8080")
        assert results["old on other"][f"new/{name}"] == reached(f"{PROVIDER}:8080")
        assert name not in log
    for name in ("Closed", "Late"):
        assert remote[f"new/{name}"] == remote[f"old/{name}"] == ["not here"] * 3
        assert log.count(f"{name} is only available on this host") == 1
    assert remote["localhost"] == "unrelated", "the unrelated servers must be a real trap"
