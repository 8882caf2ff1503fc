"""The services that this process offers: how their names are claimed, and how they are announced and withdrawn.

No lock is held while a registry listens whether a name is free. The name is first claimed within the process, so if two
threads register the same name, one gets its error at once.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from math import inf
from typing import Any

from discovery import beacon
from discovery.errors import DiscoveryError, ServiceNotFound, ServiceTaken
from discovery.registry.loan import Lendable, LoanQueue
from discovery.registry.offer import ANNOUNCEMENT_KIND, RESIGN, Offer, Service
from discovery.registry.transport import Transport
from discovery.registry.url import ServiceURL
from discovery.registry.view import ServiceView
from discovery.remote.address import Address
from discovery.remote.server import Server
from discovery.tuples.entry import Expiry
from discovery.tuples.requests import EventStream
from discovery.tuples.space import TupleSpace
from election.clock import uptime

LISTEN = 0.4
"""Seconds for which a registry listens before it takes a name that seems to be free."""
MANY = 200
"""If as many announcements are heard within that time, the registry listens until all beacons have answered."""
CONTEST = 0.05
"""Seconds for which a registry then listens for others that have taken the same name at the same moment.

Of two such rivals, the one whose announcement has the smaller name keeps what it has taken. So there is nothing to
listen for if that is certainly ours. A registry chooses such a name while it has an offer for which it has listened,
and nobody else offers anything under its app. Whoever begins at this moment has to listen, and hears it.
"""
PAUSE = 0.0007
"""Seconds from one such name to the next, so that no announcement waits in a queue while others listen for it."""
log = logging.getLogger("discovery")


class Offering:
    """The services that one registry offers. You can use it from any thread.

    Args:
        closed: set when the registry is closed. This ends every wait.
        heartbeat: seconds after which to look whether this machine has other addresses.
        listen: see `LISTEN`.
    """

    def __init__(
        self,
        view: ServiceView,
        server: Server,
        transport: Transport,
        secret: bytes,
        closed: threading.Event,
        heartbeat: float = inf,
        listen: float = LISTEN,
    ) -> None:
        self.offers: dict[str, Offer] = {}  # by the name of the service
        self.announced: set[str] = set()  # the names of their announcements
        self._mine: Offer | None = None  # the last one that was added
        self.loans = LoanQueue(server)
        self.listen, self.contest = listen, CONTEST
        self._view, self._server, self._transport, self._secret = view, server, transport, secret
        self._closed, self._since, self._heartbeat = closed, 0.0, heartbeat
        self._contested = ""  # the name of an announcement after which it has listened for rivals
        self._turn = 0.0  # when the last name was taken without listening
        self._claimed: set[str] = set()  # names that are being registered now
        self._served: dict[str, Address | None] = {}
        self._cleanups: dict[str, Callable[[], object]] = {}
        self._unique: set[str] = set()  # names of services that nobody else should offer
        self._expiring: TupleSpace | None = None
        # Locks for adding and removing offers, and for announcing. If you need several, take `_lock` first, then that
        # of `loans`, and `_announcing` last.
        self._lock, self._announcing = threading.Lock(), threading.Lock()

    def begin(self) -> None:
        """Note that the registry listens from now on, and begin to keep what is announced true."""
        self._since = uptime()
        if self._heartbeat < inf:
            threading.Thread(target=self._keep_true, name="registry keeper", daemon=True).start()

    def made(self, heard: Offer) -> bool:
        """Return whether an offer is ours, or one that we have withdrawn."""
        return heard.name in self.announced or (self._mine is not None and heard.has_owner(self._mine))

    def add(
        self, where: ServiceURL, target: Any, endpoint: str | None, description: str, expires: Expiry, shared: bool
    ) -> None:
        """Offer a service; see `Registry.register`."""
        with self._claim(where):
            self._discover_providers(where, shared)
            if not shared or any(other.unique for other in self._view.providers(where)):
                self._refuse_if_taken(where, "")
            wins = not shared and self._contested in self.announced and self._view.count(where.app) <= len(self.offers)
            mine = self._publish(where, target, endpoint, description, wins=wins, unique=not shared)
            try:
                if wins:
                    with self._lock:
                        self._turn = turn = max(self._turn + PAUSE, uptime())
                    self._wait(turn - uptime(), where)
                elif not shared:
                    begun = uptime()
                    self._transport.settle()
                    self._wait(max(self.contest, 2 * (uptime() - begun)), where)  # a rival may be as slow
                    self._transport.settle()
                    self._refuse_if_taken(where, mine.name)
                    self._contested = mine.name
                if not self._is_offered(mine):
                    raise ServiceNotFound(f"{where} was unregistered while it was being registered")
                if not shared:
                    self._unique.add(where.service)
                if expires is not None:
                    self._expire(mine, expires)
            except BaseException:
                self._remove(mine)
                raise

    def remove(self, name: str) -> bool:
        """Withdraw a service. Return whether it was offered."""
        mine = self.offers.get(name)
        return mine is not None and self._remove(mine)

    def when_removed(self, name: str, cleanup: Callable[[], object]) -> None:
        """Call `cleanup` when a service is withdrawn for any reason, or immediately if it is already gone."""
        with self._lock:
            if name in self.offers:
                self._cleanups[name] = cleanup
                return
        cleanup()

    def hear(self, heard: Offer) -> None:
        """Take in an announcement under the name of one of our offers. If it is a forgery, announce our offer again.

        Others believe the last announcement. So they believe the forgery only until they hear ours.
        """
        with self._announcing:
            mine = next((mine for mine in self.offers.values() if mine.name == heard.name), None)
            if mine is None:
                return
            if heard.forges(mine):
                self._announce(mine.changed(mine.on_loan))
            else:
                self._view.put(mine)  # it was forgotten if a call to it has failed

    def close(self) -> None:
        """Withdraw all services, once `closed` is set."""
        with self._lock:  # after this, no service is added
            offers = list(self.offers.values())
            if self._expiring is not None:
                self._expiring.close()
        for mine in offers:
            self._remove(mine)

    @contextlib.contextmanager
    def _claim(self, where: ServiceURL) -> Iterator[None]:
        """Within the block, let no other thread of this process register the same name."""
        with self._lock:
            if where.service in self.offers or where.service in self._claimed:
                raise ServiceTaken(f"{where} is offered by this registry already")
            self._claimed.add(where.service)
        try:
            yield
        finally:
            with self._lock:
                self._claimed.discard(where.service)

    def _wait(self, seconds: float, where: ServiceURL) -> None:
        if self._closed.wait(max(0.0, seconds)):
            raise _closed(where)

    def _discover_providers(self, where: ServiceURL, shared: bool) -> None:
        """Wait until the view has the other providers of a name. For shared names, only the first one waits."""
        if shared and self._mine is not None:
            return
        self._wait(self._since + (min(self.listen, LISTEN) if shared else self.listen) - uptime(), where)
        if self._transport.heard - len(self.offers) >= MANY:
            self._wait(self._since + beacon.ANSWERED - uptime(), where)
        self._transport.settle()

    def _refuse_if_taken(self, where: ServiceURL, mine: str) -> None:
        """Raise `ServiceTaken` if another process offers this name.

        `mine` is the name of our announcement, if there is one already. Of two that were made at the same moment, the
        smaller name wins.
        """
        for other in self._view.providers(where):
            if other.name != mine and (not mine or other.name < mine):
                host = other.server[0] if other.server else "another host"
                raise ServiceTaken(
                    f"{where} is already registered by a process on {host}. Use another app or name, or register it "
                    "with shared=True in every provider"
                )

    def _publish(
        self, where: ServiceURL, target: Any, endpoint: str | None, description: str, *, wins: bool, unique: bool
    ) -> Offer:
        with self._lock:
            if self._closed.is_set():
                raise _closed(where)
            self._server.start()
            address = None if target is None else Address.parse(self._server.serve(target))
            lender = str(self._server.lend(self.loans, keep=inf))
            service = Service(where.app, where.service, endpoint or str(address), description)
            name = beacon.new_name(ANNOUNCEMENT_KIND)
            if wins:
                name = f"{ANNOUNCEMENT_KIND}-0000{name[-12:]}"
            mine = self._mine = Offer(name, service, lender, unique=unique)
            self._served[where.service] = address
            lent = endpoint if target is None else target
            self.loans._add(  # first, since somebody may wait to borrow it
                Lendable(where.service, lent, address, lambda on_loan: self._change(where.service, on_loan))
            )
            try:
                with self._announcing:
                    self._announce(mine)
            except DiscoveryError:
                self.loans._remove(where.service)
                if (served := self._served.pop(where.service)) is not None:
                    self._server.unserve_address(served)
                raise
            return mine

    def _announce(self, mine: Offer) -> None:
        """Announce an offer, or its next revision, at the addresses of now. `_announcing` is held."""
        hosts = self._server.hosts
        mine = replace(mine.at(hosts[0]), hosts=tuple(hosts))
        self._transport.publish(mine.name, mine.properties(self._secret, time.time()))
        self.offers[mine.service.service] = mine
        self.announced.add(mine.name)
        self._view.put(mine)

    def _change(self, name: str, on_loan: bool | None) -> int:
        """Announce whether a service is on loan; None: announce the same again.

        Return the revision, or 0 if the service was withdrawn.
        """
        with self._announcing:
            if (offer := self.offers.get(name)) is None:
                return 0
            offer = offer.changed(offer.on_loan if on_loan is None else on_loan)
            self._announce(offer)
            return offer.revision

    def _is_offered(self, mine: Offer) -> bool:
        offer = self.offers.get(mine.service.service)
        return offer is not None and offer.name == mine.name

    def _remove(self, mine: Offer) -> bool:
        name = mine.service.service
        with self._lock:
            if not self._is_offered(mine):
                return False
            self.loans._remove(name)
            with self._announcing:
                del self.offers[name]
                self.announced.discard(mine.name)
                self._transport.withdraw(mine.name)
                self._view.drop(mine.name)
            address = self._served.pop(name, None)
            self._unique.discard(name)
            cleanup = self._cleanups.pop(name, None)
        if cleanup is not None:
            cleanup()
        if address is not None:
            self._server.unserve_address(address)
        return True

    def _expire(self, mine: Offer, expires: Expiry) -> None:
        with self._lock:
            if self._closed.is_set():
                raise DiscoveryError("the registry was closed")
            if self._expiring is None:
                expiring = TupleSpace()
                events, name = expiring.notify("delete", (str, str)), "registry expiry"
                threading.Thread(target=self._end_the_expired, args=(events,), name=name, daemon=True).start()
                self._expiring = expiring
        self._expiring.write((mine.service.service, mine.name), expires)  # without the lock: this may ask a renewer

    def _end_the_expired(self, events: EventStream) -> None:
        for event in events:
            if event.kind == "delete":
                name, announced = event.tuple
                offer = self.offers.get(name)
                if offer is not None and offer.name == announced:
                    with _logged(f"cannot withdraw {name}, whose time is up"):
                        self._remove(offer)

    def _rivals(self) -> set[tuple[ServiceURL, str]]:
        """Return who else offers what is ours alone: the URL of the service, and the other address.

        This happens if a provider was paused, or cut off, for so long that another one could take the name.
        """
        ours = [(ServiceURL(*mine.service[:2]), mine) for name, mine in [*self.offers.items()] if name in self._unique]
        found = ((url, other) for url, mine in ours for other in self._view.providers(url) if other.name != mine.name)
        return {(url, other.service.url) for url, other in found}

    def _keep_true(self) -> None:
        """Announce our offers anew when this machine gets other addresses, and sign them again from time to time.

        Complain of a rival that is still there after a heartbeat, and so has not lost the name.
        """
        hosts, signed = self._server.hosts, uptime()
        before, told = set[tuple[ServiceURL, str]](), set[tuple[ServiceURL, str]]()
        while not self._closed.wait(min(self._heartbeat, RESIGN)):
            rivals = self._rivals()
            for url, place in (rivals & before) - told:
                log.warning("%s is offered at %s, too, and callers get both in turn: end one of the two", url, place)
            before, told = rivals, rivals & (told | before)
            if (now := self._server.hosts) != hosts or (self._secret and uptime() - signed >= RESIGN):
                hosts, signed = now, uptime()
                for name in list(self.offers):
                    with _logged(f"cannot announce {name} again"):
                        self._change(name, None)


@contextlib.contextmanager
def _logged(what: str) -> Iterator[None]:
    """Log an exception of the block, so that the thread goes on."""
    try:
        yield
    except Exception:
        log.exception("%s", what)


def _closed(where: ServiceURL) -> DiscoveryError:
    return DiscoveryError(f"the registry was closed while {where} was being registered")
