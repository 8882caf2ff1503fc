"""Which local addresses are advertised, and which remote address is dialled."""

from ipaddress import ip_interface

import pytest

from discovery.addresses import Interface, dial_order, externally_usable, one_per_network, store_hosts

OWN: list[Interface] = [
    ip_interface(each) for each in ("192.0.2.7/24", "172.17.0.1/16", "2001:db8::7/64", "127.0.0.1/8")
]


@pytest.mark.parametrize(
    ("local", "advertised"),
    [
        (["127.0.0.1/8", "::1/128", "192.0.2.5/24"], ["192.0.2.5"]),
        (["127.0.0.1/8", "::1/128"], ["127.0.0.1", "::1"]),  # no other address
        (["fe80::1/64", "169.254.3.4/16", "2001:db8::1/64"], ["2001:db8::1"]),
        (["fe80::1/64", "::1/128"], ["fe80::1"]),
        (
            ["192.0.2.5/24", "192.0.2.6/24", "198.51.100.5/24", "2001:db8::1/64", "2001:db8::2/64"],
            ["192.0.2.5", "198.51.100.5", "2001:db8::1"],
        ),
        ([], []),
    ],
)
def test_one_usable_address_per_network_is_advertised(local: list[str], advertised: list[str]) -> None:
    assert one_per_network(externally_usable([ip_interface(each) for each in local])) == advertised


def test_preferred_source_addresses_are_advertised_first() -> None:
    local = [ip_interface(each) for each in ("192.0.2.15/24", "198.51.100.5/24", "198.51.100.6/24", "2001:db8::1/64")]
    assert one_per_network(local, ["", "198.51.100.6", "192.0.2.15"]) == ["198.51.100.6", "192.0.2.15", "2001:db8::1"]


@pytest.mark.parametrize(
    ("url", "hosts"),
    [
        ("memcached://192.0.2.5:11211,web-2; [2001:db8::1]:11211", ["192.0.2.5", "web-2", "2001:db8::1"]),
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
        (["198.51.100.5", "192.0.2.5"], "", "192.0.2.5"),  # on one of our networks
        (["198.51.100.5", "203.0.113.5"], "", "198.51.100.5"),  # may be routable
        (["192.0.2.5", "203.0.113.5"], "203.0.113.5", "203.0.113.5"),  # the packet's source
        (["198.51.100.5", "192.0.2.5"], "192.0.2.99", "192.0.2.5"),  # replayed by another host
        (["198.51.100.5", "172.17.0.1", "2001:db8::5"], "", "2001:db8::5"),  # both hosts have Docker's default bridge
        (["192.0.2.7", "172.17.0.1"], "", "192.0.2.7"),  # this host
        (["192.0.2.7", "198.51.100.5"], "", "198.51.100.5"),  # another host that shares one of our addresses
        (["fe80::5"], "fe80::5%eth0", "fe80::5%eth0"),  # a link-local address needs its zone
        (["stock.example.com"], "", "stock.example.com"),
        (["127.0.0.1"], "192.0.2.7", "127.0.0.1"),  # a local process that serves on loopback
        (["127.0.0.1"], "192.0.2.5", ""),  # a remote host whose network has just come up
    ],
)
def test_dial_order_prefers_the_source_and_then_a_shared_network(hosts: list[str], source: str, called: str) -> None:
    assert [*dial_order(hosts, source, OWN), ""][0] == called


def test_specific_route_ranks_like_a_shared_network() -> None:
    assert dial_order(["203.0.113.2", "192.0.2.5"], "", OWN) == ["192.0.2.5", "203.0.113.2"]
    assert dial_order(["203.0.113.2", "192.0.2.5"], "", OWN, routed=["203.0.113.2"]) == ["203.0.113.2", "192.0.2.5"]
