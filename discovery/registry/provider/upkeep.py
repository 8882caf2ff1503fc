"""Keeps a registration in step with its health check, its term of leadership and its standard DNS-SD records."""

import contextlib
from functools import partial

from discovery.errors import DiscoveryError
from discovery.loggers import guarded_logger
from discovery.registry.offer import Offer
from discovery.registry.provider.dnssd import StandardRecords
from discovery.registry.provider.health import HealthMonitor
from discovery.registry.provider.leadership import LeaderTerm, when_lost
from discovery.registry.provider.publisher import Publisher

log = guarded_logger("discovery")


def keep_up(
    publisher: Publisher,
    offer: Offer,
    monitor: HealthMonitor | None,
    term: LeaderTerm | None,
    records: StandardRecords | None,
) -> None:
    """Connect an offer to its `monitor`, `term` and `records` until it is withdrawn. Withdraw it if that fails."""

    def set_health(reason: str) -> None:
        try:
            publisher.set_health(offer, reason)
        except DiscoveryError as exc:
            log.error("cannot announce the health of %s: %s", offer.service.service, exc)
        if records:
            records.set_visible(not reason)

    with contextlib.ExitStack() as cleanup:
        cleanup.callback(publisher.withdraw, offer)  # does nothing after a regular withdrawal
        if records:
            cleanup.callback(records.close)
            records.set_visible(not offer.unhealthy)
        if monitor:
            cleanup.callback(monitor.stop)
            monitor.subscribe(set_health)
        if term:
            stop_watching_term = when_lost(term, partial(publisher.withdraw, offer))
            cleanup.callback(stop_watching_term)
        # Nothing failed, so postpone the cleanup from the end of this block until the offer is removed.
        publisher.when_removed(offer, cleanup.pop_all().close)
