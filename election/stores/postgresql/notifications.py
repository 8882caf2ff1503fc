"""Change notifications through LISTEN/NOTIFY. Each swap notifies its cell's channel on commit."""

import contextlib
import hashlib
import socket
from collections.abc import Callable, Iterator
from selectors import EVENT_READ

from election.errors import StoreUnavailable
from election.runtime.signals import suppress_failure
from election.stores.connections.idle_connection import new_selector
from election.stores.postgresql.session import PostgreSQLSession

HEARTBEAT_SECONDS = 5.0
"""Time without a notification after which the session is checked."""


def channel_of(name: str) -> str:
    """Return the channel for the cell `name`."""
    return f"politics_{hashlib.sha256(name.encode()).hexdigest()[:32]}"


class Notifications:
    """A `HintStream` with a dedicated session that listens on the channel of each watched cell."""

    def __init__(self, connect: Callable[[], PostgreSQLSession]) -> None:
        self._connect = connect
        self._wanted = dict[str, str]()
        """The names of the watched cells, by channel."""
        self._closed = False
        self._waker: socket.socket | None = None
        """Sending a byte here wakes the listener thread."""

    def __iter__(self) -> Iterator[list[str]]:
        """Yield each name once it is subscribed, and again on every notification."""
        wakeups, waker = socket.socketpair()
        with wakeups, waker, contextlib.closing(self._connect()) as session:
            waker.setblocking(False)
            self._waker = waker
            listening = dict[str, str]()
            while not self._closed:
                # 1. Check the session, and bring its subscriptions up to date.
                wanted = self._wanted.copy()
                added = wanted.keys() - listening.keys()
                removed = listening.keys() - wanted.keys()
                changes = [f"LISTEN {channel}" for channel in sorted(added)]
                changes += [f"UNLISTEN {channel}" for channel in sorted(removed)]
                (row,) = session.execute("SELECT pg_backend_pid(), pg_is_in_recovery()")[-1]
                # A pooler multiplexes its sessions and does not forward notifications. Check before LISTEN, or the
                # subscription would leak to the session's next user.
                is_direct_to_primary = row == [b"%d" % session.pid, b"f"]
                if not is_direct_to_primary:
                    raise StoreUnavailable("Notifications do not work through a connection pooler")
                if changes:
                    session.execute(*changes)
                listening = wanted

                # 2. Yield notifications until the subscriptions change or the heartbeat is due.
                # A cell that was just added may have changed before its subscription took effect.
                changed = added | session.notified_channels()
                while True:
                    yield [listening[channel] for channel in changed if channel in listening]
                    must_check_session = _wait_for_activity(wakeups, session.fileno())
                    if must_check_session:
                        break
                    changed = session.notified_channels()

    def want(self, name: str) -> None:
        """Subscribe to this cell's channel."""
        self._wanted[channel_of(name)] = name
        self._wake()

    def forget(self, name: str) -> None:
        """Unsubscribe from this cell's channel."""
        self._wanted.pop(channel_of(name), None)
        self._wake()

    def close(self) -> None:
        """End the iteration, which closes the session."""
        self._closed = True
        self._wake()

    def _wake(self) -> None:
        if self._waker:
            with suppress_failure(OSError):  # a wake-up is already pending, or the stream has ended
                self._waker.send(b"!")


def _wait_for_activity(wakeups: socket.socket, session: int) -> bool:
    """Wait for a notification (return False), or for a subscription change or the heartbeat (return True)."""
    with new_selector() as selector:
        selector.register(wakeups, EVENT_READ)
        selector.register(session, EVENT_READ)
        ready = [key.fileobj for key, _ in selector.select(HEARTBEAT_SECONDS)]
    if wakeups in ready:
        wakeups.recv(4096)
        return True
    return not ready
