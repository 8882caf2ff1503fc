"""Which interfaces a beacon uses, and which addresses it advertises. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Interface, IPv6Interface, ip_address
from typing import NamedTuple

from discovery.addresses import outside, to_tell
from discovery.beacon.format import MAX_ADDRESSES
from discovery.interfaces import Interface

GROUPS = {4: "224.0.0.251", 6: "ff02::fb"}
"""The addresses to which multicast DNS is sent, by the version of IP."""


class Wire(NamedTuple):
    """An interface with those of its addresses that are IPv4, or those that are IPv6."""

    version: int
    name: str
    number: int
    addresses: tuple[IPv4Interface | IPv6Interface, ...]

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine is behind it. In some data centres it has the address of the machine, too."""
        return any(each.ip.is_loopback for each in self.addresses)

    @property
    def voices(self) -> list[str]:
        """The addresses from which to send: one of each network, since old beacons hear only their own networks.

        An address that is alone in its network counts only if there is no other.
        """
        networks = {each.network: str(each.ip) for each in self.addresses if each.network.num_addresses > 1}
        return list(networks.values()) or [str(self.addresses[0].ip)]

    def by_network(self) -> list[Wire]:
        """Return one wire per IPv4 network, because zeroconf sends from only one address per interface."""
        if self.version == 6 or len(self.voices) == 1:
            return [self]
        networks = [each.network for each in self.addresses if str(each.ip) in self.voices]
        return [self._replace(addresses=tuple(a for a in self.addresses if a.network == net)) for net in networks]

    def is_on_link(self, address: str) -> bool:
        """Return whether an address belongs to one of this wire's networks."""
        ip = ip_address(address)
        return any(ip in each.network for each in self.addresses) or (ip.version == 6 and ip.is_link_local)


def wires(found: Iterable[Interface], *, chosen: bool = False) -> list[Wire]:
    """Return the wires to use: all if somebody has chosen them, otherwise those that matter.

    IPv6 matters on an interface that has an address which does not begin with `fe80:`. Nearly every interface has one
    that does, and a machine with containers has hundreds of interfaces with nothing else. They matter if there is no
    better one. On the loopback, IPv4 is enough.

    The loopback comes last, since listeners keep the address from which they hear something first.
    """
    made = [
        Wire(version, each.name, each.number, addresses)
        for each in found
        for version in (4, 6)
        if (addresses := _distinct([address for address in each.addresses if address.version == version]))
    ]
    far, near = [each for each in made if not each.is_loopback], [each for each in made if each.is_loopback]
    if chosen:
        return far + near
    better = [wire for wire in far if wire.version == 4 or not all(each.is_link_local for each in wire.addresses)]
    return (better or far) + near[:1]


def _distinct(addresses: Sequence[IPv4Interface | IPv6Interface]) -> tuple[IPv4Interface | IPv6Interface, ...]:
    """Leave out all but the first of those that are alone in their network.

    A node of Kubernetes has one for each service. If these counted, it would announce everything anew, and ask all
    others, whenever a service comes or goes.
    """
    alone = [each for each in addresses if each.network.num_addresses == 1]
    return tuple(each for each in addresses if each not in alone[1:])


def announced(used: Sequence[Wire]) -> list[str]:
    """Return the addresses to tell others: one of each network, IPv4 first, and the loopback only if nothing else.

    What begins with `fe80:` has a meaning on this machine alone. Others see it when they hear us.
    """
    own = outside([each for wire in used for each in wire.addresses])
    told = [each for each in own if each.version == 4 or not each.is_link_local]
    return to_tell(sorted(told, key=lambda each: each.version))[:MAX_ADDRESSES]
