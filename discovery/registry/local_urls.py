"""Registered URLs whose host means "this machine", such as `http://localhost:8080` or `tcp://0.0.0.0:5555`.

Clients on the provider's host use such a URL as it is. Other clients get the provider's address in its place, unless
the provider has found that this cannot work.
"""

import contextlib
import functools
import re
import socket
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Literal, NamedTuple

from discovery.addresses import is_loopback
from discovery.registry.url import DEFAULT_PORTS

Scope = Literal["host", "network"]
"""From where a server can be reached."""
PROBE_TIMEOUT_SECONDS = 0.5

_AUTHORITY = re.compile(r"(?:(?P<scheme>[\w+.:-]+)://)?(?:[^/?#]*@)?(?P<places>[^/?#;]*)")
_PLACE = re.compile(r"(?P<host>\[[^\]]*\]|[^:]*)(?::(?P<port>[0-9]{1,5}))?")
_LOOPBACK_NAMES = {"localhost", "localhost.localdomain", "localhost4", "localhost6", "ip6-localhost", "ip6-loopback"}
_TLS_SCHEMES = {"https", "wss"}


class LocalURL(NamedTuple):
    """A URL, split around its loopback or wildcard host.

    Attributes:
        host: as it was written, with any brackets.
        port: 0 if it is unknown.
        fixed: another host cannot be substituted, because a certificate names this one or the URL lists several.
    """

    before: str
    host: str
    after: str
    port: int
    wildcard: bool
    fixed: bool

    def at(self, hosts: Sequence[str]) -> str:
        """Return the URL with the best of the provider's addresses as its host."""
        host = self.choose(hosts)
        if ":" in host:  # an IPv6 address needs brackets, and the `%` before its zone needs escaping
            host = f"[{host.replace('%', '%25')}]"
        return self.before + host + self.after

    def choose(self, hosts: Sequence[str]) -> str:
        """Return the first address of the URL's own family, since many servers listen on only one."""
        is_ipv6 = ":" in self.host

        def has_other_family(host: str) -> bool:
            return (":" in host) != is_ipv6

        return min(hosts, key=has_other_family)


@functools.lru_cache(4096)
def local_url(url: str) -> LocalURL | None:
    """Parse a URL or `host:port`. Return None unless its host is a loopback or wildcard one."""
    authority = _AUTHORITY.match(url)
    assert authority is not None  # every group is optional
    scheme = (authority["scheme"] or "").lower()
    places = authority["places"].split(",")
    for place in filter(None, map(_PLACE.fullmatch, places)):
        host = place["host"]
        looks_like_host = scheme or place["port"] or host == "localhost" or "." in host  # unlike a bare "0" or "*"
        address = _address(host) if looks_like_host else None
        if address is not None and (address.is_loopback or address.is_unspecified):
            before = url[: authority.start("places")]
            after = url[authority.start("places") + len(host) :]
            port = int(place["port"] or DEFAULT_PORTS.get(scheme, 0))
            fixed = len(places) > 1 or (scheme in _TLS_SCHEMES and address.is_loopback)
            return LocalURL(before, host, after, port, address.is_unspecified, fixed)
    return None


def probe_scope(url: str, hosts: Sequence[str], known: Scope | None = None) -> Scope | None:
    """Return from where the server at one of this host's URLs can be reached, or None while that is unknown.

    A server sees at most two connections, without data: one over loopback, and one at this host's network address.
    Once either has succeeded, `known` keeps it from being repeated.

    Args:
        url: the registered URL.
        hosts: this host's addresses.
        known: the result of the previous probe.
    """
    if known == "network":
        return known
    local = local_url(url)
    is_offline = all(is_loopback(host) for host in hosts)
    if local is None or is_offline:
        return known
    if local.fixed:
        return "host"
    if local.wildcard:
        return "network"
    was_reached_over_loopback = known == "host"
    is_listening = was_reached_over_loopback or _accepts(local.host.strip("[]"), local.port)
    if not is_listening:
        return None  # it has not started yet, or does not use TCP
    if _accepts(local.choose(hosts), local.port):
        return "network"
    return "host"


def explain_host_scope(url: str) -> str:
    """Return how to make a URL with the scope `host` reachable."""
    local = local_url(url)
    if local and local.fixed:
        advice = "Register an address that other hosts can reach"
    else:
        advice = "Make the server listen on 0.0.0.0, or register an address that other hosts can reach"
    return f"its URL has a loopback host. {advice}"


def _address(host: str) -> IPv4Address | IPv6Address | None:
    """Return the address that a host stands for on every machine, without using DNS."""
    host = host.strip("[]").lower().removesuffix(".")
    if host in _LOOPBACK_NAMES or host.endswith(".localhost"):
        return IPv4Address("127.0.0.1")
    if host == "*":
        return IPv4Address("0.0.0.0")
    with contextlib.suppress(ValueError, OSError):
        if ":" not in host:
            return IPv4Address(socket.inet_aton(host))  # also short forms, such as 127.1
        address = ip_address(host)
        return getattr(address, "ipv4_mapped", None) or address
    return None


def _accepts(host: str, port: int) -> bool:
    with contextlib.suppress(OSError, OverflowError, UnicodeError):
        socket.create_connection((host, port), PROBE_TIMEOUT_SECONDS).close()
        return True
    return False
