"""`Registry`, which puts the parts of a registry together.

| part | does |
|---|---|
| `Offering` | announces and withdraws the services of this process |
| `ServiceView` | has the services of all processes, and says when each is forgotten |
| `Finder` | looks up, calls and borrows |
| `Transport` | carries the announcements, by multicast, through a store or through a ring |
"""

from __future__ import annotations

import atexit
import contextlib
import logging
import os
import queue
import signal
import socket
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, TypeVar, overload

from discovery import beacon
from discovery.addresses import configured_interfaces
from discovery.beacon import dnssd
from discovery.errors import BadTime, DiscoveryError, ServiceNotFound, ServiceTaken
from discovery.registry import offer, url
from discovery.registry.dnssd import StandardPublisher
from discovery.registry.finder import Finder
from discovery.registry.loan import TTL, Loan
from discovery.registry.offer import Refused, Service
from discovery.registry.publisher import Offering
from discovery.registry.ring_transport import RingTransport
from discovery.registry.settings import check_endpoint, reject_unexpanded, signing_secret
from discovery.registry.transport import MulticastTransport, Properties, Transport
from discovery.registry.url import ServiceURL
from discovery.registry.view import ServiceView, Watch
from discovery.remote.client import Client
from discovery.remote.proxy import validate_timeout
from discovery.remote.security import TLS, Access, client_tls
from discovery.remote.server import Server
from discovery.signals import SignalQueue
from discovery.tuples.entry import Expiry
from discovery.tuples.template import Fields
from election.clock import uptime
from election.durations import Duration, to_seconds, total_seconds
from election.runtime.forks import call_after_fork

if TYPE_CHECKING:
    from election.register import Register

log = logging.getLogger("discovery")

T = TypeVar("T")

WITHDRAWAL_DELAY_SECONDS = 0.5
"""How long a draining provider keeps idle connections open. A client that has not seen the withdrawal yet then gets a
rejection and fails over, instead of losing its connection in the middle of a request."""
DRAIN_POLL_SECONDS = 0.02


