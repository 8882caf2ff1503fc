"""Look services up, call them, and go on to the next provider if one is dead."""

from __future__ import annotations

import contextlib
import logging
import random
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from math import inf
from typing import Any

from discovery.addresses import local_interfaces, with_a_way
from discovery.errors import (
    BadMessage,
    CallTimeout,
    ConnectionLost,
    DiscoveryError,
    NoSuchObject,
    RequestCanceled,
    RequestExpired,
    ServiceNotFound,
)
from discovery.registry.loan import Borrowed
from discovery.registry.offer import Offer, remote_address
from discovery.registry.transport import Transport
from discovery.registry.view import ServiceView, Wanted
from discovery.remote.address import Address
from discovery.remote.client import RESPONSE_GRACE_SECONDS, Call, Client
from discovery.remote.proxy import Proxy
from election.clock import uptime
from election.durations import Duration

Server = tuple[str, int]
log = logging.getLogger("discovery")
RESTART = 1.0
"""Seconds for which a call waits for another provider, since its own may just be restarted."""


class Finder:
    """Finds the services of others, and calls and borrows them. You can use it from any thread.

    Args:
        patience: seconds within which a provider that is no longer heard must answer a probe. Otherwise all calls to it
            end.
        interfaces: the addresses of the interfaces to use; None: all.
        start: lets the registry listen, which a forked child does not until it uses it.
    """

    def __init__(
        self,
        view: ServiceView,
        transport: Transport,
        client: Client,
        patience: float,
        interfaces: Sequence[str] | None = None,
        start: Callable[[], object] = lambda: None,
    ) -> None:
        self.view, self.transport, self.client, self.patience = view, transport, client, patience
        self._start = start
        self._interfaces = interfaces
        # Calls and loans that wait for an answer, each with its server and a function that ends the wait. There is no
        # lock, because each operation on the dictionary is atomic.
        self._waiting: dict[object, tuple[Server, Callable[[], object]]] = {}
        self._probed: set[Server] = set()  # the servers that a thread is probing now
        self._losses = 0  # how many servers were lost so far

    def hear(self, offer: Offer, source: str, certain: bool) -> None:
        """Take in what another process has announced, with the address under which this machine can call it.

        Args:
            offer: the announcement.
            source: from where it was heard; "" if a ring or a store has passed it on.
            certain: see `ServiceView.put`.
        """
        ways = () if source or len(offer.hosts) < 2 else with_a_way(offer.hosts)
        known, seen = self.view.get(offer.name), offer.seen(source, local_interfaces(self._interfaces), ways)
        if seen is None:
            return  # its provider soon tells an address that others can use
        self.view.put(seen, certain)
        before = known.places if known and seen.has_owner(known) else []
        if seen.places != before:
            for server in {*before[:1], *seen.places[:1]}:
                self.client.follow(server, seen.places)

    def find(self, wanted: Wanted, asked: str, timeout: Duration | None) -> Any:
        """Return a proxy, or the text of a `url=` service, see `Registry.lookup`."""
        try:
            url = self.view.pick(wanted, timeout).url
        except RequestExpired:
            raise self.view.missing(wanted, asked, self.transport.where) from None
        address = remote_address(url)
        return url if address is None else ServiceProxy(self, wanted, address)

    def call(self, proxy: ServiceProxy, method: str, args: Any, kwargs: Any) -> Any:
        """Call a method. If it was certainly not executed, go on to the next provider, or wait for one.

        That is certain in two cases: the error says so (`maybe_executed`), or the server has no such object. After any
        other error a second provider could execute the call twice.
        """
        tried: set[Address] = set()
        while True:
            address = proxy._address
            try:
                return self._answer(address, method, args, kwargs, proxy._within)
            except ConnectionLost as exc:
                if exc.maybe_executed:
                    text = f"{exc}; {method} may have been executed there, so nobody else was asked"
                    raise type(exc)(text, maybe_executed=True, value=exc.value) from exc
                error: DiscoveryError = exc
            except NoSuchObject as exc:
                if repr(address.object_id) not in str(exc):
                    raise  # the method itself raised it
                self._suspect(lambda other, url=str(address): other.service.url == url)  # type: ignore[misc]
                error = exc
            tried.add(address)
            with contextlib.suppress(DiscoveryError):
                self._start()
            try:
                following = remote_address(self.view.pick(proxy._wanted, min(RESTART, proxy._within or RESTART)).url)
            except RequestExpired:
                raise error from None
            if following is None or following in tried:
                raise error
            proxy._address = following

    def lost(self, address: Address) -> None:
        """Forget all offers of a server that does not answer, until they are heard again."""
        self._suspect(lambda offer: offer.server == address[1:])

    def _suspect(self, suspect: Callable[[Offer], bool]) -> None:
        for known in self.view.offers():
            if suspect(known):
                self.forget(known.name)
                self.transport.suspect(known.name)  # so that its next heartbeat brings it back

    def _answer(self, address: Address, method: str, args: Any, kwargs: Any, within: float | None) -> Any:
        losses = self._losses
        call = Call(self.client, address, method, args, kwargs, within=within)
        self._waiting[call] = address[1:], call.cancel
        try:
            if losses != self._losses:  # maybe this server was lost just before `_waiting` had the call
                self._probe(address[1:])
            answer = call.result()
            if call.held:
                call.confirm()
            return answer
        except CallTimeout:
            self._probe(address[1:])  # the method takes long, or its process was stopped
            raise
        except RequestCanceled:
            if call in self._waiting:
                raise  # the method itself raised it
            raise _silent(address) from None
        finally:
            self._waiting.pop(call, None)

    def forget(self, name: str) -> None:
        """Forget an offer. If it was the server's last one, end the calls to that server unless it still answers.

        The server may only have withdrawn the offer, and still be at work on a call. So it is probed, and the calls end
        if there is no answer. The idle connections to the server are closed: a stopped process would accept a call on
        them and never answer. This method returns at once.
        """
        offer = self.view.drop(name)
        server = offer.server if offer is not None else None
        if server is not None and not self.view.hears(server):
            self._losses += 1
            self.client.forget(Address("", *server))
            self._probe(server)

    def _probe(self, server: Server) -> None:
        """Begin to probe a server, if any call waits for it."""
        if server in self._probed or not self._is_waited_for(server):
            return
        self._probed.add(server)
        try:
            threading.Thread(target=self._end_if_silent, args=(server,), name="registry probe", daemon=True).start()
        except RuntimeError as exc:
            self._probed.discard(server)
            log.warning("cannot ask %s:%s whether it is there: %s", *server, exc)

    def _is_waited_for(self, server: Server) -> bool:
        return any(waited == server for waited, _ in list(self._waiting.values()))

    def _end_if_silent(self, server: Server) -> None:
        """Probe a server, as long as calls wait for it and it is not heard. If it is silent, end these calls."""
        losses = -1
        try:
            while losses != self._losses or not self.view.hears(server):
                losses = self._losses
                if not self._answers(server):
                    for waiter, (waited, end) in list(self._waiting.items()):
                        if waited == server and self._waiting.pop(waiter, None) is not None:
                            end()
                if not self._is_waited_for(server):
                    break
                threading.Event().wait(self.patience)
        finally:
            self._probed.discard(server)
        if losses != self._losses or not self.view.hears(server):  # a call may have begun after the last look
            self._probe(server)

    def _answers(self, server: Server) -> bool:
        """Ask a server for an object that it does not have. Any answer shows that it is there."""
        address = Address("-", *server)
        try:
            self.client.call(address, "-", within=self.patience)
        except ConnectionLost:
            self.lost(address)
            return False
        except Exception as exc:  # noqa: BLE001 - any answer will do
            log.debug("%s:%s is there: %s", *server, exc)
        return True

    def bury(self, wanted: Wanted) -> bool:
        """Forget the providers of a service that are not there. Return whether there was one.

        After a crash they are believed in for three heartbeats, and may be started again before.
        """
        dead = {offer.name for offer in self.view.providers(wanted) if not self._is_there(offer)}
        self._suspect(lambda offer: offer.name in dead)
        return bool(dead)

    def _is_there(self, offer: Offer) -> bool:
        """Ask whether the registry that has made an offer is still there, and not another one at its address."""
        if lender := remote_address(offer.lender):
            try:
                self.client.call(lender, "-", within=self.patience)
            except (ConnectionLost, NoSuchObject):
                return False
            except Exception as exc:  # noqa: BLE001 - any other answer will do
                log.debug("%s is there: %s", lender, exc)
        return True

    def borrow(self, wanted: Wanted, asked: str, ttl: float, timeout: float | None) -> Borrowed:
        """Borrow a service from the first provider that can lend it, see `Registry.borrow`."""
        end = inf if timeout is None else uptime() + timeout
        offers = self._lenders(wanted)
        if not offers:
            with contextlib.suppress(RequestExpired):
                self.view.pick(wanted, 1.0)
            offers = self._lenders(wanted)
        error: DiscoveryError | None = None
        while offers:
            known = offers.pop(0)
            wait = 0.0 if offers else max(0.0, end - uptime())
            try:
                return self._ask(known, ttl, None if wait == inf else wait)
            except (ConnectionLost, ServiceNotFound) as exc:  # if a loan has begun, it ends with the connection
                error = exc
                if isinstance(exc, ConnectionLost):
                    self._suspect(lambda other, name=known.name: other.name == name)  # type: ignore[misc]
        raise error or self.view.missing(wanted, asked, self.transport.where)

    def _lenders(self, wanted: Wanted) -> list[Offer]:
        """Return the offers that can be borrowed, those that are not on loan first."""
        offers = [known for known in self.view.providers(wanted) if remote_address(known.lender)]
        random.shuffle(offers)
        return sorted(offers, key=lambda known: known.on_loan)

    def _ask(self, known: Offer, ttl: float, timeout: float | None) -> Borrowed:
        lender, asked = remote_address(known.lender), uptime()
        assert lender is not None
        patience = None if timeout is None else timeout + RESPONSE_GRACE_SECONDS
        stream = self.client.stream(
            lender, "borrow", [known.service.service, ttl, timeout], within=RESPONSE_GRACE_SECONDS
        )
        self._waiting[stream] = lender[1:], stream.close
        try:
            given = stream.next_batch(patience)
            if self._waiting.pop(stream, None) is None:
                raise _silent(lender)
            if not isinstance(given, list) or [type(part) for part in given] != [str, int]:
                raise BadMessage(f"no loan: {given!r:.100}")
            address, revision = given
            if uptime() - asked > ttl / 3:  # we do not know when the loan began, so renew it now
                asked = uptime()
                stream.next_batch(ttl)
        except TimeoutError as exc:
            stream.drop()
            if isinstance(exc, DiscoveryError):
                raise
            raise ConnectionLost(f"no answer from {known.service.url}", maybe_executed=True) from exc
        except BaseException:
            stream.drop()
            raise
        finally:
            self._waiting.pop(stream, None)
        self.view.correct(replace(known, on_loan=True, revision=revision))

        def give_back() -> None:
            back = self.client.call(
                lender, "give_back", [known.service.service, address], within=RESPONSE_GRACE_SECONDS
            )
            if back > revision:  # otherwise somebody else has borrowed it already, or it is offered no longer
                self.view.correct(replace(known, on_loan=False, revision=back))

        if remote_address(known.service.url) is None:
            return known.service.url, stream, asked, give_back
        here = Address.parse(address)._replace(host=lender.host)  # it does not know which of its addresses we reach
        return self.client.proxy(here), stream, asked, give_back


class ServiceProxy(Proxy):
    """A service that was looked up.

    If its provider cannot be reached, and the call was certainly not executed, the next provider of the same name is
    called. Otherwise `ConnectionLost` says that the call may have been executed.
    """

    __slots__ = ("_finder", "_wanted")

    def __init__(self, finder: Finder, wanted: Wanted, address: Address) -> None:
        super().__init__(finder.client, address)
        self._finder, self._wanted = finder, wanted

    def _call(self, method: str, args: Any, kwargs: Any) -> Any:
        return self._finder.call(self, method, args, kwargs)


def _silent(address: Address) -> ConnectionLost:
    text = f"{address.host}:{address.port} is heard no longer and does not answer"
    return ConnectionLost(text, maybe_executed=True)
