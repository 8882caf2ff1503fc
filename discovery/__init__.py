"""Who and what is there: tuples, services, and objects in other processes.

Each process announces what it offers, and remembers what it hears of others. So a lookup asks nobody, and there is no
server to run. An announcement expires when its heartbeat is no longer heard. Nothing here decides who leads: an
announcement only lets a candidate look at its lease earlier, which is always safe.

Each part has a package of its own, which uses those above it:

- `discovery.tuples`: tuple spaces in one process, matched by template, with expiry. (Rinda's tuple space)
- `discovery.beacon`: small announcements over multicast DNS, and their expiry.
- `discovery.remote`: objects that other processes call. (DRb)
- `discovery.rings`: tuple spaces shared over the network, and services in them. (Rinda's ring, RingyDingy)
- `discovery.registry`: services that are found by URL, called and borrowed. They are announced by a beacon, or in a
  ring where there is no multicast. (Distribunaut)
- `discovery.signals`: waiting for signals on the main thread.

The names that most programs need can be imported from `discovery`. Each is loaded when it is first used (PEP 562), so
`import discovery` is fast. All errors are in `discovery.errors`.
"""

import sys
from typing import TYPE_CHECKING

try:
    from discovery import _compat
    from election.runtime.lazy_imports import lazy_getattr as _lazy_getattr
except ImportError as error:
    _found = getattr(sys.modules.get("election"), "__file__", None)
    _fix = f"{_found} is imported in its place: rename it, or run from another directory" if _found else "it is missing"
    raise ImportError(
        f"discovery needs its own package 'election', but {_fix}", name="election", path=_found
    ) from error

if TYPE_CHECKING:
    from discovery.beacon import Beacon
    from discovery.errors import DiscoveryError
    from discovery.registry import Distributed, Registry, distributable
    from discovery.remote import Client, Server, connect, serve
    from discovery.rings import RingFinger, RingServer
    from discovery.tuples import TupleSpace

__all__ = [
    "Beacon",
    "Client",
    "DiscoveryError",
    "Distributed",
    "Registry",
    "RingFinger",
    "RingServer",
    "Server",
    "TupleSpace",
    "connect",
    "distributable",
    "serve",
]

_HOMES = {
    "Beacon": "discovery.beacon",
    "Client": "discovery.remote",
    "DiscoveryError": "discovery.errors",
    "Distributed": "discovery.registry",
    "Registry": "discovery.registry",
    "RingFinger": "discovery.rings",
    "RingServer": "discovery.rings",
    "Server": "discovery.remote",
    "TupleSpace": "discovery.tuples",
    "connect": "discovery.remote",
    "distributable": "discovery.registry",
    "serve": "discovery.remote",
}

if TYPE_CHECKING:
    from discovery._compat import names as _deprecated
    from discovery._compat.names import *  # noqa: F403

    __all__.extend(_deprecated.__all__)
else:
    __getattr__ = _lazy_getattr(__name__, _HOMES, renamed=_compat.RENAMED[__name__])


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
