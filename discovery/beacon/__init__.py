"""Announce small things on the local network, and hear what others announce.

python-zeroconf does the mDNS and DNS-SD work (RFC 6762, 6763). A beacon departs from the RFCs in three ways:

- It does not probe before using a name. If another host has the same instance name, one of them renames.
- Liveness is a heartbeat: each announcement is repeated every `period` seconds, with a TTL of three periods.
- Beacons exchange two private messages, "who is there?" and "gone", under a type that browsers ignore.

Each announcement says its period, and expires after three of these. So beacons with different periods can hear each
other.
"""

from __future__ import annotations

import contextlib
import re
import secrets
import warnings
from collections.abc import Callable, Mapping, Sequence

from discovery.addresses import configured_interfaces, is_ip_address
from discovery.beacon.dnssd import service_type
from discovery.beacon.engine import Engine, Own
from discovery.beacon.format import MAX_SIZE, SERVICE_TYPE, Change, Sighting, pack, parse, txt_header
from discovery.beacon.network import multicast_errors
from discovery.beacon.timing import ANSWERED, LIFETIME, LONGEST, PERIOD, PERIODS, SHORTEST
from discovery.errors import BadAnnouncement, BadTime, MulticastUnavailable
from election.durations import Duration, total_seconds
from election.runtime.forks import fork_detector

__all__ = [
    "ANSWERED",
    "LIFETIME",
    "MAX_SIZE",
    "PERIOD",
    "PERIODS",
    "Announcement",
    "Beacon",
    "Change",
    "Sighting",
    "checked_period",
    "new_name",
    "pack",
    "parse",
]

Properties = Mapping[str, str] | bytes
"""Properties, or the bytes that `pack` returned for them."""


class Announcement:
    """Something that you announce. Both methods return at once, and may be called from any thread."""

    def __init__(self, beacon: Beacon, name: str) -> None:
        self.name = name
        self._beacon = beacon

    def update(self, properties: Properties) -> None:
        """Replace the properties. Others hear of a change, even if the properties are the same.

        Raises:
            BadAnnouncement: the properties cannot be sent.
        """
        packed = _packed(properties)
        self._beacon._on_loop(lambda engine: engine.update(self.name, packed))

    def withdraw(self) -> None:
        """Tell everybody that it is gone."""
        self._beacon._on_loop(lambda engine: engine.withdraw(self.name))

    def __repr__(self) -> str:
        return f"<Announcement {self.name}>"


