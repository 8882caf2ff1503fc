"""The connections of a client: opened when needed, kept for the next calls, and closed in a forked child.

Each connection carries one call at a time. So no thread hands a message over to another, and a call that waits for long
keeps a connection to itself.
"""

import contextlib
import re
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from operator import itemgetter

from discovery.addresses import local_interfaces, sort_by_reachability
from discovery.errors import BadMessage, ConnectionLost
from discovery.remote.address import Address
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Role
from election.clock import uptime
from election.runtime.forks import call_after_fork

__all__ = ["ConnectionPool"]

_PER_SERVER, _IN_ALL = 8, 64
"""The most idle connections to one server, and in all: a stranger may send us references to any number of servers."""

_RECENT = 1.0
"""Seconds after which we look whether this machine still has the address of an idle connection. A call on a connection
without one would never be answered."""

_MOVED = 10_000
"""The most servers of which other places are remembered: as many as a registry hears."""

_KEPT = 60.0
"""Seconds for which an idle connection is used again. A server closes one after 120 seconds. So a call is never sent on
a connection that the server is about to close."""


class ConnectionPool:
    """Idle connections. You can use it from any thread.

    Args:
        context: the settings of TLS; None: no TLS.
        connect_timeout: seconds in which a server must be reached and send its greeting.
        max_message: the most bytes in one message.
        lost: called with the address when a server cannot be reached, on the thread that tried.
        clock: returns the seconds since some fixed moment.
    """

    def __init__(
        self,
        *,
        context: ssl.SSLContext | None,
        connect_timeout: float,
        max_message: int,
        lost: Callable[[Address], object],
        clock: Callable[[], float] = uptime,
    ) -> None:
        self._context, self._connect_timeout = context, connect_timeout
        self._max_message, self._lost, self._clock = max_message, lost, clock
        self._lock = threading.Lock()
        self._idle: dict[tuple[str, int], list[tuple[float, MessageSocket]]] = {}  # each with the time of its last use
        self._size = 0
        self._places: dict[tuple[str, int], tuple[tuple[str, int], ...]] = {}  # where a server may be, see `follow`
        self._closed = False  # whether `close` was called since the last call
        call_after_fork(self._in_child)

    def acquire(self, address: Address, within: float | None) -> MessageSocket:
        """Return a connection that is open: an idle one, or a new one that is made within so many seconds.

        Raises:
            ConnectionLost: the server cannot be reached or refuses us. Nothing was sent.
        """
        while True:
            with self._lock:
                self._closed = False
                idle = self._idle.get(address[1:])
                used, connection = idle.pop() if idle else (0.0, None)
                self._size -= connection is not None
            if connection is None:
                return self._connect(address, min(self._connect_timeout, within or self._connect_timeout))
            idle_for = self._clock() - used
            if idle_for < _KEPT and not connection.readable and (idle_for < _RECENT or _is_ours(connection.sock)):
                return connection
            connection.close()  # the server has closed it, or may soon

    def release(self, address: Address, connection: MessageSocket) -> None:
        """Take back a connection whose call is over."""
        with self._lock:
            idle = self._idle.setdefault(address[1:], [])
            kept = len(idle) < _PER_SERVER and not self._closed
            if kept:
                idle.append((self._clock(), connection))
                self._size += 1
        if not kept:
            connection.close()
        elif self._size > _IN_ALL:
            self.tidy()

    def forget(self, address: Address) -> None:
        """Close the idle connections to one server."""
        with self._lock:
            idle = self._idle.pop(address[1:], [])
            self._size -= len(idle)
        for _, connection in idle:
            connection.close()

    def follow(self, server: tuple[str, int], places: Sequence[tuple[str, int]]) -> None:
        """See `Client.follow`. If the server has moved, those who know it by an earlier place follow, too."""
        if [*places] == [server]:
            self._places.pop(server, None)
            return
        known, old = [server], list[tuple[str, int]]()
        if server not in places:
            self.forget(Address("", *server))  # at the old place a call might be sent, and never answered
            known += [key for key, before in list(self._places.items()) if server in before]
            old = [server]
        with self._lock:
            for each in known:
                self._places.pop(each, None)
                self._places[each] = (*old, *places)
            while len(self._places) > _MOVED:
                del self._places[next(iter(self._places))]

    def close(self) -> None:
        """Close the idle connections, and the others when they are released. You can go on using the pool."""
        with self._lock:
            idle, self._idle, self._size, self._closed = self._idle, {}, 0, True
        for connections in idle.values():
            for _, connection in connections:
                connection.close()

    def tidy(self) -> None:
        """Close the connections that have ended or were idle for long, and the oldest ones if there are too many."""
        now, ended = self._clock(), []
        with self._lock:
            idle = [(used, place, each) for place, known in self._idle.items() for used, each in known]
            self._idle, self._size = {}, 0
            for used, place, connection in sorted(idle, key=itemgetter(0))[::-1]:
                if self._size == _IN_ALL or used + _KEPT <= now or connection.readable:
                    ended.append(connection)
                else:
                    self._idle.setdefault(place, []).insert(0, (used, connection))
                    self._size += 1
        for connection in ended:
            connection.close()

    def _connect(self, address: Address, within: float) -> MessageSocket:
        """Connect to a server at the first of its places that answers, and remember that one."""
        server, lost, end = address[1:], list[ConnectionLost](), self._clock() + within
        places = self._places.get(server) or [
            (host, address.port) for host in sort_by_reachability(address.host.split(","))
        ]
        for number, place in enumerate(places):
            rest = max(0.05, end - self._clock())
            try:
                connection = self._connect_to(Address(address.object_id, *place), rest / (len(places) - number), rest)
            except ConnectionLost as exc:
                lost.append(exc)
                continue
            if len(places) > 1:
                self._places[server] = (place,)
            return connection
        if "," in address.host:  # next time try all again
            self._places.pop(server, None)
        for place in {server, *places}:
            self._lost(Address(address.object_id, *place))
        try:
            raise ConnectionLost("; ".join(map(str, lost))) from lost[-1].__cause__
        finally:
            lost.clear()  # their tracebacks refer to this list, and to all that our callers have, such as open sockets

    def _connect_to(self, address: Address, reached: float, within: float) -> MessageSocket:
        """Connect in `reached` seconds, and wait for the greeting.

        The server speaks first. So we know of each refusal before we send a call, and can say with certainty that the
        call was not executed.
        """
        self.tidy()
        sock: socket.socket | None = None
        try:
            sock = socket.create_connection(address[1:], reached)
            sock.settimeout(within)
            if self._context is not None:
                sock = self._context.wrap_socket(sock, server_hostname=address.host)
            connection = MessageSocket(sock, Role.CLIENT, self._max_message)
            connection.receive(within, whole=within)
        except (OSError, UnicodeError, BadMessage) as exc:  # UnicodeError: `host` cannot be the name of a host
            if sock is not None:
                sock.close()
            hint = " (its access list may not admit us, or only one side speaks TLS)"
            if sock is None or (isinstance(exc, ssl.SSLError) and re.search("CERTIFICATE|ALERT", exc.reason or "")):
                hint = ""  # there was no connection, or TLS itself says why
            raise ConnectionLost(f"cannot connect to {address.place}: {exc}{hint}") from exc
        return connection

    def _in_child(self) -> None:
        """Close the copies in a forked child: whatever it sent on them would arrive as part of its parent's calls."""
        self._lock = threading.Lock()
        self.close()


def _is_ours(sock: socket.socket) -> bool:
    """Return whether this machine still has the address from which it has connected, as far as the system tells."""
    ours = {str(each.ip) for each in local_interfaces()}
    with contextlib.suppress(OSError):  # macOS, if the connection is broken
        return not ours or str(sock.getsockname()[0]).partition("%")[0] in ours
    return False
