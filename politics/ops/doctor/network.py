"""Findings about this host's interfaces, addresses and multicast. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address

from politics.ops.doctor.findings import Finding, advice, fine

PERMISSION = (
    "grant your terminal app local network access, which a store on the LAN also needs (System Settings > "
    "Privacy & Security > Local Network); also "
)
WITHOUT = "workers discover each other through the store, and so do services with Registry(store=...)"
NAMED = 3
"""How many interfaces or addresses one finding lists."""


@dataclass(frozen=True, slots=True)
class MachineNetwork:
    """Measurements of this host's network.

    Attributes:
        links: For each interface in use, whether a multicast datagram sent on it loops back to us. Loopback is included
            only if it was configured.
        hosts: The advertised addresses, the preferred one first.
        chosen: The entries of `$POLITICS_INTERFACES`; None if it is unset.
        missing: Those entries that match no interface.
        available: A description of the host's interfaces; empty if they cannot be listed.
        others: The number of other hosts discovered over mDNS.
        store_only: The number of other hosts discovered only through the store.
        services: Whether services on other hosts were discovered.
        in_container: Whether the preferred address belongs to a container on a bridge network.
        published: The host that is advertised instead of `hosts`; empty if there is none.
        asks_for_permission: Whether the OS restricts local network access per application.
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
        yield advice("address", "this host's addresses cannot be listed", remedy)
        return
    if network.missing:
        yield advice(
            "interfaces",
            f"$POLITICS_INTERFACES lists {', '.join(network.missing)}, but this host has {network.has}",
            "correct it: workers with this setting cannot discover each other or serve requests",
        )
    if network.chosen and len(network.missing) == len(network.chosen):
        return
    yield from _of_addresses(network)
    yield from _of_multicast(network)


def _of_addresses(network: MachineNetwork) -> Iterator[Finding]:
    first, chosen = ip_address(network.hosts[0]), network.chosen is not None
    if network.published:
        yield fine("address", f"this host advertises {network.published} (from $POLITICS_ADVERTISE)")
    elif first.is_loopback and chosen:
        yield fine("address", f"{first}: services, feeds and buckets are reachable from this host only")
    elif first.is_loopback:
        yield advice(
            "address",
            "this host has only a loopback address, so other hosts cannot reach its services, feeds and buckets",
            "connect it to a network if you need other hosts; running workers detect the change",
        )
    elif first.is_link_local:
        yield advice(
            "address",
            f"this host has only the link-local address {first}: other hosts can reach its services, but not its "
            "feeds, buckets and shared objects",
            "give it a routable address, e.g. with DHCP",
        )
    elif network.in_container:
        remedy = "other hosts can reach a container only with --network host, an overlay or $POLITICS_ADVERTISE"
        yield fine("address", f"this container advertises {first}; {remedy}")
    else:
        yield fine("address", f"this host advertises {_some(network.hosts)}")


def _of_multicast(network: MachineNetwork) -> Iterator[Finding]:
    works = [name for name, heard in network.links.items() if heard]
    deaf = [name for name, heard in network.links.items() if not heard]
    alone = ip_address(network.hosts[0]).is_loopback
    if works and network.others:
        yield fine("multicast", f"works on {_some(works)}: discovered workers on {_machines(network.others)}")
    elif works and network.services:
        yield fine("multicast", f"works on {_some(works)}: discovered services on other hosts")
    elif works and network.noted:
        yield advice(
            "multicast",
            f"works only within this host: workers on {_machines(network.noted)} were found only through the store",
            f"no action needed in a cloud or a container: {WITHOUT}",
        )
    elif works:
        text = "" if alone else "; no other host was discovered (most clouds block multicast)"
        yield fine("multicast", f"works within this host on {_some(works)}{text}")
    if deaf or not (works or alone):
        yield advice(
            "multicast",
            f"does not work on {_some(deaf)}" if deaf else "no interface is up and supports multicast",
            (PERMISSION if network.asks_for_permission else "")
            + f"allow UDP port 5353 to 224.0.0.251 and ff02::fb. Leases do not need multicast; without it, {WITHOUT}",
        )


def _machines(number: int) -> str:
    return "1 other host" if number == 1 else f"{number} other hosts"


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
    return ", ".join(names[:NAMED]) + more
