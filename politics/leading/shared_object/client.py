"""The client side of `Shared`: routes calls to whichever process currently serves the object."""

import contextlib
import math
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from discovery.errors import CallTimeout, ConnectionLost, NoSuchObject, RequestCanceled
from discovery.remote.address import Address
from discovery.remote.client import Call, Client, RemoteStream
from discovery.remote.objects import was_rejected
from election import LeasePolicy
from election.clock import SystemClock
from election.retries import LogThrottle, backoff
from election.runtime.forks import fork_detector
from election.runtime.randomness import own_random
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

WARN_AFTER_SECONDS = 1.0
"""How long a call waits for a server before it logs a warning."""
_MIN_CALL_SECONDS = 0.001
"""The timeout of a call whose deadline has just passed."""


class ServerLocation(NamedTuple):
    """The object's address in the lease record, and the fencing token of the leader that serves it."""

    address: Address
    fence: int


class LivenessConnection:
    """An idle connection to a server, which the kernel closes when either process dies.

    It tells the server when its last client has left, and lets a client notice a failover between calls.
    """

    def __init__(self, location: ServerLocation, stream: RemoteStream) -> None:
        self.location = location
        self.stream = stream
        self.failed = False
        """Set by `SharedClient.call` when a call does not reach the object, so that reconnecting backs off."""


