"""The addresses of this machine, those that it tells others, and the choice among those of another machine.

Addresses change: a machine gets another one from DHCP, or a program starts before the network does. So nothing here is
remembered for longer than a second.
"""

import contextlib
import os
import re
import socket
import threading
from collections.abc import Sequence
from ipaddress import IPv4Interface, IPv6Interface, ip_address
from typing import NamedTuple

from discovery import interfaces as system
from election.clock import uptime

Interface = IPv4Interface | IPv6Interface
"""An address of this machine, with its network."""

WILDCARD_HOSTS = ("", "0.0.0.0", "::")
"""The hosts that stand for all addresses of a machine. With the last two a server listens for one family alone."""
FRESH = 1.0
"""Seconds for which the answer of the system is used again."""
AGAIN, AT_FIRST = 10.0, 0.3
"""Seconds after which the address of a name is looked up again, and for which the first answer is waited for."""
_NOWHERE = "192.0.2.1", "2001:db8::1"  # reserved for documentation


class _Look(NamedTuple):
    """What we saw when we looked at this machine, until when that is used, and what follows from it."""

    until: float = 0.0
    found: Sequence[system.Interface] = ()
    ways: Sequence[str] = ()
    own: Sequence[Interface] = ()
    outer: frozenset[str] = frozenset()
    hosts: Sequence[str] = ()


_looks: dict[tuple[tuple[str, ...] | None, tuple[str, ...]], _Look] = {}
_names: dict[str, tuple[float, str]] = {}  # the address of each name, and when to look it up again


def configured_interfaces(given: Sequence[str] | None = None) -> list[str] | None:
    """Return what to use, see `interfaces`: the given ones, or else `$POLITICS_INTERFACES`; None means all."""
    if given is not None:
        return list(given)
    named = re.split(r"[\s,;]+", os.environ.get("POLITICS_INTERFACES", ""))
    return ["127.0.0.1" if each == "localhost" else each for each in named if each] or None


def local_interfaces(chosen: Sequence[str] | None = None) -> list[Interface]:
    """Return the addresses that this machine has now, in the order of `chosen` or of the system."""
    return list(_look(chosen, ()).own)


def explain_unusable_interfaces(chosen: Sequence[str]) -> str:
    """Return why none of the chosen interfaces can be used; "" if one can, as far as is known."""
    if local_interfaces(chosen):
        return ""
    names = " or ".join(chosen)
    if local_interfaces():
        return f"this machine has no {names}: it has {system.format_interfaces(system.interfaces())}"
    if any(map(is_ip_address, chosen)):
        return ""
    return f"the system does not tell what {names} is: name an address, or add AF_NETLINK to RestrictAddressFamilies="


def advertised_hosts(chosen: Sequence[str] | None = None, toward: Sequence[str] = ()) -> list[str]:
    """Return the addresses under which others reach this machine now, the most likely one first.

    Args:
        chosen: the interfaces to use; None: all. If they have no address now, return those that they had.
        toward: hosts that the others reach, too, such as that of a store. The address from which we reach them comes
            first. Without it, that is the one of the default route, which may lead to the Internet and not to others.
    """
    return list(_look(chosen, toward).hosts)


def is_advertisable(address: str, chosen: Sequence[str] | None = None) -> bool:
    """Return whether any machine may be told of an address of ours, which is one of the `chosen` interfaces."""
    look = _look(chosen, ())
    if not look.own:  # the system does not tell
        return bool(address) and not any(each.is_loopback or each.is_link_local for each in [ip_address(address)])
    return address in look.outer


def _look(chosen: Sequence[str] | None, toward: Sequence[str]) -> _Look:
    key = None if chosen is None else tuple(chosen), tuple(toward)
    last = _looks.get(key, _Look())
    if uptime() < last.until:
        return last
    default = [] if chosen else [source_address_for(host) for host in _NOWHERE]
    ways, found = [*(source_address_for(_known_address(host)) for host in toward), *default], last.found
    with contextlib.suppress(OSError, ImportError):  # use the last answer
        found = [each for text in chosen for each in system.interfaces([text])] if chosen else system.interfaces()
    if (found, ways) != (last.found, last.ways):
        own = list(dict.fromkeys(address for each in found for address in each.addresses))
        outer = outside(own if chosen else _without_inner(found, default) or own)
        hosts = to_tell(outer, ways) or last.hosts or [*filter(is_ip_address, chosen or default)] or ["127.0.0.1"]
        last = _Look(0.0, found, ways, own, frozenset(str(each.ip) for each in outer), hosts)
    alone = all(each.is_loopback for each in last.own)  # the network may come at any moment
    _looks[key] = last = last._replace(until=uptime() + (0.0 if alone else FRESH))
    return last


def _without_inner(found: Sequence[system.Interface], default: Sequence[str]) -> list[Interface]:
    """Return the addresses of interfaces that lead to other machines, IPv4 first. `default` are surely among them."""
    kept = list[Interface]()
    for interface in found:
        inner = _is_inner(interface)
        kept += [each for each in interface.addresses if not inner or str(each.ip) in default]
    return sorted(kept, key=lambda each: each.version)


