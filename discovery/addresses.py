"""Chooses which local addresses to advertise, and which of a remote host's addresses to dial.

Local addresses are cached for one second at most: DHCP changes them, and a process may start before the network is up.
"""

import contextlib
import hashlib
import os
import re
import socket
import threading
from collections.abc import Sequence
from ipaddress import IPv4Interface, IPv6Interface, ip_address
from math import inf
from pathlib import Path
from typing import NamedTuple

from discovery import interfaces as system
from election.clock import uptime
from election.runtime.signals import is_from_signal_handler
from election.values.environment import read_variable

Interface = IPv4Interface | IPv6Interface
"""A local address with its network."""

WILDCARD_HOSTS = ("", "0.0.0.0", "::")
"""Bind addresses that mean "all interfaces". The last two cover one address family each."""
CACHE_SECONDS = 1.0
DNS_REFRESH_SECONDS = 10.0
DNS_WAIT_SECONDS = 0.3
"""How long a caller blocks on the first resolution of a host name."""
_DEFAULT_ROUTE_PROBES = "192.0.2.1", "2001:db8::1"  # documentation addresses, which only a default route matches
_ANY_PORT = 9  # nothing is sent to it


class _Snapshot(NamedTuple):
    """The host's interfaces and routes at one moment, and the addresses derived from them.

    Attributes:
        expires: when to ask the system again.
        found: the selected interfaces.
        routed: our source addresses toward the peers and on the default route, best first.
        local: all addresses of `found`.
        external: those that other hosts can use.
        hosts: the addresses to advertise, best first.
    """

    expires: float = 0.0
    found: Sequence[system.Interface] = ()
    routed: Sequence[str] = ()
    local: Sequence[Interface] = ()
    external: frozenset[str] = frozenset()
    hosts: Sequence[str] = ()


_snapshots: dict[tuple[tuple[str, ...] | None, tuple[str, ...]], _Snapshot] = {}
_resolved_names: dict[str, tuple[float, str]] = {}  # host name -> (refresh time, address)


def configured_interfaces(given: Sequence[str] | None = None) -> list[str] | None:
    """Return the interface selectors in `given`, or else in `$POLITICS_INTERFACES`. None means all interfaces."""
    if given is not None:
        return list(given)
    named = re.split(r"[\s,;]+", read_variable("POLITICS_INTERFACES"))
    selectors = ["127.0.0.1" if selector == "localhost" else selector for selector in named if selector]
    return selectors or None


def local_interfaces(chosen: Sequence[str] | None = None) -> list[Interface]:
    """Return this host's current addresses, in the order of `chosen` or else in the system's order."""
    return list(_snapshot(chosen, ()).local)


def explain_unusable_interfaces(chosen: Sequence[str]) -> str:
    """Return why none of the chosen interfaces is usable, or an empty string if one may be."""
    if local_interfaces(chosen):
        return ""
    names = " or ".join(chosen)
    if local_interfaces():
        return f"this host has no {names}. Available: {system.format_interfaces(system.interfaces())}"
    if any(map(is_ip_address, chosen)):
        return ""
    return f"cannot list interfaces to find {names}. Use an address, or add AF_NETLINK to RestrictAddressFamilies="


def advertised_hosts(chosen: Sequence[str] | None = None, toward: Sequence[str] = ()) -> list[str]:
    """Return the addresses at which other hosts can reach this one, best first.

    Args:
        chosen: interface selectors, or None for all. If they currently have no address, the last known ones are used.
        toward: hosts that our peers also reach, such as the store. Our source address toward them ranks first, ahead
            of the default route's, which may lead to the Internet rather than to our peers.
    """
    return list(_snapshot(chosen, toward).hosts)


def is_advertisable(address: str, chosen: Sequence[str] | None = None) -> bool:
    """Return whether a local address is on a `chosen` interface and usable by other hosts."""
    snapshot = _snapshot(chosen, ())
    if snapshot.local:
        return address in snapshot.external
    # Interfaces cannot be listed, so judge by the address alone.
    if not address:
        return False
    ip = ip_address(address)
    return not ip.is_loopback and not ip.is_link_local