class SharedClient:
    """Calls a shared object wherever it is served. Thread-safe."""

    def __init__(self, name: str, client: Client, policy: LeasePolicy) -> None:
        self._name = name
        self._client = client
        self._policy = policy
        self._now = SystemClock().now
        self._changed = threading.Condition()
        self._location: ServerLocation | None = None
        """The current server, from `follow`."""
        self._connection: LivenessConnection | None = None
        """The connection to that server, once `_stay_connected` has made it. Calls wait until there is one."""
        self._calls: dict[Call, ServerLocation] = {}  # in flight; no lock, as dict operations are atomic
        self._failure: BaseException | None = None
        """What calls raise after `close`. None until then."""
        self._forked: Callable[[], bool] = lambda: False
        self._log_throttle = LogThrottle(log, SystemClock())
        self.server_status = "no response from the store yet"
        """What the record says about the server, for logging."""
        self._connect_error = ""
        """Why the server is unreachable, if it is known to be."""

    def follow(self, location: ServerLocation) -> None:
        """Switch to the current server.

        Calls still waiting on the previous server are aborted. It must be hung, because a server that hands over
        gracefully responds to them first.
        """
        with self._changed:
            if location == self._location:
                return
            connection = self._connection
            self._location = location
            self._connection = None
            self._changed.notify_all()
        if connection:
            connection.stream.close()
        for call, target in list(self._calls.items()):
            if target != location:
                self._abort(call)

    def _abort(self, call: Call) -> None:
        """Cancel a call that is in flight. Its removal from `_calls` tells `_call_server` that we canceled it."""
        was_in_flight = self._calls.pop(call, None) is not None
        if was_in_flight:
            call.cancel()

    def close(self, failure: BaseException) -> None:
        """Disconnect, and make waiting and future calls raise `failure`."""
        with self._changed:
            self._failure = self._failure or failure
            connection = self._connection
            self._connection = None
            self._changed.notify_all()
        if connection:
            connection.stream.close()

    def begin(self) -> None:
        """Start a thread that stays connected to the current server until `close`."""
        self._forked = fork_detector()
        threading.Thread(target=self._stay_connected, name=f"politics-{self._name}-calls", daemon=True).start()

    def _stay_connected(self) -> None:
        tried = None  # the server of the last attempt
        failures = 0  # consecutive, at that server
        while True:
            location = self._next_location(tried, failures)
            if location is None:
                return
            if location != tried:
                self._connect_error = ""
                failures = 0
            tried = location
            try:
                stream = self._client.stream(location.address, "attend", within=self._policy.renew_every)
            except Exception as exc:  # noqa: BLE001 - whatever listens there may send any error
                self._connect_error = f", but is unreachable: {exc}" if isinstance(exc, ConnectionLost) else ""
                log.debug("%s: not served at %s: %s", self._name, location.address, exc)
                failures += 1
                continue
            connection = LivenessConnection(location, stream)
            if self._activate(connection):
                with contextlib.suppress(Exception):
                    stream.next_batch()  # returns when either side disconnects
                self._deactivate(connection)
            stream.drop()
            if connection.failed:  # a caller's thread has closed the connection, because its call failed
                failures += 1
            else:
                failures = 0

    def _next_location(self, tried: ServerLocation | None, failures: int) -> ServerLocation | None:
        """Return the server to connect to, backing off if it has failed before. Return None after `close`."""
        with self._changed:
            if failures:
                pause = backoff(
                    failures, own_random.random(), first=self._policy.poll, longest=self._policy.renew_every
                )
                self._changed.wait_for(lambda: self._failure or self._location != tried, pause)
            self._changed.wait_for(lambda: self._failure or self._location)
            return None if self._failure else self._location

    def _activate(self, connection: LivenessConnection) -> bool:
        """Make a connection available to calls. Return False if the server has changed in the meantime."""
        with self._changed:
            if self._failure or self._location != connection.location:
                return False
            self._connection = connection
            self._log_throttle.clear()
            self._changed.notify_all()
            return True

    def _deactivate(self, connection: LivenessConnection) -> None:
        with self._changed:
            if self._connection is connection:
                self._connection = None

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
        deadline = math.inf if within is None else self._now() + within
        while True:
            connection = self._wait_for_server(deadline)
            try:
                return self._call_server(connection, [method, list(args), dict(kwargs or {})], deadline)
            except ConnectionLost as exc:
                if exc.maybe_executed:
                    message = f"{exc}. {method} may have been executed, so it was not retried"
                    raise type(exc)(message, maybe_executed=True, value=exc.value) from exc
            except NoSuchObject as exc:
                if not was_rejected(exc, connection.location.address.object_id):
                    raise  # raised by the object itself
            # The call was certainly not executed. Close the connection, and retry once `_stay_connected` has a new one.
            connection.failed = True
            self._deactivate(connection)
            connection.stream.close()

    def _wait_for_server(self, deadline: float) -> LivenessConnection:
        """Wait for a server until the deadline, logging why there is none."""
        started_at = self._now()
        while True:
            if self._forked() and not self._connection:  # the connecting thread exists only in the parent
                raise RequestCanceled(
                    f"{self._name!r} was shared before this process was forked. Enter a new Shared here"
                )
            with self._changed:
                timeout = min(deadline - self._now(), WARN_AFTER_SECONDS)
                self._changed.wait_for(lambda: bool(self._connection or self._failure), max(0.0, timeout))
                if self._failure:
                    raise self._failure.with_traceback(None)  # it may be raised many times
                if self._connection:
                    return self._connection
            if self._now() >= deadline:
                raise CallTimeout(f"Timed out waiting for a process to serve {self._name!r}")
            server_status = self.server_status + self._connect_error
            if self._now() >= started_at + WARN_AFTER_SECONDS and self._log_throttle.due(server_status):
                log.warning("%s: waiting for a server: %s", self._name, server_status)

    def _call_server(self, connection: LivenessConnection, arguments: list[Any], deadline: float) -> Any:
        address = connection.location.address
        within = None
        if deadline < math.inf:
            within = max(_MIN_CALL_SECONDS, deadline - self._now())
        call = Call(self._client, address, "call", arguments, within=within)
        self._calls[call] = connection.location
        try:
            if self._location != connection.location:  # `follow` may have missed this call
                self._abort(call)
            result = call.result()
            if call.held:  # the server commits this result, such as a taken tuple, only once we acknowledge it
                call.confirm()
            return result
        except RequestCanceled:
            if call in self._calls:  # `_abort` would have removed it
                raise  # raised by the object itself
            message = f"{address.host}:{address.port} did not respond, and another process has taken over"
            raise ConnectionLost(message, maybe_executed=True) from None
        finally:
            self._calls.pop(call, None)
