"""Exclusive use of a service: `LoanQueue` is the owner's side, and `Loan` is the borrower's.

The owner alone grants loans, since a service is only usable while its owner is alive. A waiting borrower does not poll:
its request blocks until the loan starts.

A loan is tied to the connection that renews it, so the owner notices immediately when a borrower dies. The `ttl` covers
hung borrowers and network partitions. The borrower counts it from before sending a request, and the owner from after
receiving it, so the loan always expires for the borrower first.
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
from election.validation import check_number

DEFAULT_TTL_SECONDS = 10.0
MAX_TTL_SECONDS = 3600.0
log = logging.getLogger("discovery")

if TYPE_CHECKING:
    from typing_extensions import TypeVar as _TypeVar

    T = _TypeVar("T", default=Any)  # keeps a bare `Loan` annotation valid
else:
    T = TypeVar("T")
Borrowed = tuple[Any, RemoteStream, float, Callable[[], None]]
"""The proxy or URL, the renewal stream, the time of the last request on it, and a function that returns the loan."""


class Lendable:
    """The loan state of one service.

    Args:
        service: the service name.
        target: the served object, or the URL of a `url=` service.
        address: the object's address, or None for a `url=` service.
        announce: publishes whether the service is on loan, and returns the new revision.
    """

    def __init__(self, service: str, target: Any, address: Address | None, announce: Callable[[bool], int]) -> None:
        self.service, self.target, self.address, self.announce = service, target, address, announce
        self.revision = 0
        self.holder: Borrower | None = None
        self.waiting: deque[Borrower] = deque()


class LoanQueue:
    """Grants loans of this process's services in FIFO order. `borrow` and `give_back` are called remotely."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._services: dict[str, Lendable] = {}
        self._lock = threading.RLock()

    def borrow(self, name: str, ttl: float, timeout: float | None) -> Borrower:
        """Return the stream for one loan.

        The first batch, `[address, revision]`, arrives when the loan starts. Fetching each further batch, `[revision]`,
        renews the loan.

        Raises:
            BadTime: `ttl` is not from 0.1 to 3600 seconds, or `timeout` is invalid.
            ServiceNotFound: this process does not provide the service.
        """
        check_number(ttl, "ttl", minimum=0.1, maximum=MAX_TTL_SECONDS, error=BadTime)
        seconds = seconds_or_forever(timeout)
        with self._lock:
            if name not in self._services:
                raise ServiceNotFound(f"{name!r} is not registered with this provider")
            return Borrower(self, self._services[name], ttl, seconds)

    def give_back(self, name: str, address: str) -> int:
        """End the loan at `address`. Return the service's revision if it is now free, otherwise 0."""
        with self._lock:
            service = self._services.get(name)
            if service is not None and service.holder is not None and str(service.holder.address) == address:
                self._end(service.holder)
            return service.revision if service is not None and service.holder is None else 0

    def _add(self, service: Lendable) -> None:
        with self._lock:
            self._services[service.service] = service

    def _remove(self, name: str) -> None:
        """End a service's loan and reject its waiting borrowers."""
        with self._lock:
            if (service := self._services.pop(name, None)) is None:
                return  # an earlier removal was interrupted by Ctrl-C
            for borrower in [*service.waiting, *([service.holder] if service.holder else [])]:
                borrower.reject(ServiceNotFound(f"{name} is no longer registered"))
            if service.holder is not None and service.holder.address is not None:
                self._server.take_back(service.holder.address, service.address)

    def _enqueue(self, borrower: Borrower) -> None:
        with self._lock:
            borrower.service.waiting.append(borrower)
            self._lend_to_next(borrower.service)

    def _lend_to_next(self, service: Lendable) -> None:
        """Lend a free service to the first waiting borrower. The caller holds the lock.

        The loan gets a dedicated address, and calls to the regular address are rejected until it ends. The server makes
        both changes atomically.
        """
        while service.holder is None and service.waiting and self._services.get(service.service) is service:
            borrower = service.waiting.popleft()
            name = f"loan of {service.service}"
            try:  # start the expiry thread first, so that no loan is ever granted without one
                threading.Thread(target=self._expire, args=(borrower,), name=name, daemon=True).start()
            except RuntimeError as exc:
                borrower.reject(DiscoveryError(f"{service.service} cannot be lent now: {exc}"))
                continue
            service.holder = borrower
            on_loan = ServiceOnLoan(f"{service.service} is on loan")
            borrower.address = self._server.lend_alone(service.target, service.address, on_loan)
            borrower.expires = uptime() + borrower.ttl
            service.revision = service.announce(True)
            borrower.answered.set()

    def _expire(self, borrower: Borrower) -> None:
        """End a loan that is not renewed in time."""
        with self._lock:  # wait until the loan has been granted
            pass
        while (remaining := borrower.expires - uptime()) > 0:
            if borrower.ended.wait(remaining):
                return
        self._end(borrower)

    def _renew(self, borrower: Borrower) -> None:
        with self._lock:
            if borrower.ended.is_set() or borrower.expires <= uptime():
                raise LoanLost(f"The loan of {borrower.service.service} was not renewed in time")
            borrower.expires = uptime() + borrower.ttl

    def _end(self, borrower: Borrower) -> None:
        """End a loan or a pending request. Idempotent."""
        service = borrower.service
        with self._lock:
            borrower.ended.set()
            borrower.answered.set()
            if borrower in service.waiting:
                service.waiting.remove(borrower)
            if service.holder is borrower:
                assert borrower.address is not None
                self._server.take_back(borrower.address, service.address)
                service.holder = None
                self._lend_to_next(service)
                if service.holder is None and self._services.get(service.service) is service:
                    service.revision = service.announce(False)


