"""A network that comes late, changes, and comes anew."""

import json

from tests.hosts.network import inside


def test_a_machine_is_heard_and_called_at_the_address_that_it_has_now() -> None:
    """Without an address at first, with IPv6 alone, without a network in common, and among thirty interfaces."""
    heard = json.loads(inside("tests.hosts.address_changes"))
    assert [source for source, *_ in heard] == ["10.1.0.1", "fd00::1", "10.3.0.1", "10.4.0.1"]
    assert [told for _, *told in heard[:3]] == [["10.1.0.1"], ["fd00::1"], ["10.3.0.1"]]
    assert not [address for _, *told in heard for address in told if address.startswith("127.")]