def loopback_id() -> str:
    """Return an ID that processes share if they have the same loopback interface. It is empty outside Linux."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        namespace = os.readlink("/proc/self/ns/net")
    except OSError:
        return ""
    return hashlib.sha256(f"{boot}{namespace}".encode()).hexdigest()[:12]


def is_this_host(host: str) -> bool:
    """Return whether an address or host name belongs to this host. It does not while the name is unresolved."""
    if is_loopback(host):
        return True
    address = _cached_address(host).partition("%")[0]
    if is_loopback(address):
        return True
    local = local_interfaces()
    if local:
        return any(address == str(ours.ip) for ours in local)
    return bool(address) and source_address_for(address) == address  # interfaces cannot be listed


def _snapshot(chosen: Sequence[str] | None, toward: Sequence[str]) -> _Snapshot:
    """Return the cached snapshot for these settings, after refreshing it if it has expired."""
    chosen_key = None if chosen is None else tuple(chosen)
    key = (chosen_key, tuple(toward))
    snapshot = _snapshots.get(key, _Snapshot())
    if uptime() < snapshot.expires:
        return snapshot
    snapshot = _refresh(snapshot, chosen, toward)
    lifetime = CACHE_SECONDS
    if all(address.is_loopback for address in snapshot.local):
        lifetime = 0.0  # the network may come up at any moment
    snapshot = snapshot._replace(expires=uptime() + lifetime)
    _snapshots[key] = snapshot
    return snapshot


def _refresh(previous: _Snapshot, chosen: Sequence[str] | None, toward: Sequence[str]) -> _Snapshot:
    # 1. Ask the system for its routes and interfaces.
    on_default_route = []
    if not chosen:
        on_default_route = [source_address_for(host) for host in _DEFAULT_ROUTE_PROBES]
    source_addresses = [source_address_for(_cached_address(host)) for host in toward] + on_default_route
    try:
        interfaces = _list_interfaces(chosen)
    except OSError, ImportError:
        interfaces = previous.found
    if interfaces == previous.found and source_addresses == previous.routed:
        return previous

    # 2. Find the addresses that other hosts can use. A local bridge counts if it was chosen, or there is nothing else.
    local = list(dict.fromkeys(address for interface in interfaces for address in interface.addresses))
    candidates = local
    if not chosen:
        candidates = _without_local_bridges(interfaces, on_default_route) or local
    external = externally_usable(candidates)

    # 3. Choose those to advertise.
    hosts: Sequence[str] = one_per_network(external, source_addresses)
    if not hosts:  # keep the previous choice until there are addresses again
        hosts = previous.hosts
    if not hosts:  # there has never been one, so use those that are known without listing interfaces
        known_addresses = [text for text in chosen or on_default_route if is_ip_address(text)]
        hosts = known_addresses or ["127.0.0.1"]
    external_ips = frozenset(str(address.ip) for address in external)
    return _Snapshot(found=interfaces, routed=source_addresses, local=local, external=external_ips, hosts=hosts)


def _list_interfaces(chosen: Sequence[str] | None) -> Sequence[system.Interface]:
    """Return the chosen interfaces in the order of the choice, or else all."""
    if not chosen:
        return system.interfaces()
    return [match for text in chosen for match in system.interfaces([text])]


def _without_local_bridges(found: Sequence[system.Interface], default: Sequence[str]) -> list[Interface]:
    """Return the addresses that are not on host-local bridges, IPv4 first. Those in `default` are always included."""
    addresses = list[Interface]()
    for interface in found:
        is_local = _is_local_bridge(interface)
        addresses += [address for address in interface.addresses if not is_local or str(address.ip) in default]
    return sorted(addresses, key=lambda address: address.version)


def _is_local_bridge(interface: system.Interface) -> bool:
    """Return whether an interface is a bridge to local containers or VMs only. Always False outside Linux.

    Such addresses must not be advertised, because other hosts use the same ones for their bridges.
    """
    devices = "/sys/class/net"
    try:
        ports = os.listdir(f"{devices}/{interface.name}/brif")
        links = [link for port in ports for link in os.listdir(f"{devices}/{port}")]
    except OSError:  # not a bridge, or a port was just removed
        return False
    return not any(link == "device" or link.startswith("lower_") for link in links)  # a NIC, or a VLAN or bond


def _cached_address(host: str) -> str:
    """Return a host's IP address, or an empty string while unresolved. DNS can be slow, so it runs on a thread."""
    if is_ip_address(host):
        return host
    known = _resolved_names.get(host)
    refresh_at, address = known or (-inf, "")
    if uptime() >= refresh_at:
        _resolved_names[host] = uptime() + DNS_REFRESH_SECONDS, address  # so that later callers start no thread
        thread = threading.Thread(target=_resolve, args=(host,), name=f"address of {host}", daemon=True)
        thread.start()
        wait = 0.0 if known else DNS_WAIT_SECONDS  # a refresh serves the old address meanwhile
        thread.join(wait)
    _, latest_address = _resolved_names[host]  # `_resolve` may have replaced the entry by now
    return latest_address


