"""Change notifications through pub/sub. Each swap publishes on the channel that has the name of its key.

A stream subscribes to the channel of each watched cell. If the user may not do that, it subscribes to a pattern
instead, and every write to any cell on the server then wakes its thread.

The listener thread spends its time waiting for the socket, and waking it would take two more file descriptors for each
store. So while it waits, the thread that adds a watch sends the command itself.
"""

import functools
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Iterator
from selectors import EVENT_READ, BaseSelector

from redis.connection import Connection
from redis.exceptions import ResponseError

from election.errors import StoreUnavailable
from election.runtime.greenlets import real_threads
from election.runtime.signals import suppress_failure
from election.stores.connections.idle_connection import new_selector
from election.stores.connections.notifications import HintStream, shut_down
from election.stores.redis.connection import ERRORS
from election.stores.redis.permissions import may_subscribe, remember_if_refusal

PING_SECONDS = 1.0
"""Time without a notification after which the subscriber pings the server."""
MAX_COMMANDS_PER_SEND = 50
"""This many fit in an empty socket buffer. Their responses wake the listener thread, which sends the next ones."""


class Subscription(HintStream):
    """Streams the names of changed cells over a connection of its own.

    Args:
        new_connection: returns a connection to the master.
        prefix: what precedes a cell's name in its channel.
    """

    def __init__(self, new_connection: Callable[[], Connection], prefix: bytes) -> None:
        self._new_connection = new_connection
        self._prefix = prefix
        self._closed = False
        self._socket: socket.socket | None = None
        """The connection's socket, while the listener thread may wait for it."""
        self._uses_pattern = False
        self._changes = deque[tuple[bytes, bytes]]()
        """The `SUBSCRIBE` and `UNSUBSCRIBE` commands that are still to be sent."""
        self._unconfirmed = 0
        """How many of those commands have been sent, and have no response yet."""
        self._send_while_waiting: Callable[[], None] | None = None
        """Sends the changes. It is only set while the listener thread waits for a message."""
        self._lock = threading.Lock()
        """Keeps the listener thread from resuming during that call."""

    def __iter__(self) -> Iterator[list[str] | None]:
        """Yield each name once it is subscribed, and again whenever its cell changes."""
        connection = self._new_connection()
        try:
            connection.connect()
            # redis-py has no public way to get the socket, so a future version may leave us without it.
            sock: socket.socket | None = getattr(connection, "_sock", None)
            wait_for_message = self._choose_subscription(connection, sock)
            self._socket = sock
            yield from self._listen(connection, wait_for_message)
        except ERRORS as exc:
            if not self._closed:
                raise StoreUnavailable(f"Redis subscription failed: {str(exc) or type(exc).__name__}") from exc
        finally:
            self._socket = None
            connection.disconnect()

    def want(self, name: str) -> None:
        """Subscribe to this cell's channel. Never waits for the server."""
        self._queue(b"SUBSCRIBE", name)
        self._send_if_possible()

    def forget(self, name: str) -> None:
        """Unsubscribe from this cell's channel at the next message or ping. Sending now would delay a handover."""
        self._queue(b"UNSUBSCRIBE", name)

    def close(self) -> None:
        """End the iteration. This takes no lock, because a signal handler or a finalizer may call it."""
        self._closed = True
        sock = self._socket
        if sock:
            # The listener thread may still write, which would raise SIGPIPE if that direction were shut down too.
            shut_down(sock, socket.SHUT_RD)

    def _queue(self, command: bytes, name: str) -> None:
        if not self._uses_pattern:
            self._changes.append((command, self._prefix + name.encode()))

    def _choose_subscription(self, connection: Connection, sock: socket.socket | None) -> Callable[[], bool]:
        """Choose between channels and the pattern. Return a function that waits up to `PING_SECONDS` for a message."""
        if sock and may_subscribe(connection, self._prefix):
            send_changes = functools.partial(self._send_changes, connection, sock)
            return functools.partial(self._wait_for_message, connection, send_changes, _tls_selector(sock))
        self._uses_pattern = True
        self._changes.clear()
        connection.send_command(b"PSUBSCRIBE", self._prefix + b"*")
        return functools.partial(connection.can_read, PING_SECONDS)

    def _listen(self, connection: Connection, wait_for_message: Callable[[], bool]) -> Iterator[list[str] | None]:
        awaiting_reply = True
        while not self._closed:
            if wait_for_message():
                awaiting_reply = False
                yield from self._read_message(connection)
            elif awaiting_reply:
                raise TimeoutError("timed out")
            else:
                connection.send_command(b"PING")
                awaiting_reply = True

    def _read_message(self, connection: Connection) -> Iterator[list[str] | None]:
        """Read one message, and yield the notification that it stands for, if any."""
        try:
            message = connection.read_response()
        except ResponseError as exc:
            remember_if_refusal(connection, exc)
            raise
        kind = message[0]
        if kind in (b"subscribe", b"unsubscribe"):
            self._unconfirmed -= 1
        # A cell may have changed before its subscription took effect, so a confirmation counts as a change.
        if kind == b"psubscribe":
            yield None
        elif kind in (b"subscribe", b"message", b"pmessage"):
            channel = message[-2]  # followed by the payload, or by the number of subscriptions
            yield [channel.removeprefix(self._prefix).decode(errors="replace")]

    def _wait_for_message(
        self, connection: Connection, send_changes: Callable[[], None], tls_selector: BaseSelector | None
    ) -> bool:
        """Return whether a message arrives within `PING_SECONDS`, and keep the subscriptions up to date meanwhile."""
        send_changes()
        if tls_selector and connection.can_read(0):  # a selector does not see the buffers of redis-py and TLS
            return True
        with self._lock:
            self._send_while_waiting = send_changes
        try:
            self._send_if_possible()  # one may have been queued since, while nobody could send it
            if tls_selector:
                return bool(tls_selector.select(PING_SECONDS))
            return connection.can_read(PING_SECONDS)
        finally:
            with self._lock:
                self._send_while_waiting = None

    def _send_if_possible(self) -> None:
        """Send the queued commands if the listener thread is waiting, and the socket's buffer is sure to have room."""
        with self._lock:
            # While a command is unconfirmed, its response will wake the listener, which then sends the others.
            if self._send_while_waiting and not self._unconfirmed:
                with suppress_failure(OSError):  # the listener finds the connection broken, and replaces it
                    self._send_while_waiting()

    def _send_changes(self, connection: Connection, sock: socket.socket) -> None:
        if self._changes:
            count = min(len(self._changes), MAX_COMMANDS_PER_SEND)
            commands = [self._changes.popleft() for _ in range(count)]
            self._unconfirmed += count
            # Not through redis-py: after an error it would reconnect, and the subscriptions would be lost unnoticed.
            sock.sendall(b"".join(connection.pack_commands(commands)))


def _tls_selector(sock: socket.socket) -> BaseSelector | None:
    """Return a selector to wait in, if the listener must not be reading while another thread sends.

    That is so for TLS, which allows one thread at a time. Green threads never run at the same time, and they get no
    selector, because one that is not patched would block them all.
    """
    has_green_threads = real_threads() is not None
    if has_green_threads or not isinstance(sock, ssl.SSLSocket):
        return None
    selector = new_selector()  # it has no descriptor to close
    selector.register(sock, EVENT_READ)
    return selector
