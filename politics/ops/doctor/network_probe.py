"""Measures this host's network for `politics doctor`."""

import contextlib
import os
import secrets
import socket
import struct
import sys
from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from pathlib import Path

from discovery.addresses import advertised_hosts, configured_interfaces, store_hosts
from discovery.beacon.links import MdnsLink, select_links
from discovery.interfaces import Interface, format_interfaces, interfaces
from discovery.remote.serving.server import Server
from election.clock import SystemClock
from politics.ops.doctor.network import HostNetwork

# Site-local and interface-local multicast groups. Probes are sent with a TTL of 0, so they never leave the host.
PROBE_GROUPS = {4: "239.255.71.71", 6: "ff11::7171"}
BRIDGE_NETWORKS = ip_network("172.16.0.0/12"), ip_network("10.88.0.0/15")
"""The default bridge networks of Docker and Podman."""
PROBE_TIMEOUT_SECONDS = 0.2
"""The total time to wait for our own datagrams."""
_GET_FLAGS = 0x8913  # Linux's SIOCGIFFLAGS
_MULTICAST = 0x1000  # Linux's IFF_MULTICAST

now = SystemClock().now


def measure_network(store: str = "", others: int = 0, store_only: int = 0, *, services: bool = False) -> HostNetwork:
    """Measure the interfaces in `$POLITICS_INTERFACES`, or all usable interfaces if it is unset.

    Args:
        store: The store's URL; empty if it has none.
        others: The number of other hosts discovered over mDNS.
        store_only: The number of other hosts discovered only through the store.
        services: Whether services on other hosts were discovered.
    """
    chosen = configured_interfaces()
    all_interfaces = list[Interface]()
    with contextlib.suppress(OSError, ImportError):  # a service manager may forbid this
        all_interfaces = interfaces()
    candidates = interfaces(chosen) if all_interfaces and chosen else all_interfaces
    used = select_links(candidates, chosen=chosen is not None)
    if chosen is None:
        used = [wire for wire in used if not wire.is_loopback]
    hosts = advertised_hosts(chosen, store_hosts(store))
    advertised = Server(toward=store_hosts(store)).advertise
    return HostNetwork(
        links=_probe_multicast(used),
        hosts=hosts,
        chosen=chosen,
        missing=[name for name in chosen or () if all_interfaces and not interfaces([name])],
        available=format_interfaces(all_interfaces) if all_interfaces else "",
        others=others,
        store_only=store_only,
        services=services,
        asks_for_permission=sys.platform == "darwin",
        in_container=_is_behind_bridge(hosts[0], all_interfaces),
        published=advertised if advertised not in hosts else "",
    )


def _is_behind_bridge(host: str, all_interfaces: Iterable[Interface]) -> bool:
    """Return whether the address belongs to a container on a Docker or Podman bridge network."""
    in_container = any(map(os.path.exists, ("/.dockerenv", "/run/.containerenv")))
    if not in_container or not any(ip_address(host) in network for network in BRIDGE_NETWORKS):
        return False
    for interface in all_interfaces:
        if host in [str(address.ip) for address in interface.addresses]:
            with contextlib.suppress(OSError):
                sysfs = Path("/sys/class/net", interface.name)
                # These differ for one end of a veth pair, but not for a real interface under --network host.
                return (sysfs / "ifindex").read_text() != (sysfs / "iflink").read_text()
    return False


def _probe_multicast(used: Iterable[MdnsLink]) -> dict[str, bool]:
    """Return, for each interface, whether a multicast datagram sent on it loops back to us."""
    results = dict[str, bool]()
    with contextlib.ExitStack() as stack:
        waiting = [(wire.name, _send(wire, stack)) for wire in used]
        end = now() + PROBE_TIMEOUT_SECONDS
        for name, sent in waiting:
            if not results.get(name):  # one IP version that works is enough
                results[name] = sent is not None and _arrives(*sent, end - now())
    return results


def _send(wire: MdnsLink, stack: contextlib.ExitStack) -> tuple[socket.socket, bytes] | None:
    """Join a multicast group on the interface and send it a datagram. Return None on failure."""
    message = secrets.token_bytes(8)
    group = PROBE_GROUPS[wire.version]
    is_ipv4 = wire.version == 4
    family = socket.AF_INET if is_ipv4 else socket.AF_INET6
    try:
        sock = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
        if not (wire.is_loopback or _supports_multicast(wire.name, sock)):
            return None
        sock.bind(("", 0))
        if is_ipv4:
            ours = wire.addresses[0].ip.packed
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, ours)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 0)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group) + ours)
        else:
            joined = socket.inet_pton(socket.AF_INET6, group) + struct.pack("@I", wire.number)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, wire.number)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 0)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, joined)
        sock.sendto(message, (group, sock.getsockname()[1]))
    except OSError:
        return None
    return sock, message


def _arrives(sock: socket.socket, message: bytes, seconds: float) -> bool:
    sock.settimeout(max(0.01, seconds))
    with contextlib.suppress(OSError):
        return sock.recv(64) == message
    return False


def _supports_multicast(interface: str, sock: socket.socket) -> bool:
    """Return whether an interface supports multicast. Only Linux is queried; elsewhere this assumes it does."""
    if sys.platform != "linux":
        return True
    import fcntl

    # A `struct ifreq` has 16 bytes for the zero-terminated name. The kernel writes the flags after them.
    response = fcntl.ioctl(sock, _GET_FLAGS, struct.pack("16s16x", interface.encode()[:15]))
    (flags,) = struct.unpack_from("H", response, 16)
    return bool(flags & _MULTICAST)
