"""Publish `url=` services under a standard DNS-SD type such as `_http._tcp`, for clients that do not use politics."""

import contextlib
import socket
import threading
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import ip_address
from urllib.parse import urlsplit

from discovery.beacon import Announcement, Beacon
from discovery.beacon.dnssd import service_type
from discovery.errors import BadAnnouncement, DiscoveryError

DEFAULT_PORTS = {"http": 80, "https": 443, "ws": 80, "wss": 443}


class StandardPublisher:
    """Owns a dedicated beacon, started on first use, so publishing also works for a registry on a store or ring."""

    def __init__(self, interfaces: Sequence[str] | None) -> None:
        self._beacon, self._starting, self._closed = Beacon(interfaces), threading.Lock(), False

    def prepare(self, type_: str, name: str, url: str) -> Callable[[], Announcement]:
        """Validate a service and return a function that publishes it.

        Raises:
            BadAnnouncement: the type is invalid, or the URL has no usable host and port.
            MulticastUnavailable: this host has no multicast.
        """
        service_type(type_)
        host, port, path = _endpoint(url)
        addresses = _addresses(host)
        with self._starting:
            if self._closed:
                raise DiscoveryError("The registry is closed")
            self._beacon.start()
        return partial(self._beacon.publish, type_, name, port, {"path": path} if path else {}, addresses=addresses)

    def close(self) -> None:
        """Withdraw every published service."""
        with self._starting:
            self._closed = True
            self._beacon.close()


def _endpoint(url: str) -> tuple[str, int, str]:
    """Return the host, port and path of a URL or `host:port`."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url if "://" in url else f"//{url}")
        if parts.hostname and (port := parts.port or DEFAULT_PORTS.get(parts.scheme)):
            return parts.hostname, port, parts.path
    raise BadAnnouncement("service_type needs a url with a host and a port, e.g. http://192.0.2.7:8080/")


def _addresses(host: str) -> list[str]:
    """Return the IP addresses of `host`, or an empty list if it means this host."""
    if host in ("localhost", socket.gethostname().lower()):
        return []
    try:
        found = [str(info[4][0]) for info in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError) as exc:
        raise BadAnnouncement(f"Cannot resolve {host!r} ({exc}). Use an IP address in url") from exc
    return [ip for ip in dict.fromkeys(found) if not (ip_address(ip).is_loopback or ip_address(ip).is_unspecified)]
