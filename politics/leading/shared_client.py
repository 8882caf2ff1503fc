"""The calling side of a shared object: calls go to whichever process serves it now."""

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
"""Seconds for which a call waits for a server before it logs that."""


class Place(NamedTuple):
    """Where the object is served, as the lease's record says, and the fence of the leader that serves it."""

    address: Address
    fence: int


class Attendance:
    """Our connection to one server, on which nothing is sent. The kernel ends it when either process dies.

    So the server knows when its last client has gone, and a client looks for the next server also between two calls.
    """

    def __init__(self, place: Place, stream: RemoteStream) -> None:
        self.place, self.stream = place, stream
        self.failed = False
        """Whether a call has failed although this connection lasted."""


class SharedCalls:
    """Calls the object of a name, wherever it is served. Any thread may use this.

    Args:
        name: what is shared.
        client: makes the calls.
        policy: the timings of the lease.
    """

    def __init__(self, name: str, client: Client, policy: LeasePolicy) -> None:
        self._name, self._client, self._policy = name, client, policy
        self._now = SystemClock().now
        self._news = threading.Condition()
        self._place: Place | None = None
        self._attendance: Attendance | None = None
        self._calls: dict[Call, Place] = {}  # those that wait for an answer; each step on a dict is atomic
        self._failure: BaseException | None = None
        self._forked: Callable[[], bool] = lambda: False
        self._trouble = LogThrottle(log, SystemClock())
        self.rumour = "the store has not yet said who"
        """What the record says, for the log."""
        self._silence = ""
        """Why we cannot connect to where it is served; empty if we can, or do not know."""

    def hear(self, place: Place) -> None:
        """Take note of where the object is served now.

        The process that served it before does not any more. Calls that still wait there end: that process hangs, since
        one that hands over answers them first.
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
        """End what `begin` began, and let every call from now on, and those that wait for a server, raise `failure`."""
        with self._news:
            self._failure = self._failure or failure
            attendance, self._attendance = self._attendance, None
            self._news.notify_all()
        if attendance:
            attendance.stream.close()

    def begin(self) -> None:
        """Keep a connection to the server of the object, wherever that is, until `close`. A thread does this."""
        self._forked = fork_detector()
        threading.Thread(target=self._keep, name=f"politics-{self._name}-calls", daemon=True).start()

    def _keep(self) -> None:
        tried, failures = None, 0
        while place := self._next(tried, failures):
            self._silence = self._silence if place == tried else ""
            tried, failures = place, failures + 1 if place == tried else 1
            try:
                stream = self._client.stream(place.address, "attend", within=self._policy.renew_every)
            except Exception as exc:  # noqa: BLE001 - the program at that address may answer with any error
                self._silence = f", and does not answer: {exc}" if isinstance(exc, ConnectionLost) else ""
                log.debug("%s: not served at %s: %s", self._name, place.address, exc)
                continue
            attendance = Attendance(place, stream)
            if self._arrive(attendance):
                with contextlib.suppress(Exception):
                    stream.next_batch()  # returns when either side ends it
                self._lose(attendance)
            stream.drop()
            failures = failures if attendance.failed else 0

    def _next(self, tried: Place | None, failures: int) -> Place | None:
        """Return where to connect to, after a pause if that has failed there before; None after `close`."""
        with self._news:
            if failures:
                pause = backoff(failures, random.random(), first=self._policy.poll, longest=self._policy.renew_every)
                self._news.wait_for(lambda: self._failure or self._place != tried, pause)
            self._news.wait_for(lambda: self._failure or self._place)
            return None if self._failure else self._place

    def _arrive(self, attendance: Attendance) -> bool:
        """Let calls use this connection; return False if the object is served elsewhere by now."""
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
        """Call a method of the object, again as long as it is certain that nobody has executed the call.

        A `Proxy` calls this. Its address is of no use, since the object moves.

        Raises:
            ConnectionLost: the server has gone, and may have executed it.
            CallTimeout: there was no answer `within` so many seconds.
        """
        end = math.inf if within is None else self._now() + within
        while True:
            attendance = self._reach(end)
            try:
                return self._answer(attendance, [method, list(args), dict(kwargs or {})], end)
            except ConnectionLost as exc:
                if exc.maybe_executed:
                    text = f"{exc}; {method} may have been executed there, so it was not called again"
                    raise type(exc)(text, maybe_executed=True, value=exc.value) from exc
            except NoSuchObject as exc:
                if not is_not_served(exc, attendance.place.address.object_id):
                    raise  # the object itself has raised it
            attendance.failed = True
            self._lose(attendance)
            attendance.stream.close()

    def _reach(self, end: float) -> Attendance:
        """Wait for a server until `end`, and log what we wait for."""
        begun = self._now()
        while True:
            if self._forked() and not self._attendance:  # the thread is our parent's
                raise RequestCanceled(f"{self._name!r} was shared before this process was forked: share it here, too")
            with self._news:
                found: Callable[[], object] = lambda: self._attendance or self._failure  # noqa: E731
                self._news.wait_for(found, max(0.0, min(end - self._now(), QUIET)))
                if self._failure:
                    raise self._failure.with_traceback(None)  # it may be raised many times
                if self._attendance:
                    return self._attendance
            if self._now() >= end:
                raise CallTimeout(f"nobody has served {self._name!r} in time")
            rumour = self.rumour + self._silence
            if self._now() >= begun + QUIET and self._trouble.due(rumour):
                log.warning("%s: waiting for a process that serves it: %s", self._name, rumour)

    def _answer(self, attendance: Attendance, arguments: list[Any], end: float) -> Any:
        address, within = attendance.place.address, None if end == math.inf else max(0.001, end - self._now())
        call = Call(self._client, address, "call", arguments, within=within)
        self._calls[call] = attendance.place
        try:
            if self._place != attendance.place:  # `hear` may not have seen this call
                self._end(call)
            answer = call.result()
            if call.held:
                call.confirm()
            return answer
        except RequestCanceled:
            if call in self._calls:
                raise  # the object itself has raised it
            text = f"{address.host}:{address.port} has not answered, and another process serves now"
            raise ConnectionLost(text, maybe_executed=True) from None
        finally:
            self._calls.pop(call, None)
