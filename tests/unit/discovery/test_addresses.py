"""Which local addresses are advertised, and which remote address is dialled."""

from ipaddress import ip_interface

import pytest

from discovery.addresses import Interface, dial_order, externally_usable, one_per_network, store_hosts

OWN: list[Interface] = [ip_interface(each) for each in ("10.0.0.7/24", "172.17.0.1/16", "fd00::7/64", "127.0.0.1/8")]


@pytest.mark.parametrize(
    ("local", "advertised"),
    [
        (["127.0.0.1/8", "::1/128", "10.0.0.5/24"], ["10.0.0.5"]),
        (["127.0.0.1/8", "::1/128"], ["127.0.0.1", "::1"]),  # no other address
        (["fe80::1/64", "169.254.3.4/16", "fd00::1/64"], ["fd00::1"]),
        (["fe80::1/64", "::1/128"], ["fe80::1"]),
        (
            ["10.0.0.5/24", "10.0.0.6/24", "10.1.0.5/24", "fd00::1/64", "fd00::2/64"],
            ["10.0.0.5", "10.1.0.5", "fd00::1"],
        ),
        ([], []),
    ],
)
def test_one_usable_address_per_network_is_advertised(local: list[str], advertised: list[str]) -> None:
    assert one_per_network(externally_usable([ip_interface(each) for each in local])) == advertised


def test_preferred_source_addresses_are_advertised_first() -> None:
    local = [ip_interface(each) for each in ("10.0.2.15/24", "10.1.0.5/24", "10.1.0.6/24", "fd00::1/64")]
    assert one_per_network(local, ["", "10.1.0.6", "10.0.2.15"]) == ["10.1.0.6", "10.0.2.15", "fd00::1"]


@pytest.mark.parametrize(
    ("url", "hosts"),
    [
        ("memcached://192.0.2.5:11211,web-2; [fd00::1]:11211", ["192.0.2.5", "web-2", "fd00::1"]),
        ("postgresql://ada:***@db.example.com:5432/leases?sslmode=require", ["db.example.com"]),
        ("etcds://a,b:2379/prefix", ["a", "b"]),
        ("memcached:192.0.2.5:11211", ["192.0.2.5"]),
        ("sqlite:////var/lib/politics.db", []),
        ("memcached:///run/memcached.sock", []),
        ("memory://", []),
        ("", []),
    ],
)
def test_store_hosts(url: str, hosts: list[str]) -> None:
    assert store_hosts(url) == hosts


@pytest.mark.parametrize(
    ("hosts", "source", "called"),
    [
        (["192.168.1.5", "10.0.0.5"], "", "10.0.0.5"),  # on one of our networks
        (["192.168.1.5", "10.9.0.5"], "", "192.168.1.5"),  # may be routable
        (["10.0.0.5", "10.9.0.5"], "10.9.0.5", "10.9.0.5"),  # the packet's source
        (["192.168.1.5", "10.0.0.5"], "10.0.0.99", "10.0.0.5"),  # replayed by another host
        (["192.168.1.5", "172.17.0.1", "fd00::5"], "", "fd00::5"),  # both hosts have the same bridge address
        (["10.0.0.7", "172.17.0.1"], "", "10.0.0.7"),  # this host
        (["10.0.0.7", "192.168.1.5"], "", "192.168.1.5"),  # another host that shares one of our addresses
        (["fe80::5"], "fe80::5%eth0", "fe80::5%eth0"),  # a link-local address needs its zone
        (["stock.example.com"], "", "stock.example.com"),
        (["127.0.0.1"], "10.0.0.7", "127.0.0.1"),  # a local process that serves on loopback
        (["127.0.0.1"], "10.0.0.5", ""),  # a remote host whose network has just come up
    ],
)
def test_dial_order_prefers_the_source_and_then_a_shared_network(hosts: list[str], source: str, called: str) -> None:
    assert [*dial_order(hosts, source, OWN), ""][0] == called


def test_specific_route_ranks_like_a_shared_network() -> None:
    assert dial_order(["10.8.0.2", "10.0.0.5"], "", OWN) == ["10.0.0.5", "10.8.0.2"]
    assert dial_order(["10.8.0.2", "10.0.0.5"], "", OWN, routed=["10.8.0.2"]) == ["10.8.0.2", "10.0.0.5"]
