"""Discovery on a network that appears late and changes."""

import json

import pytest

from tests.hosts.network import inside

pytestmark = pytest.mark.nightly


def test_host_is_discovered_and_called_at_its_current_address() -> None:
    """Covers no initial address, IPv6 only, no common subnet, and thirty interfaces."""
    sightings = json.loads(inside("tests.hosts.address_changes"))
    assert [source for source, *_ in sightings] == ["198.51.100.1", "2001:db8:1::1", "198.51.100.129", "198.51.100.193"]
    assert [advertised for _, *advertised in sightings[:3]] == [["198.51.100.1"], ["2001:db8:1::1"], ["198.51.100.129"]]
    assert not [address for _, *advertised in sightings for address in advertised if address.startswith("127.")]


@pytest.mark.parametrize("transport", ["mdns", "store"])
def test_provider_waits_for_its_subnet(transport):
    assert inside("tests.hosts.late_subnet", transport).startswith("remote://198.51.100.1:")
