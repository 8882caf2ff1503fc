"""Converts registered services into plain dictionaries."""

from typing import Any

from discovery.registry import Service, ServiceURL


def describe_service(service: Service, on_loan: bool) -> dict[str, Any]:
    """Return a service as `politics services --json` prints it."""
    url = str(ServiceURL(service.app, service.service))
    return {"url": url, "address": service.url, "description": service.description, "on_loan": on_loan}