class Beacon:
    """Announces and listens, from `start` to `close`, or as a context manager. It hears its own announcements too.

    Args:
        interfaces: the interfaces to use, by name, address or network; None: those in `$POLITICS_INTERFACES`, or else
            all.
        period: seconds between two heartbeats, 0.1 to 60. If this process is killed, others believe its announcements
            for three periods. Where more than forty announcements are heard, the period grows (see `pace`).

    Raises:
        BadTime: the period is out of range.
    """

    def __init__(self, interfaces: Sequence[str] | None = None, period: Duration = PERIOD) -> None:
        self.interfaces, self.period = configured_interfaces(interfaces), checked_period(total_seconds(period))
        self._engine: Engine | None = None
        self._forked = fork_detector()

    def start(self) -> Beacon:
        """Open the sockets.

        Raises:
            MulticastUnavailable: the machine or the interfaces have no multicast, or something else failed.
        """
        if self._engine is not None:
            return self
        with multicast_errors(self.interfaces):
            self._engine, self._forked = Engine.open(self.interfaces, self.period), fork_detector()
        return self

    def close(self) -> None:
        """Say goodbye for everything that is announced, and stop. Do not call this from a callback.

        In a forked child this does nothing, because the beacon's thread is in the parent.
        """
        engine, self._engine = self._engine, None
        if engine is not None and not self._forked():
            engine.close()

    @property
    def pace(self) -> float:
        """Seconds between two heartbeats now: the period, or more if more than forty announcements are heard."""
        engine = self._engine
        return engine.pace if engine else self.period

    @property
    def heard(self) -> int:
        """How many announcements are heard now, of all kinds."""
        engine = self._engine
        return len(engine.cache.known) if engine else 0

    def announce(
        self, kind: str, properties: Properties, name: str = "", *, subject: str = "", port: int = 0
    ) -> Announcement:
        """Announce something until you withdraw it, or this process ends. Others hear of it after a few milliseconds.

        Args:
            kind: a word in small letters.
            properties: a mapping, or the bytes that `pack` returned for one.
            name: the result of `new_name(kind)`, if you need to know the name before; default: a new one.
            subject: the text that people see in other browsers, before `on HOST (PID)`; default: the kind.
            port: the port on which the announced thing listens; 0: none.

        Raises:
            BadAnnouncement: the kind or the properties cannot be sent.
            MulticastUnavailable: the beacon is off.
        """
        if not re.fullmatch("[a-z]{1,40}", kind):
            raise BadAnnouncement(f"a kind is a word of at most 40 small letters, not {kind!r}")
        return self._add(Own(name or new_name(kind), subject or kind, port, _packed(properties)))

    def publish(
        self,
        type_: str,
        name: str,
        port: int,
        properties: Mapping[str, str] | None = None,
        *,
        addresses: Sequence[str] = (),
    ) -> Announcement:
        """Publish an ordinary DNS-SD service until it is withdrawn or the beacon closes.

        Args:
            type_: a service type, such as `_http._tcp`.
            name: browsers show it as `NAME on HOST (PID)`.
            port: the port the service listens on.
            properties: the TXT record.
            addresses: the service's IP addresses. By default each interface advertises its own.

        Raises:
            BadAnnouncement: an argument is invalid.
            MulticastUnavailable: the beacon is not started.
        """
        if (qualified := service_type(type_)) == SERVICE_TYPE:
            raise BadAnnouncement(f"{type_!r} is reserved. Use announce(), or another service type.")
        if not isinstance(port, int) or not 0 <= port <= 65535:
            raise BadAnnouncement(f"port must be an integer from 0 to 65535, not {port!r}")
        if not all(map(is_ip_address, addresses)):
            raise BadAnnouncement(f"addresses must be a list of IP addresses, not {addresses!r}")
        unscoped = tuple(address.partition("%")[0] for address in addresses)
        return self._add(Own(new_name("dnssd"), name, port, pack(properties or {}), qualified, unscoped))

    def browse(
        self, kind: str, callback: Callable[[Change, Sighting], object], *, hurry: bool = True
    ) -> Callable[[], None]:
        """Call `callback("added" | "changed" | "removed", sighting)` for every announcement of this kind.

        The first calls are for the announcements that are known already. All calls come one at a time, on the beacon's
        own thread, so the callback must not block. An exception in it is logged.

        Args:
            kind: what was given to `announce`.
            callback: gets the change, and the announcement.
            hurry: whether to ask all others at once for what they announce. Otherwise the beacon asks within a second
                (with the usual period), and only if it hears few until then, and no question of another one. It hears
                the others at their next heartbeat. So a hundred processes that start together on one machine do not
                answer each other all the time.

        Returns:
            A function that ends the calls.

        Raises:
            MulticastUnavailable: the beacon is off.
        """
        self._refuse_unless_started()
        key = object()
        self._on_loop(lambda engine: engine.watch(key, kind, callback, hurry))
        return lambda: self._on_loop(lambda engine: engine.cache.watchers.pop(key, None))

    def suspect(self, name: str) -> None:
        """Forget an announcement until its next heartbeat. Callbacks get `removed`, and then maybe `added` again."""
        self._on_loop(lambda engine: engine.cache.forget(name))

    def doubt(self, name: str) -> None:
        """The old name of `suspect`."""
        warnings.warn("Beacon.doubt is now Beacon.suspect", DeprecationWarning, stacklevel=2)
        self.suspect(name)

    def __enter__(self) -> Beacon:
        return self.start()

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Beacon on {self.interfaces or 'all interfaces'}, {'on' if self._engine else 'off'}>"

    def _add(self, own: Own) -> Announcement:
        self._refuse_unless_started()
        self._on_loop(lambda engine: engine.add(own))
        return Announcement(self, own.name)

    def _refuse_unless_started(self) -> None:
        if self._engine is None:
            raise MulticastUnavailable("the beacon is not started")

    def _on_loop(self, work: Callable[[Engine], object]) -> None:
        """Call `work` on the beacon's thread soon. Do nothing if the beacon is off, or in a forked child."""
        engine = self._engine
        if engine is not None and not self._forked():
            with contextlib.suppress(RuntimeError):
                engine.loop.call_soon_threadsafe(work, engine)


def _packed(properties: Properties) -> bytes:
    return properties if isinstance(properties, bytes) else pack(properties)


def new_name(kind: str) -> str:
    """Return a name for an announcement that no other announcement has."""
    return f"{kind}-{secrets.token_hex(8)}"


def checked_period(period: object) -> float:
    """Return `period`.

    Raises:
        BadTime: it is not a number of seconds from 0.1 to 60.
    """
    if isinstance(period, bool) or not isinstance(period, int | float) or not SHORTEST <= period <= LONGEST:
        raise BadTime(f"seconds between two heartbeats are {SHORTEST:g} to {LONGEST:g}, not {period!r}")
    return period


def understand(name: str, text: bytes) -> Sighting | None:
    """The old form of `parse`, with the name and the packed properties as two arguments."""
    warnings.warn("discovery.beacon.understand is now discovery.beacon.parse", DeprecationWarning, stacklevel=2)
    return parse(txt_header(name.partition(".")[0], (), PERIOD, 0) + text)
