"""`politics services --type`: list standard DNS-SD services, whoever publishes them."""

import json
from collections.abc import Sequence

from discovery.beacon.dnssd import DnsSdService, browse
from politics.cli.common import out, say


def list_type(service_type: str, interfaces: Sequence[str] | None, *, as_json: bool) -> None:
    """Browse for `service_type` and print each service's name, addresses, port and TXT record."""
    found = browse(service_type, interfaces=interfaces)
    if as_json:
        out.print(json.dumps([{**vars(service), "properties": dict(service.properties)} for service in found]))
        return
    for service in found:
        say(service.name, 4)
        say(f"  {'  '.join(_endpoints(service))}", 4)
        for key, value in service.properties.items():
            say(f"  {key}" if value is None else f"  {key}={value}", 4)
    if not found:
        say(f"no {service_type} services")


def _endpoints(service: DnsSdService) -> list[str]:
    hosts = [service.host, *(f"[{each}]" if ":" in each else each for each in service.addresses)]
    return [f"{host}:{service.port}" for host in hosts]
