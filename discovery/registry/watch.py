"""Streams of changes to the known services."""

from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from discovery.loggers import guarded_logger
from discovery.registry.offer import Offer, Provider, Service
from discovery.remote.access.shared_key import KEY_REMEDY
from discovery.tuples.stream import BoundedStream, StreamItem
from discovery.tuples.template import Fields, Template

log = guarded_logger("discovery")

OUTSIDER_WARNING = f"ignoring a provider of %s, because this process lacks its shared key. {KEY_REMEDY}"
MAX_QUEUED_CHANGES = 10_000
"""A watch drops its oldest changes beyond this number."""
ChangeKind = Literal["added", "changed", "removed"]


class ServiceChange(NamedTuple):
    """An event from a `Watch`.

    Attributes:
        kind: `added`, `removed`, or `changed` when the service is borrowed or returned. Changes are batched, so a loan
            that lasts only milliseconds may produce one event or none. An unhealthy provider is `removed`, and is
            `added` again when it recovers.
        service: the service.
        on_loan: whether it is borrowed.
        missed: how many earlier events were dropped because the consumer was too slow.
    """

    kind: ChangeKind
    service: Service
    on_loan: bool
    missed: int = 0


class ProviderChange(NamedTuple):
    """An event from a `ProviderWatch`. Unlike in a `ServiceChange`, a change of health is reported as `changed`."""

    kind: ChangeKind
    provider: Provider
    missed: int = 0


class OfferWatch[E: StreamItem](BoundedStream[E]):
    """Base class of the streams that `ServiceView` feeds."""

    def __init__(self, template: Fields, drop: Callable[[Any], object]) -> None:
        super().__init__(MAX_QUEUED_CHANGES)
        self._template = Template(template)
        self._drop = drop

    def close(self) -> None:
        """Close the watch. Queued changes can still be read, after which `get` raises `RequestCanceled`."""
        self.end()
        self._drop(self)

    def _report(self, old: Offer | None, new: Offer | None) -> None:
        """Queue the event, if any, for an offer that was added, replaced or removed."""
        raise NotImplementedError

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._template.pattern!r}, {'closed' if self.closed else 'open'}>"


class Watch(OfferWatch[ServiceChange]):
    """A stream of changes to the services that match a template, starting with an `added` for each known service.

    Iterate over it or call `get`. The watch closes if its template raises.
    """

    _has_warned_of_outsider = False

    def tell(self, change: ServiceChange) -> None:
        """Queue a change if its service matches the template."""
        if self._template.matches(change.service):
            self.put(change)

    def _report(self, old: Offer | None, new: Offer | None) -> None:
        if new and new.is_outsider and not self._has_warned_of_outsider and self._template.matches(new.service):
            self._has_warned_of_outsider = True
            log.warning(OUTSIDER_WARNING, new.service_url)
        old = _if_healthy(old)
        new = _if_healthy(new)
        offer = new or old
        if offer:
            self.tell(ServiceChange(_kind(old, new), offer.service, offer.on_loan))


class ProviderWatch(OfferWatch[ProviderChange]):
    """Like `Watch`, but with the full state of each provider, including unhealthy ones."""

    def _report(self, old: Offer | None, new: Offer | None) -> None:
        offer = new or old
        if offer and self._template.matches(offer.service):
            self.put(ProviderChange(_kind(old, new), offer.provider))


def _if_healthy(offer: Offer | None) -> Offer | None:
    if offer is None or offer.unhealthy:
        return None
    return offer


def _kind(old: Offer | None, new: Offer | None) -> ChangeKind:
    if new is None:
        return "removed"
    if old is None:
        return "added"
    return "changed"
