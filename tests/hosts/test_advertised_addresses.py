"""The addresses that a machine with several networks tells others."""

import json

from tests.hosts.network import inside


def test_others_are_told_the_address_that_leads_to_the_store_and_none_of_a_bridge_to_containers() -> None:
    """Otherwise that of the default route comes first."""
    alone, with_a_store, with_a_container = json.loads(inside("tests.hosts.advertised_addresses"))
    assert alone == ["10.0.2.15", "192.168.56.11"]
    assert with_a_store == ["192.168.56.11", "10.0.2.15"]
    assert with_a_container == alone


def test_a_machine_is_reached_through_any_of_its_networks() -> None:
    """Others call its services and shared objects, and are called back, although its first address leads nowhere."""
    assert json.loads(inside("tests.hosts.multihomed")) == [["7", "7"], ["7", "7"]]
