"""A requests session and adapter for `distributed://` URLs."""

import copy
import ssl
from typing import Any

from discovery.errors import BadURL, DiscoveryError
from discovery.http.balancer import COOLDOWN_SECONDS, LOOKUP_TIMEOUT_SECONDS, Balancer, Failover
from discovery.http.urls import PREFIX, is_service_url
from discovery.registry import Registry
from election.durations import Duration
from election.stores.install_hints import install_command

try:
    import requests
    from requests.adapters import DEFAULT_POOLSIZE, HTTPAdapter
    from urllib3.exceptions import ConnectTimeoutError, NewConnectionError, SSLError
except ModuleNotFoundError as error:
    raise ImportError(f"The adapter needs requests. Run: {install_command('requests')}", name="requests") from error

MAX_CONNECTION_POOLS = 100
"""requests keeps one pool per provider. With its default of 10, rotating among 11 would never reuse a connection."""


class Adapter(HTTPAdapter):
    """A requests adapter that balances and fails over like `Transport`. Mount it at `distributed://`.

    A plain `requests.Session` silently drops `params=` from any URL that is not HTTP, so prefer `ServiceSession`.

    Args:
        registry: discovers the providers. Closing the adapter does not close it.
        lookup_timeout, cooldown: as for `Transport`.
        pool_maxsize: how many idle connections to keep per provider.
    """

    def __init__(
        self,
        registry: Registry,
        *,
        lookup_timeout: Duration = LOOKUP_TIMEOUT_SECONDS,
        cooldown: Duration = COOLDOWN_SECONDS,
        pool_maxsize: int = DEFAULT_POOLSIZE,
    ) -> None:
        self._balancer = Balancer(registry, lookup_timeout, cooldown)
        super().__init__(pool_connections=MAX_CONNECTION_POOLS, pool_maxsize=pool_maxsize)

    def send(self, request: requests.PreparedRequest, *args: Any, **options: Any) -> requests.Response:
        """Send a request. Called by `requests.Session`."""
        if not is_service_url(request.url or ""):
            return super().send(request, *args, **options)
        options.pop("proxies", None)  # a proxy would hide whether a provider is reachable
        try:
            return self._send_with_failover(request, *args, **options)
        except BadURL as exc:
            raise requests.exceptions.InvalidURL(str(exc), request=request) from exc
        except DiscoveryError as exc:
            raise requests.ConnectionError(str(exc), request=request) from exc

    def _send_with_failover(self, request: requests.PreparedRequest, *args: Any, **options: Any) -> requests.Response:
        url, routed = request.url or "", request.copy()
        failover = Failover(self._balancer, url)
        while True:
            provider = failover.poll() or failover.wait()
            routed.prepare_url(failover.request.url_at(provider), None)
            try:
                response = super().send(routed, *args, **options)
            except requests.ConnectionError as exc:
                if not _nothing_sent(exc):
                    raise
                failover.connect_failed(exc)
                continue
            response.request, response.url = request, url
            if response.is_redirect:
                response.headers["Location"] = failover.request.redirect(provider, response.headers["Location"])
            return response


class ServiceSession(requests.Session):
    """A `requests.Session` that also accepts `distributed://` URLs. It takes the arguments of `Adapter`."""

    def __init__(self, registry: Registry, **options: Any) -> None:
        super().__init__()
        self.mount(PREFIX, Adapter(registry, **options))

    def prepare_request(self, request: requests.Request) -> requests.PreparedRequest:
        """Prepare a request. A service URL is prepared as an HTTP URL, so that it gets its `params`."""
        url = str(request.url)
        if not is_service_url(url):
            return super().prepare_request(request)
        as_http = copy.copy(request)
        as_http.url = f"http://{url[len(PREFIX) :]}"
        prepared = super().prepare_request(as_http)
        prepared.url = PREFIX + str(prepared.url).removeprefix("http://")
        return prepared


def _nothing_sent(error: requests.ConnectionError) -> bool:
    """Return whether connecting failed. requests raises the same class for a connection that breaks later."""
    reason = getattr(error.args[0], "reason", None) if error.args else None
    if isinstance(reason, SSLError):
        return any(isinstance(cause, ssl.SSLCertVerificationError) for cause in reason.args)
    return isinstance(reason, NewConnectionError | ConnectTimeoutError)
