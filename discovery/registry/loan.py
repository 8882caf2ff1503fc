"""Loans: the owner of a service lends it to one borrower at a time (`LoanQueue`). The borrower has a `Loan`.

The owner alone decides, because a service can only be borrowed while its owner is alive. It also keeps the queue. So
nobody polls: a borrower that waits has called the owner, and the answer comes when the loan begins.

A loan lasts as long as the connection on which it is renewed. So the kernel tells the owner at once when a borrower
dies. The `ttl` is for a borrower that hangs, and for a network that breaks. The borrower counts it from before its
request, and the owner from after the request has arrived. So the loan ends for the borrower first.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from discovery.errors import BadTime, DiscoveryError, LoanLost, RequestCanceled, ServiceNotFound, ServiceOnLoan
from discovery.remote.address import Address
from discovery.remote.client import RemoteStream
from discovery.remote.deferred import Stream
from discovery.remote.proxy import Proxy, address_of
from discovery.remote.server import Server
from discovery.tuples.entry import seconds_or_forever
from election.clock import uptime
from election.runtime.forks import fork_detector

TTL = 10.0
"""Seconds that a loan lasts after it was renewed, unless the borrower asks for another time."""
MAX_TTL = 3600.0
"""The longest time for which a borrower may ask."""
log = logging.getLogger("discovery")

if TYPE_CHECKING:
    from typing_extensions import TypeVar as _TypeVar

    T = _TypeVar("T", default=Any)  # programs of the first release write `Loan`
else:
    T = TypeVar("T")
Borrowed = tuple[Any, RemoteStream, float, Callable[[], None]]
"""A proxy or the text of a URL, the stream on which to renew the loan, the time of the last request on it, and the
function that gives the service back."""


class Lendable:
    """One service that can be borrowed.

    Args:
        service: its name.
        target: the served object, or the text of a `url=` service.
        address: the address of the object; None for a `url=` service.
        announce: announces whether the service is on loan, and returns the revision of that change.
    """

    def __init__(self, service: str, target: Any, address: Address | None, announce: Callable[[bool], int]) -> None:
        self.service, self.target, self.address, self.announce = service, target, address, announce
        self.revision = 0
        self.holder: Borrower | None = None
        self.waiting: deque[Borrower] = deque()


class LoanQueue:
    """The borrowers of our services, and those who wait for them. Others can call `borrow` and `give_back`."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._services: dict[str, Lendable] = {}
        self._lock = threading.RLock()

    def borrow(self, name: str, ttl: float, timeout: float | None) -> Borrower:
        """Return a stream for one loan.

        Its first batch, `[address, revision]`, comes when the loan begins. Whenever the borrower fetches another batch,
        `[revision]`, it renews the loan.

        Raises:
            BadTime: `ttl` is not from 0.1 to 3600 seconds, or `timeout` is no time.
            ServiceNotFound: this process lends no such service.
        """
        if not 0.1 <= seconds_or_forever(ttl) <= MAX_TTL:
            raise BadTime(f"a loan lasts from 0.1 to {MAX_TTL:g} seconds, not {ttl!r}")
        seconds = seconds_or_forever(timeout)
        with self._lock:
            if name not in self._services:
                raise ServiceNotFound(f"no {name!r} to borrow here, or no longer")
            return Borrower(self, self._services[name], ttl, seconds)

    def give_back(self, name: str, address: str) -> int:
        """End the loan with that address. Return the revision of the service, or 0 if it is not free after that."""
        with self._lock:
            service = self._services.get(name)
            if service is not None and service.holder is not None and str(service.holder.address) == address:
                self._end(service.holder)
            return service.revision if service is not None and service.holder is None else 0

    def _add(self, service: Lendable) -> None:
        with self._lock:
            self._services[service.service] = service

    def _remove(self, name: str) -> None:
        """End the loan of a service, and refuse those who wait for it."""
        with self._lock:
            if (service := self._services.pop(name, None)) is None:
                return  # Ctrl-C came before the rest was removed
            for borrower in [*service.waiting, *([service.holder] if service.holder else [])]:
                borrower.refuse(ServiceNotFound(f"{name} is offered no longer"))
            if service.holder is not None and service.holder.address is not None:
                self._server.take_back(service.holder.address, service.address)

    def _join(self, borrower: Borrower) -> None:
        with self._lock:
            borrower.service.waiting.append(borrower)
            self._next(borrower.service)

    def _next(self, service: Lendable) -> None:
        """Lend a service that is free to the borrower who has waited longest. The lock is held.

        The loan has an address of its own. Calls to the ordinary address are refused until the loan ends. The server
        decides both, under one lock.
        """
        while service.holder is None and service.waiting and self._services.get(service.service) is service:
            borrower = service.waiting.popleft()
            name = f"loan of {service.service}"
            try:  # before the loan, so that each loan has its thread, which begins when we release the lock
                threading.Thread(target=self._expire, args=(borrower,), name=name, daemon=True).start()
            except RuntimeError as exc:
                borrower.refuse(DiscoveryError(f"{service.service} cannot be lent now: {exc}"))
                continue
            service.holder = borrower
            on_loan = ServiceOnLoan(f"{service.service} is on loan")
            borrower.address = self._server.lend_alone(service.target, service.address, on_loan)
            borrower.until = uptime() + borrower.ttl
            service.revision = service.announce(True)
            borrower.answered.set()

    def _expire(self, borrower: Borrower) -> None:
        """End a loan that is not renewed in time."""
        with self._lock:  # released when the loan has begun
            pass
        while (remaining := borrower.until - uptime()) > 0:
            if borrower.over.wait(remaining):
                return
        self._end(borrower)

    def _renew(self, borrower: Borrower) -> None:
        with self._lock:
            if borrower.over.is_set() or borrower.until <= uptime():
                raise LoanLost(f"the loan of {borrower.service.service} ended, as it was not renewed in time")
            borrower.until = uptime() + borrower.ttl

    def _end(self, borrower: Borrower) -> None:
        """End a loan, or the wait for one. A second call does nothing."""
        service = borrower.service
        with self._lock:
            borrower.over.set()
            borrower.answered.set()
            if borrower in service.waiting:
                service.waiting.remove(borrower)
            if service.holder is borrower:
                assert borrower.address is not None
                self._server.take_back(borrower.address, service.address)
                service.holder = None
                self._next(service)
                if service.holder is None and self._services.get(service.service) is service:
                    service.revision = service.announce(False)


