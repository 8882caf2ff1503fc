"""The network interfaces of this machine, with the addresses that they have now.

To look at them takes half a millisecond each, and a machine with containers has hundreds. So they are looked at again
only when the system has told that an address has changed. Systems other than Linux do not tell.
"""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv4Network, IPv6Interface, IPv6Network, ip_interface, ip_network

from election.clock import uptime

FRESH = 1.0
"""Seconds for which the answer of a system that does not tell of changes is used again."""
_ROUTES, _NEWS = 0, 0x110  # from Linux: NETLINK_ROUTE, and its groups for addresses of IPv4 and IPv6


@dataclass(frozen=True)
class Interface:
    """A network interface.

    Attributes:
        name: its name, such as `eth0`. Behind `%` it is the zone of an IPv6 address that begins with `fe80:`.
        number: its number, which sockets want to know.
        addresses: its addresses, each with its network. `str(address.ip)` is the bare address.
    """

    name: str
    number: int
    addresses: tuple[IPv4Interface | IPv6Interface, ...]


def interfaces(chosen: Sequence[str] | None = None) -> list[Interface]:
    """Return the interfaces that have an address, in the system's order, which has those of containers last.

    Args:
        chosen: what to use: names of interfaces, networks such as `10.0.0.0/8`, and addresses with or without a zone.
            All other addresses, and interfaces that have none of these, are left out. None: use all.

    Raises:
        OSError: the system does not answer, because a service manager forbids the question, or no file can be opened.
        ImportError: this Python has no ctypes.
    """
    pid = os.getpid()
    found = (_watches.get(pid) or _watches.setdefault(pid, _Watch())).interfaces()
    if chosen is None:
        return list(found)
    used = [(each, tuple(address for address in each.addresses if _names(chosen, each, address))) for each in found]
    return [Interface(each.name, each.number, addresses) for each, addresses in used if addresses]


def format_interfaces(found: Sequence[Interface], most: int = 4) -> str:
    """Return the names of interfaces, each with an address, for a message; at most so many."""
    texts = [f"{each.name} ({each.addresses[0].ip})" for each in found]
    more = f" and {len(texts) - most} more" if len(texts) > most else ""
    return ", ".join(texts[:most]) + more or "none"


def _names(chosen: Sequence[str], interface: Interface, address: IPv4Interface | IPv6Interface) -> bool:
    """Return whether one of the chosen texts is this interface, this address of it, or a network with this address."""
    for text in chosen:
        bare, _, zone = text.partition("%")
        network = _network(bare)
        if network is None:
            if text == interface.name:
                return True
        elif address.ip in network and zone in ("", interface.name, str(interface.number)):
            return True
    return False


@functools.lru_cache(256)
def _network(text: str) -> IPv4Network | IPv6Network | None:
    """Return a network, which has one address if the text is an address; None if it is neither."""
    try:
        return ip_network(text, strict=False)
    except ValueError:
        return None


class _Watch:
    """The last look at the interfaces, and where Linux tells of changes, unless a service manager forbids it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # so that an older look never replaces a newer one
        self._found: list[Interface] | None = None
        self._until = 0.0
        self._news: int | None = None  # a file, which stays open as long as the process
        if hasattr(socket, "AF_NETLINK"):
            with contextlib.suppress(OSError), socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _ROUTES) as news:
                news.setblocking(False)
                news.bind((0, _NEWS))
                self._news = news.detach()

    def interfaces(self) -> list[Interface]:
        """Return the interfaces of now."""
        with self._lock:
            if self._may_have_changed():
                self._found = None  # if the look fails, the next call looks again
            if self._found is None:
                self._found, self._until = _look(), uptime() + FRESH
            return self._found

    def _may_have_changed(self) -> bool:
        if self._news is None:
            return uptime() >= self._until
        changed = False
        while True:
            try:
                os.readv(self._news, [bytearray(1 << 16)])  # eventlet's os.read would block
            except BlockingIOError:
                return changed
            except OSError:  # there was more news than the system can keep
                pass
            changed = True


def _look() -> list[Interface]:
    import ifaddr  # here, because it needs ctypes: not every Python has that, and few who import this module need it

    found = dict[int, Interface]()
    for adapter in ifaddr.get_adapters():
        name, number = adapter.name.partition(":")[0], adapter.index  # Linux may call a second address eth0:1
        if number is None or not adapter.ips:  # it has gone meanwhile, or has no address
            continue
        before = found[number].addresses if number in found else ()
        texts = [f"{ip.ip if isinstance(ip.ip, str) else ip.ip[0]}/{ip.network_prefix}" for ip in adapter.ips]
        found[number] = Interface(name, number, before + tuple(map(ip_interface, texts)))
    return list(found.values())


# By pid: a forked child shares the socket with its parent, and would take the news away from it.
_watches: dict[int, _Watch] = {}