class Borrower(Stream):
    """The owner's record of one loan or pending request."""

    delays_shutdown = False  # withdrawing the service ends the loan

    def __init__(self, queue: LoanQueue, service: Lendable, ttl: float, timeout: float) -> None:
        self.service, self.ttl, self._queue, self._timeout = service, ttl, queue, timeout
        self.answered, self.ended = threading.Event(), threading.Event()
        self.error: DiscoveryError | None = None
        self.address: Address | None = None  # the loan's dedicated address
        self.expires = 0.0
        self._granted = False  # whether the first batch has been sent

    def next_batch(self) -> list[Any] | None:
        """Wait for the loan on the first call, and renew it on later calls."""
        if self._granted:
            self._queue._renew(self)
            return [self.service.revision]
        self._queue._enqueue(self)
        self.answered.wait(min(self._timeout, threading.TIMEOUT_MAX))
        if self.ended.is_set():
            raise self.error or ServiceNotFound(f"{self.service.service} is no longer registered")
        with self._queue._lock:
            if self.service.holder is not self:
                self._queue._end(self)
                raise ServiceOnLoan(f"{self.service.service} is on loan")
            self._granted = True
            return [str(self.address), self.service.revision]

    def reject(self, error: DiscoveryError) -> None:
        """End the loan. If it has not started, the borrower gets `error`."""
        self.error = error
        self.ended.set()
        self.answered.set()

    def cancel(self) -> None:
        """End the loan because the borrower has disconnected."""
        self._queue._end(self)


class Loan(Generic[T]):
    """A context manager for exclusive use of a service. Created by `Registry.borrow`.

    Entering it returns a proxy, or the URL of a `url=` service. A thread renews the loan every third of its `ttl`.

    Attributes:
        address: the service's address during the loan.
        lost: set when a renewal fails. Calls are then rejected, or soon will be, and the block raises `LoanLost`.
        reason: why the loan was lost.
    """

    def __init__(self, name: str, ttl: float, opened: Callable[[], Borrowed]) -> None:
        self.name, self.ttl, self._open = name, ttl, opened
        self.lost = threading.Event()
        self.reason = self.address = ""
        self._expires = 0.0
        self._returned, self._forked = threading.Event(), fork_detector()

    def __repr__(self) -> str:
        left = self.remaining()
        state = f"{left:.1f} s left" if left else "ended" if self.address else "not started"
        return f"<Loan of {self.name}, {state}>"

    def remaining(self) -> float:
        """Return the seconds for which the loan is guaranteed without another renewal, or 0 if it has ended."""
        remaining = self._expires - uptime()
        return max(0.0, remaining) if not (self.lost.is_set() or self._returned.is_set()) else 0.0

    def __enter__(self) -> T:
        target, self._stream, requested_at, self._give_back = self._open()
        self.address = str(address_of(target)) if isinstance(target, Proxy) else target
        self._expires = requested_at + 0.99 * self.ttl
        self._thread = threading.Thread(target=self._renew_until_returned, name="loan", daemon=True)
        try:
            self._thread.start()
        except BaseException:  # out of threads
            self._stream.drop()  # this ends the loan
            raise
        return cast(T, target)

    def __exit__(self, kind: object, *exc: object) -> None:
        if self._forked():
            return  # the loan belongs to the parent process
        ended = self.remaining() == 0
        self._returned.set()
        if not self.lost.is_set():
            try:
                self._give_back()
            except Exception as error:  # noqa: BLE001 - a remote error must not fail a block that succeeded
                log.info("cannot return %s; its owner will end the loan: %s", self.name, error)
        self._stream.close()
        self._thread.join()
        self._stream.drop()
        if ended and kind is None:
            raise LoanLost(f"The loan ended before the block did: {self.reason or 'not renewed in time'}")

    def _renew_until_returned(self) -> None:
        while not self._returned.wait(self.ttl / 3):
            requested_at = uptime()
            try:
                if self._stream.next_batch(max(0.05, self.remaining())) is None:
                    raise RequestCanceled("its owner has closed it")
            except Exception as exc:  # noqa: BLE001 - an untrusted owner can raise any error
                if not self._returned.is_set():
                    self.reason = str(exc) or "no response"
                    self.lost.set()
                return
            self._expires = requested_at + 0.99 * self.ttl
