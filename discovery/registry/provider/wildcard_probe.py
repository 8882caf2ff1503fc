"""Warns about a server that is registered as `0.0.0.0`, but listens only on loopback, as most do by default.

Its health check passes, because that connects over loopback too, while other hosts are refused.
"""

import socket
from collections.abc import Callable, Sequence

from discovery.addresses import is_loopback, is_this_host
from discovery.loggers import guarded_logger
from discovery.registry.local_urls import PROBE_TIMEOUT_SECONDS, local_url
from discovery.registry.url import ServiceURL

log = guarded_logger("discovery")


class WildcardProbe:
    """Connects at most once to the address that other hosts get for a wildcard URL. It never changes the offer.

    Args:
        service: the service, for the warning.
        url: the registered URL. Without a wildcard host, nothing is probed.
        hosts: returns this host's advertised addresses.
    """

    def __init__(self, service: ServiceURL, url: str, hosts: Callable[[], Sequence[str]]) -> None:
        self._service = service
        self._url = local_url(url)
        self._hosts = hosts
        self._is_done = False

    def after_pass(self, checked_url: str) -> None:
        """Probe the server, if the health check of `checked_url` has just reached its port over loopback.

        Only then is it known that the server has started, uses TCP, and tolerates an extra connection.
        """
        url = self._url
        if self._is_done or url is None or not url.wildcard or url.fixed:
            return
        checked = local_url(checked_url)
        if checked is None or checked.port != url.port:
            return
        hosts = [host for host in self._hosts() if not is_loopback(host)]
        if not hosts:
            return  # the network may come up later
        self._is_done = True
        host = url.choose(hosts)
        is_behind_nat = not is_this_host(host)  # a probe would then reach another machine
        if not is_behind_nat and _refuses(host, url.port):
            log.warning(
                "%s passes its health check over loopback, but port %s refuses connections at %s, the address that "
                "other hosts use. Make the server listen on %s",
                self._service,
                url.port,
                host,
                "[::]" if ":" in host else "0.0.0.0",
            )


def _refuses(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), PROBE_TIMEOUT_SECONDS).close()
    except OSError as exc:
        return isinstance(exc, ConnectionRefusedError)
    return False
