"""Converts registered services into plain dictionaries."""

from typing import Any

from discovery.registry import Provider, ServiceURL
from discovery.registry.url import printable_url


def describe_service(provider: Provider) -> dict[str, Any]:
    """Return one provider of a service as `politics services --json` prints it."""
    service = provider.service
    return {
        "url": str(ServiceURL(service.app, service.service)),
        "address": printable_url(service.url),
        "description": service.description,
        "on_loan": provider.on_loan,
        "metadata": dict(provider.metadata),
        "unhealthy": provider.unhealthy or None,
        "fence": provider.fence or None,
        "device": provider.device or None,
        "holder": provider.holder or None,
        "since": provider.since.timestamp() if provider.since else None,
        "waiting": provider.waiting,
    }
