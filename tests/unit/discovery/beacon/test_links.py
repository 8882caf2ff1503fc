"""Which interfaces a beacon uses, from which addresses it sends, and which it tells others."""

from ipaddress import ip_interface

import pytest

from discovery.beacon.links import Wire, announced, wires
from discovery.interfaces import Interface

LO = "127.0.0.1/8 ::1/128"

KUBERNETES = " ".join(f"10.96.0.{number}/32" for number in range(1, 200))


def machine(*interfaces: str) -> list[Interface]:
    """Interfaces with these addresses; their names are numbers."""
    return [
        Interface(str(number), number, tuple(map(ip_interface, addresses.split())))
        for number, addresses in enumerate(interfaces)
    ]


def shown(used: list[Wire]) -> list[str]:
    return [f"{wire.name}/{wire.version}" for wire in used]


@pytest.mark.parametrize(
    ("interfaces", "used", "told"),
    [
        ([LO], ["0/4"], ["127.0.0.1"]),
        (["::1/128"], ["0/6"], ["::1"]),
        ([LO, "10.0.0.1/24 fe80::1/64"], ["1/4", "0/4"], ["10.0.0.1"]),
        ([LO, "fd00::1/64 10.0.0.1/24 fe80::1/64"], ["1/4", "1/6", "0/4"], ["10.0.0.1", "fd00::1"]),
        ([LO, "fd00::1/64 fe80::1/64"], ["1/6", "0/4"], ["fd00::1"]),
        ([LO, "fe80::1/64"], ["1/6", "0/4"], []),
        ([LO, "10.0.0.1/24", *["fe80::1/64"] * 99, "172.1.0.1/16"], ["1/4", "101/4", "0/4"], ["10.0.0.1", "172.1.0.1"]),
        (["127.0.0.1/8 10.9.9.9/32", "10.0.0.1/31"], ["1/4", "0/4"], ["10.0.0.1", "10.9.9.9"]),
        ([LO, KUBERNETES, "10.0.0.1/24"], ["1/4", "2/4", "0/4"], ["10.96.0.1", "10.0.0.1"]),
        ([], [], []),
    ],
    ids=["loopback", "loopback of IPv6", "IPv4", "both", "IPv6", "IPv6 without a router", "containers",
         "loopback with an address of the machine", "Kubernetes", "nothing"],
)  # fmt: skip
def test_the_interfaces_that_matter(interfaces: list[str], used: list[str], told: list[str]) -> None:
    """The loopback last; it is told to nobody else, nor is what has a meaning on one machine only."""
    found = wires(machine(*interfaces))
    assert shown(found) == used
    assert announced(found) == told


def test_a_service_of_kubernetes_that_comes_or_goes_changes_nothing() -> None:
    """Otherwise each of them would make all machines announce everything anew."""
    assert wires(machine(LO, KUBERNETES)) == wires(machine(LO, f"{KUBERNETES} 10.96.1.1/32"))


def test_whatever_was_chosen_matters() -> None:
    """Also what would not without."""
    assert shown(wires(machine("::1/128", "10.0.0.1/24", "fe80::1/64"), chosen=True)) == ["1/4", "2/6", "0/6"]


@pytest.mark.parametrize(
    ("addresses", "voices"),
    [
        ("10.0.0.1/24 10.0.0.2/24", ["10.0.0.2"]),
        ("10.0.0.1/24 192.168.1.1/24 10.9.9.9/32", ["10.0.0.1", "192.168.1.1"]),
        (" ".join(f"10.0.{number}.1/32" for number in range(200)), ["10.0.0.1"]),
    ],
)
def test_each_network_of_an_interface_hears_a_packet_once(addresses: str, voices: list[str]) -> None:
    """From an address of its own; addresses without a network are as good as one."""
    (wire,) = wires(machine(addresses))
    assert wire.voices == voices
