"""Publish `url=` services under a standard DNS-SD type such as `_http._tcp`, for clients that do not use politics."""

import contextlib
import socket
import threading
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import ip_address
from urllib.parse import urlsplit

from discovery.beacon import Announcement, Beacon, pack
from discovery.beacon.dnssd import local_hostname, service_type
from discovery.errors import BadAnnouncement, DiscoveryError, MulticastUnavailable
from discovery.registry.local_urls import local_url
from discovery.registry.url import DEFAULT_PORTS

LEADER_TYPE = "_politics-lead._tcp"
"""The type of a service that only exists to publish a leader's host name."""


class StandardRecords:
    """The DNS-SD records of one service. They are withdrawn while it is unhealthy. Thread-safe."""

    def __init__(self, publish: Callable[[], Announcement]) -> None:
        self._publish = publish
        self._lock = threading.Lock()
        self._closed = False
        self._announcement: Announcement | None = None

    def set_visible(self, visible: bool) -> None:
        """Publish or withdraw the records. After `close`, they stay withdrawn."""
        with self._lock:
            if visible and not self._closed:
                if not self._announcement:
                    with contextlib.suppress(MulticastUnavailable):  # the registry is closing
                        self._announcement = self._publish()
            elif self._announcement:
                self._announcement.withdraw()
                self._announcement = None

    def close(self) -> None:
        """Withdraw the records permanently."""
        self._closed = True
        self.set_visible(False)


class StandardPublisher:
    """Owns a dedicated beacon, started on first use, so publishing also works for a registry on a store or ring."""

    def __init__(self, interfaces: Sequence[str] | None) -> None:
        self._beacon = Beacon(interfaces)
        self._starting = threading.RLock()  # a signal handler may call `close` while `close` waits for the goodbyes
        self._closed = False

    def prepare(self, name: str, url: str, type_: str | None, hostname: bool | str) -> StandardRecords | None:
        """Validate a service and return its unpublished records, or None if it has neither a type nor a host name.

        Raises:
            BadAnnouncement: the type or the host name is invalid, or the URL has no usable host and port.
            MulticastUnavailable: this host has no multicast.
        """
        if type_ is None and not hostname:
            return None
        if type_ is None:
            type_ = LEADER_TYPE
        type_ = service_type(type_)
        if hostname is True:
            hostname = f"{name}-leader.local"
        alias = local_hostname(hostname) if hostname else ""
        host, port, path = _endpoint(url)
        addresses = [] if local_url(url) else _addresses(host)
        with self._starting:
            if self._closed:
                raise DiscoveryError("The registry is closed")
            self._beacon.start()
        properties = {"path": path} if path else {}
        pack(properties)  # fail now, not when an unhealthy service recovers
        return StandardRecords(
            partial(self._beacon.publish, type_, name, port, properties, addresses=addresses, hostname=alias)
        )

    def close(self) -> None:
        """Withdraw every published service."""
        with self._starting:
            self._closed = True
            self._beacon.close()


def _endpoint(url: str) -> tuple[str, int, str]:
    """Return the host, port and path of a URL or `host:port`."""
    if "://" not in url:
        url = f"//{url}"
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        port = parts.port or DEFAULT_PORTS.get(parts.scheme)
        if parts.hostname and port:
            return parts.hostname, port, parts.path
    raise BadAnnouncement("service_type and hostname need a url with a host and a port, e.g. http://192.0.2.7:8080/")


def _addresses(host: str) -> list[str]:
    """Return the IP addresses of `host`, or an empty list if it means this host."""
    if host == socket.gethostname().lower():
        return []
    try:
        found = [str(sockaddr[0]) for *_, sockaddr in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError) as exc:
        raise BadAnnouncement(f"Cannot resolve {host!r} ({exc}). Use an IP address in url") from exc
    return [ip for ip in dict.fromkeys(found) if not (ip_address(ip).is_loopback or ip_address(ip).is_unspecified)]
