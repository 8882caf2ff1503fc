"""Rings: tuple spaces that are shared over the network and can be discovered, as in Ruby's Rinda.

    with RingServer(TupleSpace()) as server: ...           # on one host
    ring = RingFinger.primary()                            # on any other: a space to read, take and write

`Registration` keeps a named service in a ring, and `find` and `services` look it up, as in RingyDingy.

A ring has these limits, which a local space does not:

- `take_all()` returns at most 16,000 tuples, so repeat it until it is empty. If the oldest match cannot be serialized,
  it stays and you get `CannotTravel`.
- `read_all()` is paged, not a snapshot. `skip=True` omits tuples that cannot be serialized.
- Each waiting client occupies a sleeping thread. The ring buffers 1000 events per listener.
- Templates cannot use a custom `matches()`. Regular expressions are limited to 1000 characters, and to 0.1 s plus 10 µs
  per tuple (`BadTemplate`). Escape a literal `{`.
"""

# Start reading at `server.py` and `space.py`, the two ends of a connection.

from discovery.rings.finder import BROADCAST, RingFinger
from discovery.rings.registration import ANY_SERVICE, Registration, ServiceTuple, find, services
from discovery.rings.server import PORT, RingServer
from discovery.rings.space import RemoteEntry, RemoteEvents, RemoteRequest, RemoteSpace

__all__ = [
    "ANY_SERVICE",
    "BROADCAST",
    "PORT",
    "Registration",
    "RemoteEntry",
    "RemoteEvents",
    "RemoteRequest",
    "RemoteSpace",
    "RingFinger",
    "RingServer",
    "ServiceTuple",
    "find",
    "services",
]
