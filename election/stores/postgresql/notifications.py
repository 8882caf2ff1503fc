"""Hints of changes in PostgreSQL. Each swap notifies the channel of its cell when it commits."""

import contextlib
import hashlib
import socket
from collections.abc import Callable, Iterator
from selectors import EVENT_READ

from election.errors import StoreUnavailable
from election.stores.idle_connection import new_selector
from election.stores.postgresql.session import PostgreSQLSession

BEAT = 5.0
"""Seconds without a notification after which we ask whether the session still listens."""


def channel_of(name: str) -> str:
    """Return the channel for the cell `name`."""
    return f"politics_{hashlib.sha256(name.encode()).hexdigest()[:32]}"


class Notifications:
    """A `HintStream` over a session of its own, which listens to the channel of each cell that is watched."""

    def __init__(self, connect: Callable[[], PostgreSQLSession]) -> None:
        self._connect = connect
        self._wanted = dict[str, str]()
        self._closed = False
        self._waker: socket.socket | None = None
        """A byte that is sent here ends the pause of the thread that iterates."""

    def __iter__(self) -> Iterator[list[str]]:
        """Yield each name once we listen to its channel, and again whenever its channel is notified."""
        wakeups, waker = socket.socketpair()
        with wakeups, waker, contextlib.closing(self._connect()) as session:
            waker.setblocking(False)
            self._waker = waker
            heard = dict[str, str]()
            while not self._closed:
                wanted = self._wanted.copy()
                changes = [f"LISTEN {each}" for each in sorted(wanted.keys() - heard.keys())]
                changes += [f"UNLISTEN {each}" for each in sorted(heard.keys() - wanted.keys())]
                (row,) = session.ask("SELECT pg_backend_pid(), pg_is_in_recovery()")[-1]
                # A pooler lends us any of its sessions, and does not pass on what they hear. So listen only after this:
                # otherwise the session would listen for whoever has it next.
                if row != [b"%d" % session.pid, b"f"]:
                    raise StoreUnavailable("notifications do not pass a pooler")
                if changes:
                    session.ask(*changes)
                # A cell may have changed before we listened to its channel.
                news, heard = wanted.keys() - heard.keys(), wanted
                while True:
                    yield [heard[each] for each in news | session.heard() if each in heard]
                    if _pause(wakeups, session.fileno()):
                        break
                    news = set()

    def want(self, name: str) -> None:
        """Listen to the channel of this cell too."""
        self._wanted[channel_of(name)] = name
        self._wake()

    def forget(self, name: str) -> None:
        """Listen to it no more."""
        self._wanted.pop(channel_of(name), None)
        self._wake()

    def close(self) -> None:
        """End the iteration, which closes the session."""
        self._closed = True
        self._wake()

    def _wake(self) -> None:
        if self._waker:
            with contextlib.suppress(OSError):  # the socket is full, so it will wake up; or the stream has ended
                self._waker.send(b"!")


def _pause(wakeups: socket.socket, session: int) -> bool:
    """Wait until the names change or the session has news, at most `BEAT` seconds. Return False if only news came."""
    with new_selector() as selector:
        selector.register(wakeups, EVENT_READ)
        selector.register(session, EVENT_READ)
        ready = [key.fileobj for key, _ in selector.select(BEAT)]
    if wakeups in ready:
        wakeups.recv(4096)
        return True
    return not ready
