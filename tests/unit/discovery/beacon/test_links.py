"""Which links a beacon uses, and which addresses it sends from and advertises."""

from ipaddress import ip_interface

import pytest

from discovery.beacon.links import MdnsLink, advertised_addresses, select_links
from discovery.interfaces import Interface

LO = "127.0.0.1/8 ::1/128"

KUBERNETES = " ".join(f"198.18.0.{number}/32" for number in range(1, 200))


def machine(*interfaces: str) -> list[Interface]:
    """Return interfaces with these addresses, named by their index."""
    return [
        Interface(str(number), number, tuple(map(ip_interface, addresses.split())))
        for number, addresses in enumerate(interfaces)
    ]


def shown(used: list[MdnsLink]) -> list[str]:
    return [f"{link.name}/{link.version}" for link in used]


@pytest.mark.parametrize(
    ("interfaces", "used", "advertised"),
    [
        ([LO], ["0/4"], ["127.0.0.1"]),
        (["::1/128"], ["0/6"], ["::1"]),
        ([LO, "192.0.2.1/24 fe80::1/64"], ["1/4", "0/4"], ["192.0.2.1"]),
        ([LO, "2001:db8::1/64 192.0.2.1/24 fe80::1/64"], ["1/4", "1/6", "0/4"], ["192.0.2.1", "2001:db8::1"]),
        ([LO, "2001:db8::1/64 fe80::1/64"], ["1/6", "0/4"], ["2001:db8::1"]),
        ([LO, "fe80::1/64"], ["1/6", "0/4"], []),
        ([LO, "192.0.2.1/24", *["fe80::1/64"] * 99, "198.51.100.1/24"], ["1/4", "101/4", "0/4"],
         ["192.0.2.1", "198.51.100.1"]),
        (["127.0.0.1/8 203.0.113.9/32", "192.0.2.1/31"], ["1/4", "0/4"], ["192.0.2.1", "203.0.113.9"]),
        ([LO, KUBERNETES, "192.0.2.1/24"], ["1/4", "2/4", "0/4"], ["198.18.0.1", "192.0.2.1"]),
        ([], [], []),
    ],
    ids=["loopback", "IPv6 loopback", "IPv4", "both", "IPv6", "IPv6 without a router", "containers",
         "routable address on loopback", "Kubernetes", "nothing"],
)  # fmt: skip
def test_selected_links_and_advertised_addresses(interfaces: list[str], used: list[str], advertised: list[str]) -> None:
    found = select_links(machine(*interfaces))
    assert shown(found) == used
    assert advertised_addresses(found) == advertised


def test_new_kubernetes_service_address_does_not_change_the_links() -> None:
    assert select_links(machine(LO, KUBERNETES)) == select_links(machine(LO, f"{KUBERNETES} 198.18.1.1/32"))


def test_explicitly_chosen_interfaces_are_all_used() -> None:
    assert shown(select_links(machine("::1/128", "192.0.2.1/24", "fe80::1/64"), chosen=True)) == ["1/4", "2/6", "0/6"]


@pytest.mark.parametrize(
    ("addresses", "source_addresses"),
    [
        ("192.0.2.1/24 192.0.2.2/24", ["192.0.2.2"]),
        ("192.0.2.1/24 198.51.100.1/24 203.0.113.9/32", ["192.0.2.1", "198.51.100.1"]),
        (" ".join(f"198.18.{number}.1/32" for number in range(200)), ["198.18.0.1"]),
    ],
)
def test_one_source_address_per_network(addresses: str, source_addresses: list[str]) -> None:
    (link,) = select_links(machine(addresses))
    assert link.source_addresses == source_addresses
