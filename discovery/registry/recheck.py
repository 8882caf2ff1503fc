"""Brings back a provider that a failed connection has evicted, when a lookup or a borrower has no other.

The transport would do that too, but only once it is sure that the provider is alive, which takes up to five heartbeats.
"""

import threading
from math import inf

from discovery.registry.offer import Offer
from discovery.registry.probes import is_alive
from discovery.registry.transport import OfferTransport
from discovery.registry.view import ServiceView, Wanted
from discovery.remote.client import Client
from election.clock import uptime

RECHECK_SECONDS = 0.25
"""The shortest pause between two probes of one provider."""
_EVICTION_HEARTBEATS = 5


class Rechecker:
    """Probes evicted providers on demand. Thread-safe. `probe_timeout` is in seconds, and is at least a heartbeat."""

    def __init__(self, view: ServiceView, transport: OfferTransport, client: Client, probe_timeout: float) -> None:
        self._view = view
        self._transport = transport
        self._client = client
        self._probe_timeout = probe_timeout
        self._next_probe_at: dict[str, float] = {}  # by owner ID; infinite during a probe
        self._lock = threading.Lock()

    def recheck(self, wanted: Wanted) -> None:
        """Probe a service's evicted providers in the background, unless it is available. Repeat this while waiting."""
        if self._view.available(wanted):
            return
        for offer in self._view.unreachable_offers(wanted, _EVICTION_HEARTBEATS * self._probe_timeout):
            if self._view.get(offer.name) is None and self._begin_probe(offer.owner_id):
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
