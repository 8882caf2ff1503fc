"""Which of its addresses a machine tells others, and which address of another machine it calls."""

from ipaddress import ip_interface

import pytest

from discovery.addresses import Interface, outside, store_hosts, to_call, to_tell

OWN: list[Interface] = [ip_interface(each) for each in ("10.0.0.7/24", "172.17.0.1/16", "fd00::7/64", "127.0.0.1/8")]


@pytest.mark.parametrize(
    ("own", "told"),
    [
        (["127.0.0.1/8", "::1/128", "10.0.0.5/24"], ["10.0.0.5"]),
        (["127.0.0.1/8", "::1/128"], ["127.0.0.1", "::1"]),  # nobody else hears it
        (["fe80::1/64", "169.254.3.4/16", "fd00::1/64"], ["fd00::1"]),
        (["fe80::1/64", "::1/128"], ["fe80::1"]),
        (
            ["10.0.0.5/24", "10.0.0.6/24", "10.1.0.5/24", "fd00::1/64", "fd00::2/64"],
            ["10.0.0.5", "10.1.0.5", "fd00::1"],
        ),
        ([], []),
    ],
)
def test_what_is_told(own: list[str], told: list[str]) -> None:
    """One address of each network; of the loopback, or of a single link, only where there is nothing else."""
    assert to_tell(outside([ip_interface(each) for each in own])) == told


def test_the_way_to_others_is_told_first() -> None:
    """Also if it is a second address in its network. An address that is unknown changes nothing."""
    own = [ip_interface(each) for each in ("10.0.2.15/24", "10.1.0.5/24", "10.1.0.6/24", "fd00::1/64")]
    assert to_tell(own, ["", "10.1.0.6", "10.0.2.15"]) == ["10.1.0.6", "10.0.2.15", "fd00::1"]


@pytest.mark.parametrize(
    ("url", "hosts"),
    [
        ("memcached://10.0.0.5:11211,web-2; [fd00::1]:11211", ["10.0.0.5", "web-2", "fd00::1"]),
        ("postgresql://ada:***@db.example:5432/leases?sslmode=require", ["db.example"]),
        ("etcds://a,b:2379/prefix", ["a", "b"]),
        ("memcached:10.0.0.5:11211", ["10.0.0.5"]),
        ("sqlite:////var/lib/politics.db", []),
        ("memcached:///run/memcached.sock", []),
        ("memory://", []),
        ("", []),
    ],
)
def test_the_hosts_of_a_store(url: str, hosts: list[str]) -> None:
    """Whatever the kind of store, and however its servers are separated."""
    assert store_hosts(url) == hosts


@pytest.mark.parametrize(
    ("hosts", "source", "called"),
    [
        (["192.168.1.5", "10.0.0.5"], "", "10.0.0.5"),  # in a network of ours
        (["192.168.1.5", "10.9.0.5"], "", "192.168.1.5"),  # maybe a router knows the way
        (["10.0.0.5", "10.9.0.5"], "10.9.0.5", "10.9.0.5"),  # from where it has reached us
        (["192.168.1.5", "10.0.0.5"], "10.0.0.99", "10.0.0.5"),  # a stranger has repeated it
        (["192.168.1.5", "172.17.0.1", "fd00::5"], "", "fd00::5"),  # both machines have a bridge with the same numbers
        (["10.0.0.7", "172.17.0.1"], "", "10.0.0.7"),  # this machine
        (["10.0.0.7", "192.168.1.5"], "", "192.168.1.5"),  # another one, which has an address of ours, too
        (["fe80::5"], "fe80::5%eth0", "fe80::5%eth0"),  # such an address needs the interface
        (["stock.example"], "", "stock.example"),
        (["127.0.0.1"], "10.0.0.7", "127.0.0.1"),  # a process here, for this machine alone
        (["127.0.0.1"], "10.0.0.5", ""),  # a machine whose network has just come
    ],
)
def test_what_is_called(hosts: list[str], source: str, called: str) -> None:
    """The address that has reached us, else one in a network that both machines are in, else the first."""
    assert [*to_call(hosts, source, OWN), ""][0] == called


def test_a_way_of_its_own_is_as_good_as_a_common_network() -> None:
    """The addresses of a VPN may have no network in common, and the home networks of two people the same numbers."""
    assert to_call(["10.8.0.2", "10.0.0.5"], "", OWN) == ["10.0.0.5", "10.8.0.2"]
    assert to_call(["10.8.0.2", "10.0.0.5"], "", OWN, ways=["10.8.0.2"]) == ["10.8.0.2", "10.0.0.5"]
