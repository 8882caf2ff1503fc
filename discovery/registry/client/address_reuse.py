"""Notices when another service starts at a dead provider's address.

A killed provider stays announced for three heartbeats. An object's address is random, so a call to it then fails. But
any server that now has the host and port of a `url=` service would answer its requests.

So when two registries announce one host and port for different services, both are probed. Both may be alive, as
sidecars of one server, and both may be behind a firewall. A registry is therefore evicted only if it does not answer
while the other does. Its next heartbeat, if there is one, brings it back.
"""

import contextlib
import threading
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import Future, wait
from urllib.parse import urlsplit

from discovery.registry.client.probes import is_alive
from discovery.registry.client.recheck import RECHECK_SECONDS
from discovery.registry.offer import Offer, remote_address
from discovery.registry.transport import OfferTransport
from discovery.registry.url import DEFAULT_PORTS, ServiceURL
from discovery.registry.view import MAX_UNREACHABLE_OFFERS, ServiceView
from discovery.remote.client import Client

_Place = tuple[str, int]
_Claim = tuple[str, ServiceURL]
"""A registry's owner ID, and a service that it announces."""


class AddressReuse:
    """Watches the addresses in a view. Thread-safe.

    Args:
        client: makes the probes. It must not evict a provider that it cannot reach.
        probe_timeout: seconds that a probe may take.
        evict: evicts the offers with these names.

    Attributes:
        doubted: the owner IDs whose offers must not be used until their probes have had `RECHECK_SECONDS` to finish.
    """

    def __init__(
        self,
        view: ServiceView,
        transport: OfferTransport,
        client: Client,
        probe_timeout: float,
        evict: Callable[[set[str]], object],
    ) -> None:
        self.doubted = Counter[str]()  # replaced, never mutated, so that lookups need no lock
        self._view = view
        self._transport = transport
        self._client = client
        self._probe_timeout = probe_timeout
        self._evict = evict
        self._claims: dict[
            _Place, dict[_Claim, dict[str, Offer]]
        ] = {}  # the offers, by name. The view's lock guards it
        self._probes: dict[str, Future[bool]] = {}  # the running ones, by owner ID
        self._evicted = deque[str](maxlen=MAX_UNREACHABLE_OFFERS)  # owner IDs
        self._lock = threading.Lock()
        view.on_change = self._note_change

    def _note_change(self, old: Offer | None, new: Offer | None) -> None:
        """Update the index, and check the rivals of a new claim. The caller holds the view's lock."""
        old_place = _place_of(old)
        new_place = _place_of(new)
        if new is not None and new_place is not None:
            claims = self._claims.setdefault(new_place, {})
            claim = new.owner_id, new.service_url
            is_new_claim = claim not in claims
            claims.setdefault(claim, {})[new.name] = new
            if is_new_claim:
                self._start_check(new, claims)
        if old is not None and old_place is not None:
            old_claim = old.owner_id, old.service_url
            offers = self._claims[old_place][old_claim]
            if offers[old.name] is old:  # otherwise `new` has taken its entry
                del offers[old.name]
            if not offers:
                del self._claims[old_place][old_claim]
            if not self._claims[old_place]:
                del self._claims[old_place]

    def _start_check(self, newcomer: Offer, claims: dict[_Claim, dict[str, Offer]]) -> None:
        rivals = {
            owner_id: next(iter(offers.values()))
            for (owner_id, service), offers in claims.items()
            if owner_id != newcomer.owner_id and service != newcomer.service_url
        }
        if not rivals:
            return
        # The newcomer is probed too: a registry that has just started hears of the dead and the living in any order.
        suspects = rivals | {newcomer.owner_id: newcomer}
        with self._lock:
            self.doubted = self.doubted + Counter(suspects.keys())
        try:
            threading.Thread(target=self._check, args=(suspects,), name="registry probe", daemon=True).start()
        except RuntimeError:  # out of threads
            self._end_doubt(suspects)

    def _check(self, suspects: dict[str, Offer]) -> None:
        """Probe the registries that claim one address, given an offer of each by its owner ID."""
        # 1. Lookups wait for the prompt answers. A host that has vanished gives none, however long we wait.
        try:
            probes = {owner_id: self._probe(offer) for owner_id, offer in suspects.items()}
            wait(probes.values(), RECHECK_SECONDS)
            evicted = self._evict_silent(probes)
        finally:
            self._end_doubt(suspects)
            self._view.wake()

        # 2. On a slow link, the answers come later.
        wait(probes.values())
        self._evict_silent(probes)
        for owner_id, names in evicted.items():
            if probes[owner_id].result() and not self._view.closed:
                self._transport.restore(names)

    def _evict_silent(self, probes: dict[str, Future[bool]]) -> dict[str, set[str]]:
        """If any registry has answered, evict those that have not. Return the names of their offers, by owner ID."""
        silent = {owner_id for owner_id, probe in probes.items() if not (probe.done() and probe.result())}
        if len(silent) == len(probes):
            return {}
        with self._lock:
            silent.difference_update(self._evicted)  # if such a one is back, it is alive, and only out of our reach
            self._evicted.extend(silent)
        evicted = {
            owner_id: {offer.name for offer in self._view.offers() if offer.owner_id == owner_id} for owner_id in silent
        }
        for names in evicted.values():
            self._evict(names)
        return evicted

    def _probe(self, offer: Offer) -> Future[bool]:
        """Return the running probe of an offer's registry, or start one. Its result is whether that has answered."""
        with self._lock:
            if offer.owner_id in self._probes:
                return self._probes[offer.owner_id]
            probe = self._probes[offer.owner_id] = Future()

        def finish(has_answered: bool) -> None:
            with self._lock:
                del self._probes[offer.owner_id]
                if has_answered and offer.owner_id in self._evicted:  # it was only slow, and may yet die
                    self._evicted.remove(offer.owner_id)
            probe.set_result(has_answered)

        def run() -> None:
            has_answered = is_alive(self._client, offer, self._probe_timeout)
            self._client.close()  # probes are rare, so keep no connection
            finish(has_answered)

        try:
            threading.Thread(target=run, name="registry probe", daemon=True).start()
        except RuntimeError:  # out of threads, so give it the benefit of the doubt
            finish(True)
        return probe

    def _end_doubt(self, suspects: dict[str, Offer]) -> None:
        with self._lock:
            self.doubted = self.doubted - Counter(suspects.keys())


def _place_of(offer: Offer | None) -> _Place | None:
    """Return the host and port of a `url=` service, or None if it has none."""
    if offer is None or offer.out_of_reach or remote_address(offer.service.url):
        return None
    url = offer.service.url
    with contextlib.suppress(ValueError):
        parts = urlsplit(url if "://" in url else f"//{url}")
        host = "localhost" if offer.local_url else parts.hostname
        port = parts.port or DEFAULT_PORTS.get(parts.scheme)
        if host and port:
            return host, port
    return None
