"""Chooses the provider for each attempt of an HTTP request. It knows nothing about HTTP libraries."""

import logging
from urllib.parse import SplitResult

from discovery.errors import BadTime, DiscoveryError, ServiceNotFound
from discovery.http.urls import ServiceRequest, http_endpoint
from discovery.registry import Registry
from discovery.registry.offer import Offer
from discovery.registry.url import ServiceQuery
from election.clock import uptime
from election.durations import Duration, to_seconds

LOOKUP_TIMEOUT_SECONDS = 1.0
COOLDOWN_SECONDS = 10.0
"""About as long as a crashed provider stays announced."""
log = logging.getLogger("discovery")


class Balancer:
    """The state that a client's requests share: which providers could not be reached recently. Thread-safe."""

    def __init__(self, registry: Registry, lookup_timeout: Duration, cooldown: Duration) -> None:
        if not isinstance(registry, Registry):
            raise TypeError(f"Expected a Registry, not {registry!r:.100}")
        self.finder = registry._finder
        self.lookup_timeout = to_seconds(lookup_timeout, "lookup_timeout", infinite=True, error=BadTime)
        self._cooldown = to_seconds(cooldown, "cooldown", error=BadTime)
        self._avoided_until: dict[tuple[str, str], float] = {}  # replaced, never mutated, so it needs no lock

    def choose(self, wanted: ServiceQuery, tried: set[tuple[str, str]]) -> Offer | None:
        """Return the next available HTTP provider, round-robin. One that is cooling down is the last resort."""
        wanted, view, now = self.resolve_app(wanted), self.finder.view, uptime()
        untried = [
            offer for offer in view.available(wanted) if _key(offer) not in tried and http_endpoint(offer.service.url)
        ]
        offers = [offer for offer in untried if self._avoided_until.get(_key(offer), now) <= now] or untried
        return view.round_robin(wanted, offers) if offers and not view.closed else None

    def avoid(self, offer: Offer, error: Exception) -> None:
        """Start a provider's cooldown."""
        now = uptime()
        avoided = {key: until for key, until in self._avoided_until.items() if until > now}
        if _key(offer) not in avoided:
            log.info("cannot connect to %s, avoiding it for %g s: %s", offer.service.url, self._cooldown, error)
        self._avoided_until = avoided | {_key(offer): now + self._cooldown}

    def resolve_app(self, wanted: ServiceQuery) -> ServiceQuery:
        """Restore the case of the app name, which HTTP clients convert to lowercase like a host name."""
        if not self.finder.view.providers(wanted[:2]):
            for offer in self.finder.view.providers((None, wanted.service)):
                if offer.service.app.lower() == str(wanted.app).lower():
                    return wanted._replace(app=offer.service.app)
        return wanted


class Failover:
    """The attempts of one request. Each provider is tried at most once.

    Raises:
        BadURL: `url` is not a valid `distributed://` URL.
    """

    def __init__(self, balancer: Balancer, url: str) -> None:
        self.request = ServiceRequest.parse(url)
        self._balancer = balancer
        self._tried: set[tuple[str, str]] = set()
        self._error: Exception | None = None

    def poll(self) -> SplitResult | None:
        """Return the URL of the next provider to try, or None if none is known. Does not block."""
        if (offer := self._balancer.choose(self.request.wanted, self._tried)) is None:
            return None
        self._offer = offer
        self._tried.add(_key(offer))
        return http_endpoint(offer.service.url)

    def wait(self) -> SplitResult:
        """Like `poll`, but wait for a provider to appear.

        Raises:
            DiscoveryError: the service has no available provider, or the registry is closed.
            Exception: the last error passed to `connect_failed`, if every provider has been tried.
        """
        if provider := self._balancer.finder.wait_for(self.poll, self._balancer.lookup_timeout):
            return provider
        raise self._error or self._not_found_error()

    def connect_failed(self, error: Exception) -> None:
        """Record that the current provider was unreachable. Call this only if no part of the request was sent."""
        error.add_note(f"{self.request.base}: tried {len(self._tried)} provider(s), last {self._offer.service.url}")
        self._error = error
        self._balancer.avoid(self._offer, error)

    def _not_found_error(self) -> DiscoveryError:
        finder, base = self._balancer.finder, self.request.base
        wanted = self._balancer.resolve_app(self.request.wanted)
        if finder.view.available(wanted):
            return ServiceNotFound(f'{base} is not an HTTP service. Register it with url="http://HOST:PORT"')
        return finder.view.not_found_error(wanted, base, finder.transport.where)


def _key(offer: Offer) -> tuple[str, str]:
    """Identify a provider. One that restarts at the same URL gets a new key, so it is not avoided."""
    return offer.lender, offer.service.url
