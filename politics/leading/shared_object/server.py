"""The server side of `Shared`: accepts calls only while the lease is valid, and tracks connected clients."""

import threading
from collections.abc import Mapping, Sequence
from typing import Any

from discovery.errors import NoSuchObject
from discovery.remote import objects
from discovery.remote.objects import rejection
from discovery.remote.serving.deferred import Stream
from election import LeaseTerm
from election.clock import SystemClock
from election.values.plurals import counted
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

_DISCONNECT_SECONDS = 0.1
"""How long the serving process's own client gets to disconnect."""


class ServingTerm:
    """Serves the object for one term. Thread-safe.

    Args:
        term: the lease, which guarantees that no other process serves the object.
        target: the object.
        object_id: the ID that clients call. An error that contains it means that the call was not executed.
    """

    def __init__(self, term: LeaseTerm, target: Any, object_id: str) -> None:
        self._term = term
        self._target = target
        self._id = object_id
        self._changed = threading.Condition()
        self._running = 0
        self._clients: set[ClientStream] = set()
        self._closed = False
        self._now = SystemClock().now
        self._started_at = self._now()

    def call(self, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call a public method of the object.

        Raises:
            NoSuchObject: the term has ended; see `not_served`.
        """
        with self._changed:
            if self._closed or not self._term.valid:
                raise not_served(self._id)
            self._running += 1
        try:
            return objects.method(self._target, method)(*args, **kwargs)
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()

    def attend(self) -> ClientStream:
        """Register a client, and return a stream that lasts until it leaves or the term ends. Raises like `call`."""
        client = ClientStream(self)
        with self._changed:
            if self._closed or not self._term.valid:
                raise not_served(self._id)
            self._clients.add(client)
        return client

    def leave(self, client: ClientStream) -> None:
        """Unregister a client."""
        with self._changed:
            self._clients.discard(client)
            self._changed.notify_all()

    def wait_until_alone(self, connect_window: float) -> None:
        """Block until all clients have disconnected or the term ends.

        Otherwise a shared task queue would disappear as soon as its server found it empty, and the next leader would
        create and fill a new one.

        Args:
            connect_window: seconds from the start of the term during which clients may still arrive.
        """
        with self._changed:
            remaining = self._started_at + connect_window - self._now()
            self._changed.wait_for(lambda: self._closed, max(remaining, _DISCONNECT_SECONDS))
            if self._clients and not self._closed:
                log.info("%s: serving until the other clients have finished", self._term.name)
            self._changed.wait_for(lambda: self._closed or not self._clients)

    def close(self, grace: float) -> None:
        """Reject new calls, and wait for running ones until `grace` seconds pass or the term expires."""
        with self._changed:
            self._closed = True
            clients = tuple(self._clients)
            deadline = self._now() + grace
            self._changed.notify_all()
        for client in clients:
            client.cancel()
        with self._changed:
            while self._running:
                remaining = min(deadline - self._now(), self._term.remaining())
                if remaining <= 0:
                    break
                self._changed.wait(remaining)
            running = self._running
        if running:
            message = "%s: still running %s, and the next leader may already be serving"
            log.warning(message, self._term.name, counted(running, "call"))


class ClientStream(Stream):
    """A connected client. The kernel closes its connection if it dies."""

    def __init__(self, serving: ServingTerm) -> None:
        self._serving = serving
        self._closed = threading.Event()

    def next_batch(self) -> None:
        """Block until the client leaves or the term ends."""
        self._closed.wait()

    def cancel(self) -> None:
        """End the stream."""
        self._closed.set()
        self._serving.leave(self)


class SharedEndpoint:
    """The RPC interface of a shared object. Its address is the same in every term of this process.

    Each call checks the term on its own thread. Otherwise a process that was paused would execute queued calls before
    another thread noticed the expiry. Method names are the wire protocol, shared with other versions.
    """

    def __init__(self, object_id: str) -> None:
        self.object_id = object_id
        self.serving: ServingTerm | None = None
        """The current term, or None while this process is not serving."""

    def attend(self) -> Stream:
        """See `ServingTerm.attend`."""
        return self._current().attend()

    def call(self, method: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
        """See `ServingTerm.call`."""
        return self._current().call(method, args, kwargs)

    def _current(self) -> ServingTerm:
        serving = self.serving  # read once, because the campaign thread may clear it
        if serving is None:
            raise not_served(self.object_id)
        return serving


def not_served(object_id: str) -> NoSuchObject:
    """Return the error which tells a client that its call was not executed and can go to the next leader."""
    return rejection(object_id, f"The shared object is no longer served as {object_id!r}")
