"""The transport of offers through a ring: each is a tuple that its provider renews, and that all others read."""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable
from math import inf
from typing import Any

from discovery.addresses import store_hosts
from discovery.beacon import PERIODS, checked_period, pack
from discovery.errors import BadMessage, DiscoveryError, RequestExpired
from discovery.registry.offer import ANNOUNCEMENT_KIND, Offer, Refused, parse
from discovery.registry.transport import Heard, Properties, is_for_others
from discovery.remote.client import Client
from discovery.rings.finder import RingFinger, Stop
from discovery.rings.space import RemoteEntry, RemoteEvents, RemoteSpace
from election.clock import uptime
from election.retries import retry_forever

TEMPLATE = (ANNOUNCEMENT_KIND, str, dict)
LOOKUP = 2.0
"""Seconds after which one attempt to find the ring fails."""
log = logging.getLogger("discovery")


class RingTransport:
    """Offers as tuples `("service", name, properties)` in a ring.

    The provider renews its tuples every heartbeat, so that they live for three heartbeats more. Two threads do all the
    work, so no other waits for the network: `_Writer` alone writes, and `_Listener` follows what is there. If two
    threads wrote, a tuple could be in the ring twice.
    """

    def __init__(self, ring: str, client: Client, heard: Heard, heartbeat: float) -> None:
        where, self.hosts = f"the ring {ring}", store_hosts(f"ring://{ring}")
        self._client, self._ended, heartbeat = client, Stop(), checked_period(heartbeat)
        self._writer = _Writer(where, self._ended, heartbeat)
        finger = RingFinger([ring], client=client)
        self._listener = _Listener(where, self._ended, heartbeat, finger, heard, self._writer.enter)

    @property
    def where(self) -> str:
        away = self._listener.lost and self._listener._followed is None
        return f"{self._listener.where}{', which does not answer' if away else ''}"

    @property
    def heard(self) -> int:
        return 0  # a ring answers at once, however many offers it has

    def settle(self) -> None:
        pass

    def start(self) -> None:
        self._listener.start()
        self._writer.start()

    def publish(self, name: str, properties: Properties) -> None:
        pack(properties)  # refuse whatever is too long for multicast, so that you can change to that
        self._writer.change(name, properties if is_for_others(properties, self.hosts) else None)

    def withdraw(self, name: str) -> None:
        self._writer.change(name, None)

    def suspect(self, name: str) -> None:
        self._listener.suspect(name)

    def close(self) -> None:
        self._ended.set()
        self._writer.end()
        self._listener.end()
        self._client.close()