def _is_inner(interface: system.Interface) -> bool:
    """Return whether an interface is a bridge to nothing but containers or virtual machines of this machine.

    Other machines have bridges with the same addresses. Systems other than Linux do not tell.
    """
    devices = "/sys/class/net"
    try:
        ports = os.listdir(f"{devices}/{interface.name}/brif")
        links = [link for port in ports for link in os.listdir(f"{devices}/{port}")]
    except OSError:  # it is no bridge, or a port has just gone
        return False
    return not any(link == "device" or link.startswith("lower_") for link in links)  # a network card, or what is on one


def _known_address(host: str) -> str:
    """Return the IP address of a host; "" while it is not known. To look a name up may take long, so a thread does."""
    if is_ip_address(host):
        return host
    known = _names.get(host)
    if known is None or uptime() >= known[0]:
        _names[host] = uptime() + AGAIN, known[1] if known else ""
        thread = threading.Thread(target=_look_up, args=(host,), name=f"address of {host}", daemon=True)
        thread.start()
        thread.join(0.0 if known else AT_FIRST)
    return _names[host][1]


def _look_up(host: str) -> None:
    with contextlib.suppress(OSError, UnicodeError):
        place = socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)[0][4]
        _names[host] = uptime() + AGAIN, str(place[0])


def source_address_for(host: str) -> str:
    """Return the address from which this machine calls a host, or "" if it cannot. Nothing is sent."""
    with contextlib.suppress(OSError, UnicodeError):
        family, kind, _, _, place = socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(place)  # connecting a UDP socket sends nothing
            return str(probe.getsockname()[0])
    return ""


def sort_by_reachability(hosts: Sequence[str]) -> list[str]:
    """Return the addresses that another machine has told, in the order in which to call them; see `to_call`."""
    return to_call(hosts, "", local_interfaces(), with_a_way(hosts)) if len(hosts) > 1 else list(hosts)


def with_a_way(hosts: Sequence[str]) -> list[str]:
    """Return those addresses of others to which a route of its own leads, as through a VPN, and not the default one."""
    default = {"", *map(source_address_for, _NOWHERE)}
    return [host for host in hosts if is_ip_address(host) and source_address_for(host) not in default]


# What follows is pure.


def store_hosts(url: str) -> list[str]:
    """Return the hosts in the URL of a store. A file has none, and neither has a socket with a path."""
    place = re.match(r"[\w+]+:(?://)?(?:[^/?]*@)?([^/?]+)", url)
    found = re.findall(r"(?:\[([^\]]+)\]|([^\s,;\[\]:]+))(?::\d+)?", place[1]) if place else []
    return [six or name for six, name in found]


def outside(own: Sequence[Interface]) -> list[Interface]:
    """Return the addresses that others can use.

    Those of the loopback are among them only if there is nothing else: then all who hear of them are on this machine.
    Those of a single link, such as `fe80::1`, are among them only if there are no others but these: another machine has
    to know through which of its interfaces it reaches them.
    """
    far = [each for each in own if not each.is_loopback] or list(own)
    return [each for each in far if not each.is_link_local] or far


def to_tell(known: Sequence[Interface], ways: Sequence[str] = ()) -> list[str]:
    """Return one address of each network, since others reach them all alike: first the `ways` to others, in order."""
    rank = {way: number for number, way in reversed(list(enumerate(ways)))}
    found = dict[object, str]()
    for each in sorted(known, key=lambda each: rank.get(str(each.ip), len(ways))):
        found.setdefault(each.network, str(each.ip))
    return list(found.values())


def to_call(hosts: Sequence[str], source: str, own: Sequence[Interface], ways: Sequence[str] = ()) -> list[str]:
    """Return the addresses under which to call another machine, the best one first.

    There are none if what it has told means nothing outside of it.

    A machine tells the address of its loopback while it has no network, and may be heard a moment after that.

    Args:
        hosts: the addresses that it has told, the most likely one first.
        source: the address from which we have heard it; "" if somebody else has passed that on.
        own: our addresses.
        ways: those of `hosts` that are `with_a_way`, if the source is not known.
    """
    bare, ours = source.partition("%")[0], {str(each.ip) for each in own}
    if bare in hosts:  # a network with the same numbers may be another one, but this one is ours
        return [source]
    if bare and bare not in ours and is_ip_address(hosts[0]) and ip_address(hosts[0]).is_loopback:
        return []
    # Many machines may have the same address, such as that of a bridge or behind a virtual router. So one that is ours,
    # too, is that of this machine only if there is no other.
    theirs = [host for host in hosts if host not in ours] or hosts
    return sorted(theirs, key=lambda host: host not in ways and not any(_is_in(host, each) for each in own))


def is_ip_address(text: str) -> bool:
    """Return whether a text is an IP address, and not a name."""
    with contextlib.suppress(ValueError):
        return bool(ip_address(text))
    return False


def _is_in(host: str, own: Interface) -> bool:
    with contextlib.suppress(ValueError):  # the name of a host
        return not own.is_loopback and ip_address(host) in own.network
    return False
