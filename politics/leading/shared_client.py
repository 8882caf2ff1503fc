"""The client side of `Shared`: routes calls to whichever process currently serves the object."""

from __future__ import annotations

import contextlib
import logging
import math
import random
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from discovery.errors import CallTimeout, ConnectionLost, NoSuchObject, RequestCanceled
from discovery.remote.address import Address
from discovery.remote.client import Call, Client, RemoteStream
from election import LeasePolicy
from election.clock import SystemClock
from election.retries import LogThrottle, backoff
from election.runtime.forks import fork_detector
from politics.leading.shared_server import is_not_served

log = logging.getLogger("politics")

QUIET = 1.0
"""How long a call waits for a server before it logs a warning."""


class Place(NamedTuple):
    """The object's address in the lease record, and the fencing token of the leader that serves it."""

    address: Address
    fence: int


class Attendance:
    """An idle connection to a server, which the kernel closes when either process dies.

    It tells the server when its last client has left, and lets a client notice a failover between calls.
    """

    def __init__(self, place: Place, stream: RemoteStream) -> None:
        self.place, self.stream = place, stream
        self.failed = False
        """Whether a call failed while this connection was open."""


class SharedCalls:
    """Calls a shared object wherever it is served. Thread-safe."""

    def __init__(self, name: str, client: Client, policy: LeasePolicy) -> None:
        self._name, self._client, self._policy = name, client, policy
        self._now = SystemClock().now
        self._news = threading.Condition()
        self._place: Place | None = None
        self._attendance: Attendance | None = None
        self._calls: dict[Call, Place] = {}  # in flight; no lock, as dict operations are atomic
        self._failure: BaseException | None = None
        self._forked: Callable[[], bool] = lambda: False
        self._trouble = LogThrottle(log, SystemClock())
        self.rumour = "no response from the store yet"
        """What the record says about the server, for logging."""
        self._silence = ""
        """Why the server is unreachable, if it is known to be."""

    def hear(self, place: Place) -> None:
        """Switch to the current server.

        Calls still waiting on the previous server are aborted. It must be hung, because a server that hands over
        gracefully responds to them first.
        """
        with self._news:
            if place == self._place:
                return
            self._place, attendance, self._attendance = place, self._attendance, None
            self._news.notify_all()
        if attendance:
            attendance.stream.close()
        for call, where in list(self._calls.items()):
            if where != place:
                self._end(call)

    def _end(self, call: Call) -> None:
        if self._calls.pop(call, None):
            call.cancel()

    def close(self, failure: BaseException) -> None:
        """Disconnect, and make waiting and future calls raise `failure`."""
        with self._news:
            self._failure = self._failure or failure
            attendance, self._attendance = self._attendance, None
            self._news.notify_all()
        if attendance:
            attendance.stream.close()

    def begin(self) -> None:
        """Start a thread that stays connected to the current server until `close`."""
        self._forked = fork_detector()
        threading.Thread(target=self._keep, name=f"politics-{self._name}-calls", daemon=True).start()

    def _keep(self) -> None:
        tried, failures = None, 0
        while place := self._next(tried, failures):
            self._silence = self._silence if place == tried else ""
            tried, failures = place, failures + 1 if place == tried else 1
            try:
                stream = self._client.stream(place.address, "attend", within=self._policy.renew_every)
            except Exception as exc:  # noqa: BLE001 - whatever listens there may send any error
                self._silence = f", but is unreachable: {exc}" if isinstance(exc, ConnectionLost) else ""
                log.debug("%s: not served at %s: %s", self._name, place.address, exc)
                continue
            attendance = Attendance(place, stream)
            if self._arrive(attendance):
                with contextlib.suppress(Exception):
                    stream.next_batch()  # returns when either side disconnects
                self._lose(attendance)
            stream.drop()
            failures = failures if attendance.failed else 0

    def _next(self, tried: Place | None, failures: int) -> Place | None:
        """Return the server to connect to, backing off if it has failed before. Return None after `close`."""
        with self._news:
            if failures:
                pause = backoff(failures, random.random(), first=self._policy.poll, longest=self._policy.renew_every)
                self._news.wait_for(lambda: self._failure or self._place != tried, pause)
            self._news.wait_for(lambda: self._failure or self._place)
            return None if self._failure else self._place

    def _arrive(self, attendance: Attendance) -> bool:
        """Make a connection available to calls. Return False if the server has changed in the meantime."""
        with self._news:
            if self._failure or self._place != attendance.place:
                return False
            self._attendance = attendance
            self._trouble.clear()
            self._news.notify_all()
            return True

    def _lose(self, attendance: Attendance) -> None:
        with self._news:
            if self._attendance is attendance:
                self._attendance = None

    def call(
        self,
        _address: Address,
        method: str,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        *,
        within: float | None = None,
    ) -> Any:
        """Call a method of the object, retrying as long as the call was certainly not executed.

        `Proxy` calls this. Its address is ignored, because the object moves.

        Raises:
            ConnectionLost: the server is gone and may have executed the call.
            CallTimeout: there was no response within the timeout.
        """
        end = math.inf if within is None else self._now() + within
        while True:
            attendance = self._reach(end)
            try:
                return self._answer(attendance, [method, list(args), dict(kwargs or {})], end)
            except ConnectionLost as exc:
                if exc.maybe_executed:
                    text = f"{exc}. {method} may have been executed, so it was not retried"
                    raise type(exc)(text, maybe_executed=True, value=exc.value) from exc
            except NoSuchObject as exc:
                if not is_not_served(exc, attendance.place.address.object_id):
                    raise  # raised by the object itself
            attendance.failed = True
            self._lose(attendance)
            attendance.stream.close()

    def _reach(self, end: float) -> Attendance:
        """Wait for a server until the deadline, logging why there is none."""
        begun = self._now()
        while True:
            if self._forked() and not self._attendance:  # the connecting thread exists only in the parent
                raise RequestCanceled(
                    f"{self._name!r} was shared before this process was forked. Enter a new Shared here"
                )
            with self._news:
                found: Callable[[], object] = lambda: self._attendance or self._failure  # noqa: E731
                self._news.wait_for(found, max(0.0, min(end - self._now(), QUIET)))
                if self._failure:
                    raise self._failure.with_traceback(None)  # it may be raised many times
                if self._attendance:
                    return self._attendance
            if self._now() >= end:
                raise CallTimeout(f"Timed out waiting for a process to serve {self._name!r}")
            rumour = self.rumour + self._silence
            if self._now() >= begun + QUIET and self._trouble.due(rumour):
                log.warning("%s: waiting for a server: %s", self._name, rumour)

    def _answer(self, attendance: Attendance, arguments: list[Any], end: float) -> Any:
        address, within = attendance.place.address, None if end == math.inf else max(0.001, end - self._now())
        call = Call(self._client, address, "call", arguments, within=within)
        self._calls[call] = attendance.place
        try:
            if self._place != attendance.place:  # `hear` may have missed this call
                self._end(call)
            answer = call.result()
            if call.held:
                call.confirm()
            return answer
        except RequestCanceled:
            if call in self._calls:
                raise  # raised by the object itself
            text = f"{address.host}:{address.port} did not respond, and another process has taken over"
            raise ConnectionLost(text, maybe_executed=True) from None
        finally:
            self._calls.pop(call, None)