class Registry:
    """Registers services, and finds those of all processes. You can use it from any thread.

    It begins to listen with its first use, or with `start`. It ends with `close`, at the end of a `with` block, or with
    the interpreter. In a forked child it begins anew, and offers what you register there.

    Args:
        app: the first part of the URLs of this process's services; by default made of the host name and process id.
        interfaces: the addresses of the network interfaces to use; by default `$POLITICS_INTERFACES`, or all.
        store: the URL of the store that keeps your leases, or a `Register`. Services are announced in it, in place of
            multicast. If it does not answer, it is asked until it does.
        ring: "host:port" of a ring in which to announce services, in place of multicast. If the ring is not there, or
            is lost, it is looked for until it is there.
        port: the port on which the services of this process are called; 0: any free one.
        advertise: the address under which others reach this machine, if it does not know that address. A container on a
            network of its own does not know its host's: publish `port` there under the same number.
        secret: announcements are signed with this. Give the same to all processes that are to find each other. Other
            announcements are ignored, and counted in `refused`. Defaults to `$POLITICS_SECRET`; `""` disables signing.
        access: who may call the services of this process, see `Server`.
        tls: the certificates of both sides, see `Server`.
        keep: seconds for which an object that was sent by reference is kept after its last use.
        timeout: seconds that a call may take; None: as long as its provider is there. `within(proxy, seconds)` sets
            it for one proxy.
        heartbeat: seconds between two announcements of a service, 0.1 to 60. If this process is killed, others forget
            its services after three heartbeats.

    Raises:
        BadAddress: the ring is not of the form HOST or HOST:PORT.
        BadStoreURL: the store is not the URL of one.
        TypeError: there are both a store and a ring.
        BadTime: the heartbeat is out of range, or the timeout is not more than 0 seconds.
    """

    def __init__(
        self,
        app: str = "",
        *,
        interfaces: Sequence[str] | None = None,
        store: str | Register | None = None,
        ring: str | None = None,
        port: int = 0,
        advertise: str | None = None,
        secret: str | bytes | None = None,
        access: Access | None = None,
        tls: TLS | None = None,
        keep: Duration = 600.0,
        timeout: Duration | None = None,
        heartbeat: Duration = beacon.PERIOD,
    ) -> None:
        secret = signing_secret(secret)
        self._given = {name: value for name, value in locals().items() if name != "self"}  # for a forked child
        heartbeat = total_seconds(heartbeat)
        interfaces = configured_interfaces(interfaces)
        if store is not None and ring is not None:
            raise TypeError("services are announced in a store or in a ring, not in both")
        self.app = url.name(app or f"{socket.gethostname()}_{os.getpid()}", "an app")
        for setting, value in {"app": app, "ring": ring, "advertise": advertise}.items():
            reject_unexpanded(value or "", setting)
        self.refused = 0
        self._closed = threading.Event()
        self._starting = threading.Lock()  # held while the ring is looked for
        self._lock = threading.Lock()
        self._started = False
        self._signals: SignalQueue | None = None
        self._secret = secret
        self._view = ServiceView()
        self._interfaces, self._standard = interfaces, StandardPublisher(interfaces)
        trusted = client_tls(tls)
        self._client = Client(
            tls=trusted,
            timeout=None if timeout is None else validate_timeout(timeout),
            connect_timeout=2.0,
            server=lambda: self._server,
            lost=lambda address: self._finder.lost(address),
        )
        self._server = Server(
            port=port,
            advertise=advertise,
            interfaces=interfaces,
            access=access,
            tls=tls,
            client=self._client,
            keep=keep,
        )
        self._transport: Transport
        if store is not None:
            from discovery.registry.store_transport import StoreTransport  # most registries need no store

            self._transport = StoreTransport(store, self._heard, heartbeat)
        elif ring is not None:
            self._transport = RingTransport(ring, Client(tls=trusted, timeout=10.0), self._heard, heartbeat)
        else:
            self._transport = MulticastTransport(interfaces, self._heard, heartbeat)
        self._server.toward = self._transport.hosts
        self._finder = Finder(self._view, self._transport, self._client, max(1.0, heartbeat), interfaces, self.start)
        self._offering = Offering(self._view, self._server, self._transport, self._secret, self._closed, heartbeat)
        if store is not None:
            self._offering.listen = 0.0  # it says at once what there is
        call_after_fork(self._in_child)

    def start(self) -> Registry:
        """Begin to listen. A second call does nothing.

        Raises:
            MulticastUnavailable: this machine has no multicast. The message says what to do.
            DiscoveryError: the registry is closed.
        """
        if self._started:
            return self
        with self._starting:
            self._refuse_if_closed()
            if not self._started:
                self._transport.start()
                try:
                    with self._lock:  # `close` has either happened, or will see that this has started
                        self._refuse_if_closed()
                        self._offering.begin()
                        self._started = True
                except BaseException:
                    self._transport.close()
                    raise
                _registries.add(self)
        return self

    def register(
        self,
        name: str,
        target: Any = None,
        description: str = "",
        *,
        url: str | None = None,
        expires: Expiry = None,
        shared: bool = False,
        service_type: str | None = None,
    ) -> str:
        """Offer a service, and return its `distributed://` URL. Others know of it a few milliseconds later.

        The registry first listens for 0.4 seconds whether another process offers the name. This does not guarantee that
        the name is unique: processes that cannot reach each other may offer the same. If only one process may do
        something, let it borrow a service or win an election.

        Args:
            name: the name of the service, unique within `app`.
            target: a class, an object or a function. Of a class, others can call the public class methods and static
                methods, and `proxy(…)` or `proxy.new(…)` makes an instance in this process, which travels by reference.
            description: a text for people.
            url: in place of a target, any text that others are to find.
            expires: how long to offer the service, as for `TupleSpace.write`.
            shared: allow several providers of this name. Every provider must set it.
            service_type: also publish `url` over mDNS under this DNS-SD type, such as `_http._tcp`, for standard
                clients. The record has the URL's host, port and path, and is not signed.

        Raises:
            ServiceTaken: another process offers this name under this app, and one of the two is not `shared`.
            BadURL: the name has characters that a name cannot have, or is too long; or the name or `url` is empty or
                contains an unexpanded variable such as `$HOST`.
            BadAnnouncement: the announcement would be too long, or cannot be printed; or `service_type` is invalid, or
                is used with a `url` that has no host and port.
            DiscoveryError: the registry was closed.
        """
        if (target is None) == (url is None):
            raise TypeError(f"{name}: give either something to serve, or url=")
        where = ServiceURL(self.app, _checked(name))
        reject_unexpanded(name, "the service name")
        if url is not None:
            check_endpoint(url, name)
        elif service_type is not None:
            raise TypeError(f"{name}: service_type needs url=, because standard clients cannot call a Python object")
        self.start()
        publish = None if service_type is None else self._standard.prepare(service_type, name, url or "")
        try:
            self._offering.add(where, target, url, description, expires, shared)
        except ServiceTaken:
            if not self._finder.bury(where):
                raise
            self._offering.add(where, target, url, description, expires, shared)
        if publish is not None:
            try:
                self._offering.when_removed(where.service, publish().withdraw)
            except BaseException:
                self._offering.remove(where.service)
                raise
        return str(where)

    def unregister(self, name: str) -> None:
        """Withdraw a service. Calls to it are refused from now on, and a loan of it ends.

        Raises:
            ServiceNotFound: this registry does not offer it.
        """
        if not self._offering.remove(name):
            raise ServiceNotFound(f"{self!r} offers no {name!r}")

    @overload
    def lookup(self, url: str, *, timeout: Duration | None = 1.0) -> Any: ...

    @overload
    def lookup(self, url: str, interface: Callable[..., T], *, timeout: Duration | None = 1.0) -> T: ...

    @overload  # a time by position, as in 0.1.0
    def lookup(self, url: str, interface: Duration) -> Any: ...

    def lookup(self, url: str, interface: object = None, *, timeout: Duration | None = 1.0) -> Any:
        """Return the service with that URL: a proxy, or the text of a `url=` service.

        Nobody is asked, so the provider may be dead: a process that was killed is known for three heartbeats more.

        Args:
            url: the URL that `register` returned.
            interface: for type checkers and editors: the service's class, or a `Protocol` with the methods that you
                call. They take the proxy for an instance of it. Nothing is checked when the program runs.
            timeout: seconds to wait for a service that is not known yet; None: for ever.

        Raises:
            ServiceNotFound: nobody offers it. It is a `ServiceOnLoan` if somebody has borrowed it.
            BadURL: `url` is not of the form `distributed://app/Service`.
        """
        if interface is not None and not callable(interface):
            timeout = _unnamed("timeout", interface)
        return self.start()._finder.find(ServiceURL.parse(url), url, timeout)

    @overload
    def find(self, name: str, *, timeout: Duration | None = 1.0) -> Any: ...

    @overload
    def find(self, name: str, interface: Callable[..., T], *, timeout: Duration | None = 1.0) -> T: ...

    @overload  # a time by position, as in 0.1.0
    def find(self, name: str, interface: Duration) -> Any: ...

    def find(self, name: str, interface: object = None, *, timeout: Duration | None = 1.0) -> Any:
        """Return the service of that name of any app, as `lookup` does. If there are several, you get each in turn."""
        if interface is not None and not callable(interface):
            timeout = _unnamed("timeout", interface)
        return self.start()._finder.find((None, _checked(name)), name, timeout)

    def services(self, template: Fields = (None, None, None, None)) -> list[Service]:
        """Return the services that are known now, in alphabetical order, including those on loan.

        A registry that has just begun knows few: it hears of the others within a second.
        """
        self.start()
        return sorted(known.service for known in self._view.offers(template))

    def browse(self, service_type: str, *, timeout: Duration = dnssd.BROWSE_SECONDS) -> list[dnssd.DnsSdService]:
        """Return every DNS-SD service of a type such as `_http._tcp` that responds over mDNS within `timeout` seconds.

        This uses mDNS even if the registry has a store or a ring. The results are unsigned, so `lookup` and `find`
        never return them.

        Raises:
            BadAnnouncement: the type is invalid.
            MulticastUnavailable: this host has no multicast.
        """
        self._refuse_if_closed()
        return dnssd.browse(service_type, timeout, self._interfaces)

    def on_loan(self, service: Service) -> bool:
        """Return whether somebody has borrowed this service."""
        return any(known.on_loan for known in self._view.offers(service))

    def watch(self, template: Fields = (None, None, None, None)) -> Watch:
        """Return a stream of the services that are `added`, `changed` and `removed`, beginning with those known now."""
        self.start()
        return self._view.watch(template)

    @overload
    def borrow(self, url: str, *, ttl: Duration = TTL, timeout: Duration | None = 0.0) -> Loan[Any]: ...

    @overload
    def borrow(
        self, url: str, interface: Callable[..., T], *, ttl: Duration = TTL, timeout: Duration | None = 0.0
    ) -> Loan[T]: ...

    @overload  # a time by position, as in 0.1.0
    def borrow(
        self, url: str, interface: Duration, *old: Duration | None, timeout: Duration | None = 0.0
    ) -> Loan[Any]: ...

    def borrow(
        self,
        url: str,
        interface: object = None,
        *old: Duration | None,
        ttl: Duration = TTL,
        timeout: Duration | None = 0.0,
    ) -> Loan[Any]:
        """Return a context manager. In its block nobody else can use the service.

        The loan is renewed as long as the block runs. It ends with the block, when this process dies, or `ttl` seconds
        after the last renewal. Borrowers that wait get the service in the order in which they asked.

        Args:
            url: a `distributed://` URL, or the name of a service of any app.
            interface: as for `lookup`.
            ttl: seconds that the loan lasts without a renewal, 0.1 to 3600.
            timeout: seconds to wait for a service that is on loan; None: for ever. For a service that is not known yet,
                this waits a second in any case.

        Raises:
            ServiceOnLoan: at the beginning of the block, if you did not get the service within `timeout` seconds.
            ServiceNotFound: at the beginning of the block, if nobody offers it.
            LoanLost: at the end of the block, if the loan had ended before.
        """
        if interface is not None and not callable(interface):
            ttl = _unnamed("ttl", interface)
        if old:
            timeout = _unnamed("timeout", *old)
        wanted = ServiceURL.parse(url) if "://" in url else (None, _checked(url))
        length, wait = total_seconds(ttl), total_seconds(timeout)
        return Loan(url, length, lambda: self.start()._finder.borrow(wanted, url, length, wait))

    def serve_forever(self, *, grace: Duration = 10.0) -> None:
        """Block until SIGTERM, SIGINT or `close`, then close. Call this on the main thread: others get no signals.

        On a signal, the registry withdraws its services and waits up to `grace` seconds for running calls to finish.
        A second signal, or `close`, stops it immediately.
        """
        grace = to_seconds(grace, "grace", infinite=True, error=BadTime)
        try:
            with SignalQueue(signal.SIGTERM, signal.SIGINT) as self._signals:
                self.start()
                if not self._closed.is_set():
                    self._signals.get()
                if not self._closed.is_set():
                    self._drain(self._signals, grace)
        finally:
            self.close()

    def close(self) -> None:
        """Withdraw all services, and stop. A second call does nothing."""
        self._closed.set()
        if self._signals is not None:
            self._signals.put(0)
        with self._lock:
            started, self._started = self._started, False
        if started:
            self._offering.close()
            self._transport.close()
        self._standard.close()
        self._view.close()
        self._server.close()

    def __enter__(self) -> Registry:
        return self.start()

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Registry of {self.app} on {self._transport.where}, offering {len(self._offering.offers)}>"

    def _drain(self, signals: SignalQueue, grace: float) -> None:
        """Withdraw all services and wait for running calls, which can still look up and call other services."""
        self._closed.set()
        self._offering.close()
        server, started = self._server, uptime()
        while (waited := uptime() - started) < grace:
            if not server.calls_in_flight and (waited >= WITHDRAWAL_DELAY_SECONDS or not server.connected):
                return
            with contextlib.suppress(queue.Empty):
                signals.get(DRAIN_POLL_SECONDS)
                break
        if aborted := server.calls_in_flight:
            log.warning("aborting %d running calls after %.1f s (grace=%g)", aborted, uptime() - started, grace)

    def _refuse_if_closed(self) -> None:
        if self._closed.is_set():
            raise DiscoveryError(f"{self!r} is closed")

    def _in_child(self) -> None:
        """Begin anew in a forked child, which has none of the threads: Celery and gunicorn fork after they import."""
        if not self._closed.is_set():
            finder = self._finder
            try:
                Registry.__init__(self, **self._given)
            except Exception as exc:  # noqa: BLE001 - otherwise the child would keep copies of sockets: see `_forked`
                self._closed.set()
                log.warning("this forked process has no registry: %s", exc)  # it may not read our certificate, say
                return
            vars(finder).update(vars(self._finder))  # the child may have proxies that use it
            self._finder = finder

    def _heard(self, name: str, properties: Properties | None, source: str = "") -> None:
        """Take in an announcement; None: it was withdrawn, or has expired, see `discovery/registry/view.py`."""
        if properties is None:
            if name not in self._offering.announced:  # we know our own services without a network
                self._finder.forget(name)
            return None
        try:
            heard = offer.parse(name, properties, self._secret, time.time())
        except Refused as exc:
            self.refused += 1
            if self.refused & (self.refused - 1) == 0:  # the 1st, 2nd, 4th, 8th ...
                log.warning("ignored an announcement: %s (%s ignored so far)", exc, self.refused)
            return None
        if self._offering.made(heard):
            return self._offering.hear(heard)
        return self._finder.hear(heard, source, certain=bool(self._secret))


def _checked(name: str) -> str:
    return url.name(name, "a service")


@atexit.register
def _close_all() -> None:
    for registry in list(_registries):
        registry.close()


_registries: weakref.WeakSet[Registry] = weakref.WeakSet()


def _unnamed(name: str, given: object) -> Any:
    """Return a time that was given by position, as in programs for 0.1.0, and warn that it needs its name.

    Raises:
        TypeError: it is not a time.
    """
    if given is not None and not isinstance(given, int | float | timedelta):
        raise TypeError(f"{given!r} is no interface; if it is a time, name it: {name}={given!r}")
    warnings.warn(f"name the {name}: {name}={given!r}", DeprecationWarning, stacklevel=3)
    return given