class Borrower(Stream):
    """The owner's side of one loan, or of one request that waits for it."""

    delays_shutdown = False  # withdrawing the service ends the loan

    def __init__(self, queue: LoanQueue, service: Lendable, ttl: float, timeout: float) -> None:
        self.service, self.ttl, self._queue, self._timeout = service, ttl, queue, timeout
        self.answered, self.over = threading.Event(), threading.Event()
        self.error: DiscoveryError | None = None
        self.address: Address | None = None  # that of the loan
        self.until = 0.0
        self._told = False  # whether the borrower knows that the loan has begun

    def next_batch(self) -> list[Any] | None:
        """The first time, wait for the loan. After that, renew it."""
        if self._told:
            self._queue._renew(self)
            return [self.service.revision]
        self._queue._join(self)
        self.answered.wait(min(self._timeout, threading.TIMEOUT_MAX))
        if self.over.is_set():
            raise self.error or ServiceNotFound(f"{self.service.service} is offered no longer")
        with self._queue._lock:
            if self.service.holder is not self:
                self._queue._end(self)
                raise ServiceOnLoan(f"{self.service.service} is on loan")
            self._told = True
            return [str(self.address), self.service.revision]

    def refuse(self, error: DiscoveryError) -> None:
        """End the loan. If it has not begun, the borrower gets this error."""
        self.error = error
        self.over.set()
        self.answered.set()

    def cancel(self) -> None:
        """End the loan, because the borrower has gone."""
        self._queue._end(self)


class Loan(Generic[T]):
    """A service that only you can use within the block of a `with`; made by `Registry.borrow`.

    The block gets a proxy, or the text of a `url=` service. `address` is the address during the loan. A thread renews
    the loan every third of its `ttl`. As soon as it is not certain that the loan holds, `lost` is set. Then calls are
    refused, or soon will be, and the end of the block raises `LoanLost`.
    """

    def __init__(self, name: str, ttl: float, opened: Callable[[], Borrowed]) -> None:
        self.name, self.ttl, self._open = name, ttl, opened
        self.lost = threading.Event()
        self.reason = self.address = ""
        self._until = 0.0
        self._returned, self._forked = threading.Event(), fork_detector()

    def __repr__(self) -> str:
        left = self.remaining()
        state = f"{left:.1f} s are left" if left else "over" if self.address else "not begun"
        return f"<Loan of {self.name}, {state}>"

    def remaining(self) -> float:
        """Return the seconds for which the loan certainly holds if it is not renewed; 0 if it is over."""
        remaining = self._until - uptime()
        return max(0.0, remaining) if not (self.lost.is_set() or self._returned.is_set()) else 0.0

    def __enter__(self) -> T:
        target, self._stream, asked, self._give_back = self._open()
        self.address = str(address_of(target)) if isinstance(target, Proxy) else target
        self._until = asked + 0.99 * self.ttl
        self._thread = threading.Thread(target=self._keep, name="loan", daemon=True)
        try:
            self._thread.start()
        except BaseException:  # no thread is left
            self._stream.drop()  # this ends the loan
            raise
        return cast(T, target)

    def __exit__(self, kind: object, *exc: object) -> None:
        if self._forked():
            return  # the loan is our parent's
        over = self.remaining() == 0
        self._returned.set()
        if not self.lost.is_set():
            try:
                self._give_back()
            except Exception as exc_:  # noqa: BLE001 - the owner may answer with any error, and the block has succeeded
                log.info("cannot give %s back, so its owner ends the loan: %s", self.name, exc_)
        self._stream.close()
        self._thread.join()
        self._stream.drop()
        if over and kind is None:
            raise LoanLost(f"the loan ended before the end of the block: {self.reason or 'not renewed in time'}")

    def _keep(self) -> None:
        while not self._returned.wait(self.ttl / 3):
            asked = uptime()
            try:
                if self._stream.next_batch(max(0.05, self.remaining())) is None:
                    raise RequestCanceled("its owner has closed it")
            except Exception as exc:  # noqa: BLE001 - a hostile owner may answer with any error
                if not self._returned.is_set():
                    self.reason = str(exc) or "no answer"
                    self.lost.set()
                return
            self._until = asked + 0.99 * self.ttl
