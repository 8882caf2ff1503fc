"""Brings back a provider that a failed connection has evicted, when a lookup, a call or a borrower has no other.

The transport would do that too, but only once it is sure that the provider is alive, which takes up to five heartbeats.
While its store or ring is down, it cannot be sure, so a probe decides then too.
"""

import threading
from collections import deque
from math import inf

from discovery.registry.client.probes import is_alive
from discovery.registry.offer import Offer
from discovery.registry.transport import OfferTransport
from discovery.registry.view import MAX_UNREACHABLE_OFFERS, ServiceView, Wanted
from discovery.remote.client import Client
from election.clock import uptime

RECHECK_SECONDS = 0.25
"""The shortest pause between two probes of one provider."""
_EVICTION_HEARTBEATS = 5
_HELD_BACK_HEARTBEATS = 2 * _EVICTION_HEARTBEATS
"""A transport repeats an offer after each eviction, but later if its requests have to time out first."""


class Rechecker:
    """Probes evicted providers on demand. Thread-safe. `probe_timeout` is in seconds, and is at least a heartbeat."""

    def __init__(self, view: ServiceView, transport: OfferTransport, client: Client, probe_timeout: float) -> None:
        self._view = view
        self._transport = transport
        self._client = client
        self._probe_timeout = probe_timeout
        self._next_probe_at: dict[str, float] = {}  # by owner ID; infinite during a probe
        self._gone = deque[str](maxlen=MAX_UNREACHABLE_OFFERS)  # see `note_gone`
        self._held_back_until: dict[str, float] = {}  # by name, the offers whose eviction an outage has prolonged
        self._lock = threading.Lock()

    def recheck(self, wanted: Wanted) -> None:
        """Probe a service's evicted providers in the background, unless it is available. Repeat this while waiting."""
        if not self._view.available(wanted):
            self.probe_evicted(wanted)

    def probe_evicted(self, wanted: Wanted) -> None:
        """Probe a service's evicted providers in the background. Those that answer come back.

        A provider whose offer the transport no longer repeats is left alone, as another program may have its port.
        """
        offers = self._view.unreachable_offers(wanted, _EVICTION_HEARTBEATS * self._probe_timeout)
        if self._transport.is_down:
            offers += filter(self._is_held_back, self._view.unreachable_offers(wanted, inf))
        for offer in offers:
            if self._view.get(offer.name) is None:
                self._start_probe(offer)

    def note_gone(self, names: set[str]) -> None:
        """Keep these offers evicted during an outage, because they have been withdrawn or have lost their name."""
        with self._lock:
            self._gone.extend(names)

    def hold_back(self, offer: Offer) -> bool:
        """Return whether to ignore an evicted offer that the transport repeats during an outage.

        If its provider was unreachable, probe it in the background. An answer brings the offer back.
        """
        if not self._transport.is_down or self._view.get(offer.name) is not None:
            return False
        with self._lock:
            is_gone = offer.name in self._gone
        unreachable = [old for old in self._view.unreachable_offers(offer.service_url, inf) if old.name == offer.name]
        if not is_gone and not unreachable:
            return False
        self._transport.suspect(offer.name)  # so that the transport repeats it again
        if not is_gone:
            self._note_held_back(offer)
            self._start_probe(unreachable[0])  # unlike `offer`, it has the address that this host can reach
        return True

    def _note_held_back(self, offer: Offer) -> None:
        now = uptime()
        with self._lock:
            self._held_back_until = {name: until for name, until in self._held_back_until.items() if until > now}
            self._held_back_until[offer.name] = now + _HELD_BACK_HEARTBEATS * self._probe_timeout

    def _is_held_back(self, offer: Offer) -> bool:
        with self._lock:
            return self._held_back_until.get(offer.name, -inf) > uptime()

    def _start_probe(self, offer: Offer) -> None:
        if self._begin_probe(offer.owner_id):
            try:
                threading.Thread(target=self._probe, args=(offer,), name="registry probe", daemon=True).start()
            except RuntimeError:  # out of threads
                self._end_probe(offer.owner_id)

    def _probe(self, offer: Offer) -> None:
        try:
            if is_alive(self._client, offer, self._probe_timeout) and not self._view.closed:
                # Only the transport knows whether the offers have changed or been withdrawn since their eviction.
                self._transport.restore(self._view.pop_unreachable(offer.owner_id))
        finally:
            self._end_probe(offer.owner_id)

    def _begin_probe(self, owner_id: str) -> bool:
        """Return whether a probe is due. If so, the caller must make it."""
        now = uptime()
        with self._lock:
            self._next_probe_at = {owner: at for owner, at in self._next_probe_at.items() if at > now}
            if owner_id in self._next_probe_at:
                return False
            self._next_probe_at[owner_id] = inf
            return True

    def _end_probe(self, owner_id: str) -> None:
        with self._lock:
            self._next_probe_at[owner_id] = uptime() + RECHECK_SECONDS