class _Writer:
    """Makes the tuples in the ring equal to our offers. So a change that could not be written is written later.

    It writes changes at once, renews the tuples every heartbeat, and writes all offers again when a ring is found.
    """

    def __init__(self, where: str, ended: threading.Event, heartbeat: float) -> None:
        self._where, self._ended, self._heartbeat = where, ended, heartbeat
        self._wanted: dict[str, Properties] = {}
        self._written: dict[str, tuple[Properties, RemoteEntry]] = {}  # only for the thread
        self._ring: RemoteSpace | None = None
        self._renewed: RemoteSpace | None = None  # the ring of the last renewal
        self._due = 0.0  # when the next renewal is due
        self._lock, self._wake = threading.Lock(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="registry writer", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def change(self, name: str, properties: Properties | None) -> None:
        """Write these properties soon; None: delete the tuple."""
        with self._lock:
            if properties is None:
                self._wanted.pop(name, None)
            else:
                self._wanted[name] = properties
        self._wake.set()

    def enter(self, ring: RemoteSpace | None) -> None:
        """Write into this ring from now on; None: the ring is lost."""
        self._ring = ring
        self._wake.set()

    def end(self) -> None:
        """Delete our tuples and stop, once `ended` is set. A ring that hangs is given three seconds."""
        self._wake.set()
        if self._thread.ident is not None:
            self._thread.join(3.0)

    def _run(self) -> None:
        while not self._ended.is_set():
            retry_forever(self._ended, longest=self._heartbeat, failed=self._failed)(self._write)
            self._wake.wait(max(0.0, self._due - uptime()) if self._ring else None)
            self._wake.clear()
        for name, (_, entry) in self._written.items():
            if not self._deleted(name, entry):
                return

    def _write(self) -> None:
        """Write, renew and delete tuples, as far as that is due."""
        ring = self._ring
        if ring is None or self._ended.is_set():
            return
        with self._lock:
            wanted = dict(self._wanted)
        for name in self._written.keys() - wanted.keys():
            self._deleted(name, self._written.pop(name)[1])
        renew = ring is not self._renewed or uptime() >= self._due
        for name, properties in wanted.items():
            written, entry = self._written.get(name, (None, None))
            there = entry is not None and (not renew or entry.renew(PERIODS * self._heartbeat))
            if written == properties and there:
                continue
            added = ring.write((ANNOUNCEMENT_KIND, name, dict(properties)), PERIODS * self._heartbeat)
            self._written[name] = properties, added
            if entry is not None and there:
                entry.cancel()
        if renew:
            self._renewed, self._due = ring, uptime() + self._heartbeat

    def _deleted(self, name: str, entry: RemoteEntry) -> bool:
        try:
            entry.cancel()
        except Exception as exc:  # noqa: BLE001 - a hostile ring may answer with any error
            log.info("%s is left to expire in %s: %s", name, self._where, exc)
            return False
        return True

    def _failed(self, error: BaseException, attempt: int) -> None:
        if attempt == 2:  # the first failure may be the end of the ring, which the listener logs
            log.warning("cannot announce in %s, and will try again until it works: %s", self._where, error)


class _Listener:
    """Reads the offers in the ring, then follows its events, and finds the ring again when it is lost.

    While the ring is away, what it had is believed. Once it is found, each provider has three heartbeats to come back.

    The ring is looked for with random pauses, which grow up to a heartbeat. The loss counts as the first failure. So
    many processes that have lost a ring do not come back at the same moment.
    """

    def __init__(
        self,
        where: str,
        ended: Stop,
        heartbeat: float,
        finger: RingFinger,
        heard: Heard,
        entered: Callable[[RemoteSpace | None], object],
    ) -> None:
        self.where, self._ended, self._heartbeat = where, ended, heartbeat
        self.lost = False  # whether the ring is lost, and that was logged
        self._finger, self._heard, self._entered = finger, heard, entered
        self._known: dict[str, Properties] = {}
        self._unconfirmed: dict[str, float] = {}  # the names that were known before the ring was found, and their ends
        self._suspects: dict[str, float] = {}  # the names of suspects, and when to look for them in the ring
        self._lock = threading.Lock()  # held while `heard` is called, so that it gets the changes in their order
        self._followed: tuple[RemoteSpace, RemoteEvents] | None = None
        self._thread = threading.Thread(target=self._run, name="registry listener", daemon=True)

    def start(self) -> None:
        """Read the ring if it is there, so that the first lookup knows its offers. Otherwise go on looking for it."""
        try:
            self._enter(self._finger.lookup_ring_any(LOOKUP, stop=self._ended))
        except Exception as exc:  # noqa: BLE001 - the same as when the ring is lost later
            self._failed(exc, 1)
        self._thread.start()

    def suspect(self, name: str) -> None:
        """Forget an offer. Look for it again when the tuple of a dead provider would have expired.

        With multicast its next heartbeat would bring it back, but a ring has no events for renewals.
        """
        self._suspects[name] = uptime() + (PERIODS + 1) * self._heartbeat
        self._gone(name)

    def end(self) -> None:
        """Stop, once `ended` is set."""
        if (followed := self._followed) is not None:
            followed[1].cancel()
        if self._thread.ident is not None:
            self._thread.join(3.0)

    def _run(self) -> None:
        while not self._ended.is_set():
            retry_forever(self._ended, longest=self._heartbeat, failed=self._failed)(self._step)

    def _step(self) -> None:
        """Find the ring, and follow it for a heartbeat. In the next steps, follow it until it is lost."""
        if self._ended.is_set():
            return
        until = inf
        if self._followed is None:
            self._enter(self._finger.lookup_ring_any(timeout=LOOKUP, stop=self._ended))
            until = uptime() + self._heartbeat  # a ring that is lost before counts as not found, so the pauses grow
        assert self._followed is not None
        ring, events = self._followed
        followed = False
        try:
            followed = self._follow(ring, events, until)
        finally:
            if not followed:
                self._entered(None)
                self._followed = None
                events.drop()
        if followed and self.lost:
            log.info("found %s again", self.where)
            self.lost = False

    def _enter(self, ring: RemoteSpace) -> None:
        events = ring.notify(None, TEMPLATE)  # before the read, to miss no event
        with self._lock:
            self._unconfirmed = dict.fromkeys(self._known, uptime() + PERIODS * self._heartbeat)
        try:
            for found in ring.read_all(TEMPLATE, skip=True):
                self._here(*_offered(found))
        except BaseException:
            events.drop()
            raise
        self._followed = ring, events
        if self._ended.is_set():
            events.cancel()
        self._entered(ring)

    def _follow(self, ring: RemoteSpace, events: RemoteEvents, until: float) -> bool:
        """Follow the ring. Return True at the time `until`, and False at the end. Raise if the ring is lost."""
        while not self._ended.is_set():
            if uptime() >= until:
                return True
            self._look_for_suspects(ring)
            self._expire()
            try:
                event = events.get(min(self._heartbeat, max(0.01, until - uptime())))
            except RequestExpired:
                continue
            if event.kind == "close" or event.missed:
                if not self._ended.is_set():
                    raise DiscoveryError(f"missed {event.missed} events" if event.missed else "the ring was closed")
                continue
            name, properties = _offered(event.tuple)
            if event.kind == "write":
                self._here(name, properties)
            elif self._known.get(name) == properties:
                self._look(ring, name)
        return False

    def _look(self, ring: RemoteSpace, name: str) -> None:
        """Look for an offer in the ring. After a deletion it may still be there: the tuple may have been one of two."""
        found = ring.read_all((ANNOUNCEMENT_KIND, name, dict), skip=True)
        if found:
            self._here(*_offered(found[-1]))
        else:
            self._gone(name)

    def _look_for_suspects(self, ring: RemoteSpace) -> None:
        for name, due in list(self._suspects.items()):
            if due <= uptime():
                self._suspects.pop(name, None)
                self._look(ring, name)

    def _expire(self) -> None:
        """Forget the offers that have not come back with the ring."""
        for name, expiry in list(self._unconfirmed.items()):
            if expiry <= uptime():
                self._gone(name)

    def _here(self, name: str, properties: Properties) -> None:
        with self._lock:
            self._suspects.pop(name, None)
            self._unconfirmed.pop(name, None)
            self._known[name] = properties
            self._heard(name, properties)

    def _gone(self, name: str) -> None:
        with self._lock:
            self._unconfirmed.pop(name, None)
            if self._known.pop(name, None) is not None:
                self._heard(name, None)

    def _failed(self, error: BaseException, attempt: int) -> None:
        if attempt == 1 and not self.lost and not self._ended.is_set():
            self.lost = True
            log.warning("%s is not there, and will be looked for until it is: %s", self.where, error)


def offers_in(ring: RemoteSpace) -> list[Offer]:
    """Return the offers in a ring, signed or not, without those that are malformed."""
    found = []
    for one in ring.read_all(TEMPLATE, skip=True):
        with contextlib.suppress(Refused):
            found.append(parse(*_offered(one), b"", 0.0))
    return found


def _offered(found: Any) -> tuple[str, Properties]:
    """Return the name and the properties in a tuple that a ring has returned for `TEMPLATE`.

    Raises:
        BadMessage: the tuple does not match, so the server is not a ring of this project.
    """
    if not isinstance(found, tuple) or [type(field) for field in found] != [str, str, dict]:
        raise BadMessage(f"no offer of a service: {found!r:.100}")
    return found[1], found[2]