def _resolve(host: str) -> None:
    with contextlib.suppress(OSError, UnicodeError):
        *_, endpoint = socket.getaddrinfo(host, _ANY_PORT, type=socket.SOCK_DGRAM)[0]
        _resolved_names[host] = uptime() + DNS_REFRESH_SECONDS, str(endpoint[0])


def source_address_for(host: str) -> str:
    """Return the local address that routes to `host`, or an empty string if there is no route. Sends nothing."""
    try:
        family, socket_type, _, _, endpoint = socket.getaddrinfo(host, _ANY_PORT, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, socket_type) as probe:
            probe.connect(endpoint)  # connecting a UDP socket sends nothing
            return str(probe.getsockname()[0])
    except (OSError, UnicodeError) as exc:
        if is_from_signal_handler(exc):
            raise
        return ""


def sort_by_reachability(hosts: Sequence[str]) -> list[str]:
    """Return a remote host's advertised addresses in dial order."""
    if len(hosts) <= 1:
        return list(hosts)
    return dial_order(hosts, "", local_interfaces(), with_specific_route(hosts))


def with_specific_route(hosts: Sequence[str]) -> list[str]:
    """Return the addresses that are reached by a route other than the default one, such as a VPN's."""
    default = {"", *map(source_address_for, _DEFAULT_ROUTE_PROBES)}
    return [host for host in hosts if is_ip_address(host) and source_address_for(host) not in default]


# The remaining functions do no I/O.


def store_hosts(url: str) -> list[str]:
    """Return the hosts in a store URL. Files and Unix sockets have none."""
    endpoint = re.match(r"[\w+.-]+:(?://)?(?:[^/?]*@)?([^/?]+)", url)  # SCHEME://[CREDENTIALS@]ENDPOINTS
    if not endpoint:
        return []
    found = re.findall(r"(?:\[([^\]]+)\]|([^\s,;\[\]:]+))(?::\d+)?", endpoint[1])  # [IPV6] or NAME, and any :PORT
    return [ipv6 or name for ipv6, name in found]


def externally_usable(local: Sequence[Interface]) -> list[Interface]:
    """Return the addresses that other hosts can use.

    Link-local addresses are a fallback, because the caller must know which of its interfaces reaches them. Loopback is
    the last resort: on a host with no other address, only local processes receive the announcement.
    """
    non_loopback = [address for address in local if not address.is_loopback] or list(local)
    return [address for address in non_loopback if not address.is_link_local] or non_loopback


def one_per_network(known: Sequence[Interface], routed: Sequence[str] = ()) -> list[str]:
    """Return one address per network, since any one will do. `routed` lists our source addresses, which go first."""
    rank = {source_ip: routed.index(source_ip) for source_ip in routed}
    found = dict[object, str]()
    for address in sorted(known, key=lambda address: rank.get(str(address.ip), len(routed))):
        found.setdefault(address.network, str(address.ip))
    return list(found.values())


def dial_order(hosts: Sequence[str], source: str, local: Sequence[Interface], routed: Sequence[str] = ()) -> list[str]:
    """Return the addresses at which to dial a provider, best first.

    The result is empty if a remote host advertised loopback, which it can do just as its network comes up.

    Args:
        hosts: the addresses that the provider advertised, best first.
        source: the source address of the announcement, or empty if a ring or store relayed it.
        local: our addresses.
        routed: the `hosts` that have a non-default route. Only needed without `source`.
    """
    source_ip = source.partition("%")[0]  # without an IPv6 zone
    ours = {str(address.ip) for address in local}
    if source_ip in hosts:  # known to be reachable, whereas a matching prefix may be a coincidence
        return [source]
    is_from_another_host = bool(source_ip) and source_ip not in ours
    # The best address comes first, so if that is loopback, the provider has no better one.
    if is_from_another_host and is_ip_address(hosts[0]) and ip_address(hosts[0]).is_loopback:
        return []
    # Bridges and virtual routers give many hosts the same address, so use one that we also have only as a last resort.
    theirs = [host for host in hosts if host not in ours] or hosts

    def needs_default_route(host: str) -> bool:
        return host not in routed and not any(_is_in_network(host, address) for address in local)

    return sorted(theirs, key=needs_default_route)


def is_loopback(host: str) -> bool:
    """Return whether a host is a loopback address or `localhost`."""
    return ip_address(host).is_loopback if is_ip_address(host) else host == "localhost"


def is_ip_address(text: str) -> bool:
    """Return whether a string is an IP address rather than a host name."""
    with contextlib.suppress(ValueError):
        return bool(ip_address(text))
    return False


def _is_in_network(host: str, local: Interface) -> bool:
    with contextlib.suppress(ValueError):  # a host name
        return not local.is_loopback and ip_address(host) in local.network
    return False
