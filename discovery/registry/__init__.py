"""A service registry without a server: register services, then look them up, call them or borrow them by URL.

Each process announces its services and caches all announcements, so a lookup is a local read. The design follows
Ruby's Distribunaut.
"""

# Start reading at `registry.py`. `provider/` announces services, `client/` finds and calls them, and `lending/` grants
# loans. The modules here are the public API, and what both sides share: offers, and the transports that carry them.

from discovery.beacon.dnssd import DnsSdService
from discovery.registry.client.finder import ServiceProxy
from discovery.registry.distributed import Distributed, default_registry, distributable, use_registry
from discovery.registry.loan import Loan
from discovery.registry.offer import Provider, Service
from discovery.registry.registry import Registry
from discovery.registry.url import ServiceURL
from discovery.registry.watch import ProviderChange, ProviderWatch, ServiceChange, Watch

__all__ = [
    "Distributed",
    "DnsSdService",
    "Loan",
    "Provider",
    "ProviderChange",
    "ProviderWatch",
    "Registry",
    "Service",
    "ServiceChange",
    "ServiceProxy",
    "ServiceURL",
    "Watch",
    "default_registry",
    "distributable",
    "use_registry",
]
