"""Findings of `politics doctor` about the network of this machine. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address

from politics.ops.doctor.findings import Finding, advice, fine

PERMISSION = (
    "let the app in which you run this use the local network, which a store there needs too: System Settings > "
    "Privacy & Security > Local Network; and "
)
WITHOUT = "members of groups meet in the store, and services do with Registry(store=...)"
NAMED = 3
"""The most interfaces and addresses that a line names."""


@dataclass(frozen=True, slots=True)
class MachineNetwork:
    """What was measured of the network.

    Attributes:
        links: for each interface that is used, whether a multicast datagram that we send through it arrives at
            ourselves. The loopback is not among them unless it was chosen.
        hosts: the addresses under which others reach this machine, the one that they are told first.
        chosen: what `$POLITICS_INTERFACES` names; None if it is not set.
        missing: what this machine does not have of that.
        has: the interfaces of this machine; "" if the system does not tell.
        others: how many other machines are heard.
        noted: how many other machines are in the store alone.
        services: whether services of other machines are heard.
        in_container: whether the first of `hosts` is that of a container behind a bridge.
        published: the host that others are told in place of these; "" if there is none.
        asks_for_permission: whether the system lets only some programs speak with the local network.
    """

    links: Mapping[str, bool] = field(default_factory=dict)
    hosts: Sequence[str] = ()
    chosen: Sequence[str] | None = None
    missing: Sequence[str] = ()
    has: str = ""
    others: int = 0
    noted: int = 0
    services: bool = False
    in_container: bool = False
    published: str = ""
    asks_for_permission: bool = False


def of_network(network: MachineNetwork) -> Iterator[Finding]:
    """Yield the findings about the interfaces, the addresses and multicast."""
    if not network.has:
        remedy = "for systemd, add AF_NETLINK to RestrictAddressFamilies="
        yield advice("address", "the system does not tell which addresses this machine has", remedy)
        return
    if network.missing:
        yield advice(
            "interfaces",
            f"$POLITICS_INTERFACES names {', '.join(network.missing)}, and this machine has {network.has}",
            "correct it: workers that name it do not hear each other, and serve nothing",
        )
    if network.chosen and len(network.missing) == len(network.chosen):
        return
    yield from _of_addresses(network)
    yield from _of_multicast(network)


def _of_addresses(network: MachineNetwork) -> Iterator[Finding]:
    first, chosen = ip_address(network.hosts[0]), network.chosen is not None
    if network.published:
        yield fine("address", f"others reach this machine at {network.published}, as $POLITICS_ADVERTISE says")
    elif first.is_loopback and chosen:
        yield fine("address", f"{first}: services, feeds and buckets here are for this machine alone")
    elif first.is_loopback:
        yield advice(
            "address",
            "this machine has only that of its loopback, so no other machine reaches services, feeds and buckets here",
            "connect it to a network, if there are to be others: what runs here notices it",
        )
    elif first.is_link_local:
        yield advice(
            "address",
            f"this machine has only {first}, which means nothing to other machines: they reach services here, but no "
            "feeds, buckets and shared objects",
            "give it an address of its network, as DHCP does",
        )
    elif network.in_container:
        remedy = "other machines reach a container only with --network host, an overlay or $POLITICS_ADVERTISE"
        yield fine("address", f"others are told {first}; {remedy}")
    else:
        yield fine("address", f"others reach this machine at {_some(network.hosts)}")


def _of_multicast(network: MachineNetwork) -> Iterator[Finding]:
    works = [name for name, heard in network.links.items() if heard]
    deaf = [name for name, heard in network.links.items() if not heard]
    alone = ip_address(network.hosts[0]).is_loopback
    if works and network.others:
        yield fine("multicast", f"works on {_some(works)}: workers on {_machines(network.others)} are heard")
    elif works and network.services:
        yield fine("multicast", f"works on {_some(works)}: services on other machines are heard")
    elif works and network.noted:
        yield advice(
            "multicast",
            f"works within this machine alone: workers on {_machines(network.noted)} are known from the store alone",
            f"nothing, if this is a cloud or a container: {WITHOUT}",
        )
    elif works:
        text = "" if alone else "; nothing on another machine is heard, and most clouds let no multicast through"
        yield fine("multicast", f"works within this machine on {_some(works)}{text}")
    if deaf or not (works or alone):
        yield advice(
            "multicast",
            f"does not work on {_some(deaf)}" if deaf else "there is no interface that is up and does multicast",
            (PERMISSION if network.asks_for_permission else "")
            + f"allow UDP port 5353 to 224.0.0.251 and ff02::fb there, or do without: leases do not need it, {WITHOUT}",
        )


def _machines(number: int) -> str:
    return "1 other machine" if number == 1 else f"{number} other machines"


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
    return ", ".join(names[:NAMED]) + more
