"""Register services, and find them by URL, call them and borrow them, without a server to run.

Every process announces the services that it offers, and remembers those that it hears of. So a lookup asks nobody. The
ideas are Distribunaut's, on the tuples of Rinda.
"""

from discovery.beacon.dnssd import DnsSdService
from discovery.registry.distributed import Distributed, default_registry, distributable, use_registry
from discovery.registry.finder import ServiceProxy
from discovery.registry.loan import Loan
from discovery.registry.offer import Service
from discovery.registry.registry import Registry
from discovery.registry.url import ServiceURL
from discovery.registry.view import ServiceChange, Watch

__all__ = [
    "Distributed",
    "DnsSdService",
    "Loan",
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
