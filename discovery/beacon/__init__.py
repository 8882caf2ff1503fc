"""Announce small things on the local network, and hear what others announce.

This is multicast DNS service discovery (RFC 6762, 6763) with these differences:

- Names have a random part, so a beacon does not probe for 1.2 seconds whether a name is free.
- Liveness is a heartbeat. A beacon repeats each announcement every `period` seconds, and an announcement expires when
  it has not been heard for three periods. Ordinary DNS records live for minutes, to save traffic.
- A beacon that begins to listen asks, and the others answer with an early heartbeat.
- A question of ordinary DNS is answered to everybody, never to the asker alone.
- A change is sent three times, because packets get lost: at once, after a sixteenth and after a quarter of a period.
- A goodbye is a text of its own, and not the last text with a lifetime of 0.
- A heartbeat is the text record alone. The other records are sent when an announcement is new, when it is withdrawn,
  and to programs that ask for them. So ordinary browsers list what is announced, with its host and port.

Each announcement says its period, and expires after three of these. So beacons with different periods can hear each
other.
"""

from __future__ import annotations

import contextlib
import re
import secrets
import warnings
from collections.abc import Callable, Mapping, Sequence

from discovery.addresses import chosen_interfaces
from discovery.beacon.engine import Engine
from discovery.beacon.format import MAX_SIZE, Change, Sighting, head, pack, parse
from discovery.beacon.pace import ANSWERED, LIFETIME, LONGEST, PERIOD, PERIODS, SHORTEST
from discovery.beacon.remedy import explain
from discovery.errors import BadAnnouncement, BadTime, MulticastUnavailable
from discovery.interfaces import interfaces as known_interfaces
from discovery.interfaces import shown
from election.durations import Duration, total_seconds
from election.forks import fork_detector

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
        self.interfaces, self.period = chosen_interfaces(interfaces), checked_period(total_seconds(period))
        self._engine: Engine | None = None
        self._forked = fork_detector()

    def start(self) -> Beacon:
        """Open the sockets.

        Raises:
            MulticastUnavailable: the machine or the interfaces have no multicast, or something else failed.
        """
        if self._engine is not None:
            return self
        try:
            if unknown := [each for each in self.interfaces or () if not known_interfaces([each])]:
                has = shown(known_interfaces())
                raise MulticastUnavailable(f"not an address of this machine: {', '.join(unknown)} (it has {has})")
            self._engine, self._forked = Engine.open(self.interfaces, self.period), fork_detector()
        except MulticastUnavailable:
            raise
        except Exception as exc:
            where = "any interface" if self.interfaces is None else ", ".join(self.interfaces)
            raise MulticastUnavailable(f"cannot use multicast on {where}: {explain(exc)}") from exc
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
        self._refuse_unless_started()
        announcement = Announcement(self, name or new_name(kind))
        packed = _packed(properties)
        self._on_loop(lambda engine: engine.add(announcement.name, subject or kind, port, packed))
        return announcement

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
    return parse(head(name.partition(".")[0], (), PERIOD, 0) + text)
