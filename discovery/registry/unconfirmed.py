"""Explains why a service that a store lists is not offered: its provider's last heartbeat looks old.

Such a provider is *unconfirmed*. Only time tells whether it has died, or has a clock that is behind ours.
"""

import contextlib
from collections.abc import Mapping

from discovery.registry.offer import InvalidOffer, Offer, parse
from discovery.registry.url import ServiceQuery

Announcements = Mapping[str, Mapping[str, str]]
"""The properties of announcements, by name."""

POSSIBLE_CAUSES = "it has died, or its clock is behind this host's"
LOOKUP_ADVICE = (
    f"The store lists a provider whose last heartbeat looks old: {POSSIBLE_CAUSES}. Compare the clocks, or use a "
    "timeout of three heartbeats (9 s by default)"
)


def claimed_offers(announcements: Announcements) -> list[Offer]:
    """Return the well-formed offers. Their signatures are not checked, so use them only for messages."""
    offers = []
    for name, properties in announcements.items():
        with contextlib.suppress(InvalidOffer):
            offers.append(parse(name, properties, secret=b"", now=0.0))
    return offers


def claims_service(announcements: Announcements, wanted: ServiceQuery) -> bool:
    """Return whether one of the announcements matches a lookup."""
    # Compare the names first, because parsing is slow and a process may have 500 services.
    named = {name: fields for name, fields in announcements.items() if fields.get("name") == wanted.service}
    return any(
        wanted.app in (None, offer.service.app) and offer.matches(wanted.metadata) for offer in claimed_offers(named)
    )
