"""The serving side of a shared object: until when it may be called, and which clients are connected."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping, Sequence
from typing import Any

from discovery.errors import NoSuchObject
from discovery.remote import objects
from discovery.remote.deferred import Stream
from election import LeaseTerm
from election.clock import SystemClock

log = logging.getLogger("politics")


class Serving:
    """One term in which this process serves the object. Any thread may use this.

    Args:
        term: proves that nobody else serves it.
        target: the object.
        object_id: under which others call us. An error that names it says that nothing was executed.
    """

    def __init__(self, term: LeaseTerm, target: Any, object_id: str) -> None:
        self._term, self._target, self._id = term, target, object_id
        self._news = threading.Condition()
        self._running = 0
        self._there: set[Presence] = set()
        self._closed = False
        self._now = SystemClock().now
        self._begun = self._now()

    def call(self, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call a public method of the object.

        Raises:
            NoSuchObject: it is not served here any more. The message has our id.
        """
        with self._news:
            if self._closed or not self._term.valid:
                raise not_served(self._id)
            self._running += 1
        try:
            return objects.method(self._target, method)(*args, **kwargs)
        finally:
            with self._news:
                self._running -= 1
                self._news.notify_all()

    def attend(self) -> Presence:
        """Return a stream that ends when the client or this term does; raise as `call` does."""
        presence = Presence(self)
        with self._news:
            if self._closed or not self._term.valid:
                raise not_served(self._id)
            self._there.add(presence)
        return presence

    def leave(self, presence: Presence) -> None:
        """Take note that a client has gone."""
        with self._news:
            self._there.discard(presence)
            self._news.notify_all()

    def wait_until_alone(self, settle: float) -> None:
        """Return when no client is connected any more, or when this term is over.

        Let several processes take tasks from a queue that they share. If the process that serves the queue ended as
        soon as it is empty, the next leader would make a new queue, and fill it again.

        Args:
            settle: seconds from the beginning of the term in which others may still hear of us and come.
        """
        with self._news:
            remaining = self._begun + settle - self._now()
            # Our own client needs a moment to leave, too.
            self._news.wait_for(lambda: self._closed, max(remaining, 0.1))
            if self._there and not self._closed:
                log.info("%s: is served here until the other clients have returned", self._term.name)
            self._news.wait_for(lambda: self._closed or not self._there)

    def close(self, grace: float) -> None:
        """Refuse calls from now on, and wait for those that run: `grace` seconds at most, and while the term lasts."""
        with self._news:
            self._closed, there, until = True, tuple(self._there), self._now() + grace
            self._news.notify_all()
        for presence in there:
            presence.cancel()
        with self._news:
            while self._running and (remaining := min(until - self._now(), self._term.remaining())) > 0:
                self._news.wait(remaining)
            running = self._running
        if running:
            text = "%s: %d calls still run here, and the next process may serve already"
            log.warning(text, self._term.name, running)


class Presence(Stream):
    """A client of the object. It counts as present while its connection lasts, which the kernel ends if it dies."""

    def __init__(self, serving: Serving) -> None:
        self._serving, self._over = serving, threading.Event()

    def next_batch(self) -> None:
        """Return when the client or the term has ended."""
        self._over.wait()

    def cancel(self) -> None:
        """End the stream."""
        self._over.set()
        self._serving.leave(self)


class SharedEndpoint:
    """What other processes may call. It has the same address in all terms in which this process serves.

    Each call asks first, in its own thread, whether the term is valid. A process that was paused would otherwise
    execute what has arrived meanwhile, before another thread could end the service.

    Args:
        object_id: its id on our server.
    """

    def __init__(self, object_id: str) -> None:
        self.object_id = object_id
        self.serving: Serving | None = None
        """The present term; None while this process does not serve."""

    def attend(self) -> Stream:
        """See `Serving.attend`."""
        return self._current().attend()

    def call(self, method: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
        """See `Serving.call`."""
        return self._current().call(method, args, kwargs)

    def _current(self) -> Serving:
        if (serving := self.serving) is None:
            raise not_served(self.object_id)
        return serving


def not_served(object_id: str) -> NoSuchObject:
    """Return the error that lets a caller go on to the next process: nothing was executed.

    It names the id, as the error for an unknown id does. The id is random, so no error of the object is taken for it.
    """
    return NoSuchObject(f"the shared object is not served as {object_id!r} any more")


def is_not_served(error: NoSuchObject, object_id: str) -> bool:
    """Return whether an error says that the shared object is not served. If not, the object itself has raised it."""
    return repr(object_id) in str(error)
