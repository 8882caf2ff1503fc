"""httpx transports for `distributed://` URLs."""

from urllib.parse import SplitResult

from discovery.errors import BadURL, DiscoveryError
from discovery.http.balancer import COOLDOWN_SECONDS, LOOKUP_TIMEOUT_SECONDS, Balancer, Failover
from discovery.registry import Registry
from discovery.registry.url import SCHEME
from discovery.remote.threads import BlockingOperation
from election.durations import Duration
from election.stores.install_hints import install_command

try:
    import httpx
except ModuleNotFoundError as error:
    raise ImportError(f"The HTTP transports need httpx. Run: {install_command('httpx')}", name="httpx") from error

_NOTHING_SENT = (httpx.ConnectError, httpx.ConnectTimeout)


class Transport(httpx.BaseTransport):
    """An httpx transport that sends `distributed://app/Service/path` requests to a provider of that service.

        client = httpx.Client(transport=Transport(registry))
        client.get("distributed://shop/Api/orders/7")

    Requests rotate among the available providers. If connecting fails, the next provider is tried, but a request that
    may have been received is never repeated. If no provider is left, the transport raises `httpx.ConnectError` or
    `httpx.ConnectTimeout`. Other URLs are sent unchanged.

    Args:
        registry: discovers the providers. Closing the transport does not close it.
        transport: sends the requests. Pass an `httpx.HTTPTransport` to configure TLS, HTTP/2 or connection limits.
        lookup_timeout: seconds to wait for a provider if none is known, or all have been tried.
        cooldown: seconds to avoid a provider after a failed connection, unless there is no other.
    """

    def __init__(
        self,
        registry: Registry,
        transport: httpx.BaseTransport | None = None,
        *,
        lookup_timeout: Duration = LOOKUP_TIMEOUT_SECONDS,
        cooldown: Duration = COOLDOWN_SECONDS,
    ) -> None:
        self._balancer = Balancer(registry, lookup_timeout, cooldown)
        self._transport = transport or httpx.HTTPTransport()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request. Called by `httpx.Client`."""
        if request.url.scheme != SCHEME:
            return self._transport.handle_request(request)
        failover = _HttpxFailover(self._balancer, request)
        while True:
            provider = failover.poll() or failover.wait()
            try:
                return failover.response_from(provider, self._transport.handle_request(failover.request_to(provider)))
            except _NOTHING_SENT as exc:
                failover.connect_failed(exc)

    def close(self) -> None:
        """Close all connections."""
        self._transport.close()


class AsyncTransport(httpx.AsyncBaseTransport):
    """Like `Transport`, for `httpx.AsyncClient` on asyncio. Waiting for a provider does not block the event loop."""

    def __init__(
        self,
        registry: Registry,
        transport: httpx.AsyncBaseTransport | None = None,
        *,
        lookup_timeout: Duration = LOOKUP_TIMEOUT_SECONDS,
        cooldown: Duration = COOLDOWN_SECONDS,
    ) -> None:
        self._balancer = Balancer(registry, lookup_timeout, cooldown)
        self._transport = transport or httpx.AsyncHTTPTransport()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request. Called by `httpx.AsyncClient`."""
        if request.url.scheme != SCHEME:
            return await self._transport.handle_async_request(request)
        failover = _HttpxFailover(self._balancer, request)
        while True:
            provider = failover.poll() or await BlockingOperation(failover.wait).result()
            try:
                response = await self._transport.handle_async_request(failover.request_to(provider))
                return failover.response_from(provider, response)
            except _NOTHING_SENT as exc:
                failover.connect_failed(exc)

    async def aclose(self) -> None:
        """Close all connections."""
        await self._transport.aclose()


class _HttpxFailover(Failover):
    """A `Failover` that uses the requests, responses and exceptions of httpx."""

    def __init__(self, balancer: Balancer, original: httpx.Request) -> None:
        try:
            super().__init__(balancer, str(original.url))
        except BadURL as exc:
            raise httpx.InvalidURL(str(exc)) from exc
        self._original = original

    def wait(self) -> SplitResult:
        try:
            return super().wait()
        except DiscoveryError as exc:
            raise httpx.ConnectError(str(exc)) from exc

    def request_to(self, provider: SplitResult) -> httpx.Request:
        old, url = self._original, httpx.URL(self.request.url_at(provider))
        default_host = (b"Host", old.url.netloc)  # any other value was set by the caller
        headers = [(b"Host", url.netloc) if header == default_host else header for header in old.headers.raw]
        return httpx.Request(old.method, url, headers=headers, stream=old.stream, extensions=old.extensions)

    def response_from(self, provider: SplitResult, response: httpx.Response) -> httpx.Response:
        if response.has_redirect_location:
            response.headers["Location"] = self.request.redirect(provider, response.headers["Location"])
        return response
