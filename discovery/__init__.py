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

from typing import TYPE_CHECKING

try:
    from election.runtime.lazy_imports import lazy_getattr as _late_names
except ImportError:  # a program may have its own module called `election`: then name its file in the error
    from politics.name_clash import check_name_clash

    check_name_clash()
    raise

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
_MOVED = {"Event": "discovery.tuples.TupleEvent"} | {
    name: f"discovery.{home}.{name}"
    for home, names in {
        "beacon": "Announcement Sighting",
        "errors": "BadAccessRule BadAddress BadAnnouncement BadMessage BadTemplate BadTime BadTuple BadURL "
        "CallTimeout CannotTravel ConnectionLost LoanLost MulticastUnavailable NoSuchMethod NoSuchObject "
        "RemoteError RequestCanceled RequestExpired RingNotFound ServiceNotFound ServiceOnLoan "
        "ServiceTaken UnknownClass",
        "registry": "Loan Service ServiceChange ServiceProxy ServiceURL Watch default_registry use_registry",
        "remote": "TLS Access Proxy by_reference by_value",
        "rings": "Registration RemoteSpace find services",
        "tuples": "Entry EventStream Expiry Renewer Request SimpleRenewer Template",
    }.items()
    for name in names.split()
}
"""Names that were here before, each with the full name of today."""

if TYPE_CHECKING:
    from discovery.beacon import Announcement as Announcement
    from discovery.beacon import Sighting as Sighting
    from discovery.errors import BadAccessRule as BadAccessRule
    from discovery.errors import BadAddress as BadAddress
    from discovery.errors import BadAnnouncement as BadAnnouncement
    from discovery.errors import BadMessage as BadMessage
    from discovery.errors import BadTemplate as BadTemplate
    from discovery.errors import BadTime as BadTime
    from discovery.errors import BadTuple as BadTuple
    from discovery.errors import BadURL as BadURL
    from discovery.errors import CallTimeout as CallTimeout
    from discovery.errors import CannotTravel as CannotTravel
    from discovery.errors import ConnectionLost as ConnectionLost
    from discovery.errors import LoanLost as LoanLost
    from discovery.errors import MulticastUnavailable as MulticastUnavailable
    from discovery.errors import NoSuchMethod as NoSuchMethod
    from discovery.errors import NoSuchObject as NoSuchObject
    from discovery.errors import RemoteError as RemoteError
    from discovery.errors import RequestCanceled as RequestCanceled
    from discovery.errors import RequestExpired as RequestExpired
    from discovery.errors import RingNotFound as RingNotFound
    from discovery.errors import ServiceNotFound as ServiceNotFound
    from discovery.errors import ServiceOnLoan as ServiceOnLoan
    from discovery.errors import ServiceTaken as ServiceTaken
    from discovery.errors import UnknownClass as UnknownClass
    from discovery.registry import Loan as Loan
    from discovery.registry import Service as Service
    from discovery.registry import ServiceChange as ServiceChange
    from discovery.registry import ServiceProxy as ServiceProxy
    from discovery.registry import ServiceURL as ServiceURL
    from discovery.registry import Watch as Watch
    from discovery.registry import default_registry as default_registry
    from discovery.registry import use_registry as use_registry
    from discovery.remote import TLS as TLS
    from discovery.remote import Access as Access
    from discovery.remote import Proxy as Proxy
    from discovery.remote import by_reference as by_reference
    from discovery.remote import by_value as by_value
    from discovery.rings import Registration as Registration
    from discovery.rings import RemoteSpace as RemoteSpace
    from discovery.rings import find as find
    from discovery.rings import services as services
    from discovery.tuples import Entry as Entry
    from discovery.tuples import EventStream as EventStream
    from discovery.tuples import Expiry as Expiry
    from discovery.tuples import Renewer as Renewer
    from discovery.tuples import Request as Request
    from discovery.tuples import SimpleRenewer as SimpleRenewer
    from discovery.tuples import Template as Template
    from discovery.tuples import TupleEvent as _TupleEvent

    Event = _TupleEvent
else:
    __getattr__ = _late_names(__name__, _HOMES, **_MOVED)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
