"""The protocol over a connected socket."""

import contextlib
import selectors
import socket
import ssl
import sys
from math import inf

from discovery.remote.protocol import MAX_MESSAGE, Kind, Message, Protocol, Role
from election.clock import uptime
from election.runtime.forks import fork_detector

__all__ = ["STALL", "MessageSocket"]

STALL = 30.0
"""Seconds without a byte within a message, after which the connection is given up."""

SLOWEST = 10_000
"""Bytes a second. A server closes the connection of a client that sends or takes data more slowly."""

_SELECTOR = getattr(selectors, "PollSelector", selectors.SelectSelector)  # Windows has no poll

_OPTIONS = [
    (socket.IPPROTO_TCP, "TCP_NODELAY", 1),
    (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
    # The rest is for a machine that vanishes: the other side notices it after about 15 s, even if it only waits.
    (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 5),
    (socket.IPPROTO_TCP, "TCP_KEEPALIVE", 5),  # macOS has this name for it
    (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 3),
    (socket.IPPROTO_TCP, "TCP_KEEPCNT", 3),
    (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", 15_000),
]
_TCP_RXT_CONNDROPTIME = 0x80  # macOS's TCP_USER_TIMEOUT, in seconds; Python has no name for it


class MessageSocket:
    """Sends and receives whole messages over a connected socket. For one thread at a time, except for `abort`.

    Every method raises an OSError, such as TimeoutError, if the network fails, and `BadMessage` for bytes that are not
    part of the protocol.

    Args:
        sock: a connected socket. The connection closes it.
        role: the side that this is.
        limit: the most bytes in the body of a message, in either direction.
    """

    def __init__(self, sock: socket.socket, role: Role, limit: int = MAX_MESSAGE) -> None:
        self.sock = sock
        self.protocol = Protocol(role, limit)
        self.peer_closed = self._aborted = False  # which side has closed the connection
        self.in_call = False  # on a server: a call has arrived, and its response is not completely sent
        self._forked = fork_detector()
        self.since = uptime()  # when the other side's turn began, plus the time that the last message may take
        self._timeout = sock.gettimeout()
        self._selector = _SELECTOR()
        self._selector.register(sock, selectors.EVENT_READ)
        with contextlib.suppress(OSError):  # macOS refuses them if the other side has gone; the next read notices that
            for level, name, value in _OPTIONS:
                if hasattr(socket, name):
                    sock.setsockopt(level, getattr(socket, name), value)
            if sys.platform == "darwin":
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_RXT_CONNDROPTIME, 15)

    def accept_tls(self, context: ssl.SSLContext, timeout: float) -> None:
        """Do the TLS handshake of a server. The client has `timeout` seconds for its part."""
        self.sock = context.wrap_socket(self.sock, server_side=True, do_handshake_on_connect=False)
        self._timeout = self.sock.gettimeout()
        self._set_timeout(timeout)
        self.sock.do_handshake()

    def send(self, kind: Kind, body: bytes = b"", timeout: float | None = None) -> None:
        """Send one message within `timeout` seconds; None: without a limit.

        Raises:
            CannotTravel: the body is longer than the limit. Nothing was sent.
        """
        data = self.protocol.send(kind, body)
        self.since = uptime() + len(data) / SLOWEST
        if timeout != self._timeout:
            self._set_timeout(timeout)
        self.sock.sendall(data)

    def receive(self, timeout: float | None = None, *, whole: float = inf) -> Message:
        """Wait for one message: `timeout` seconds until it begins, then `STALL` seconds for each piece.

        After a TimeoutError you may call this again. Nothing that has arrived is lost.

        Args:
            timeout: seconds until the message begins; None: for ever.
            whole: seconds for the whole message, in however many pieces it arrives.
        """
        protocol = self.protocol
        end = inf if whole == inf else uptime() + whole
        while True:
            wait = STALL if protocol.partial else timeout
            if end != inf:
                wait = min(whole if wait is None else wait, max(end - uptime(), 0.001))  # 0 would make it non-blocking
            if wait != self._timeout:
                self._set_timeout(wait)
            try:
                data = self.sock.recv(protocol.wanted)
            except TimeoutError as exc:
                if exc.errno is None:
                    raise
                raise ConnectionResetError(f"the other side has vanished: {exc}") from exc  # the kernel's own timeout
            if not data:
                self.peer_closed = not self._aborted
                raise ConnectionResetError("the other side closed the connection")
            message = protocol.receive(data)
            if message is not None:
                return message
            self.since += len(data) / SLOWEST

    @property
    def readable(self) -> bool:
        """Whether bytes have arrived, or the other side has closed the connection."""
        return bool(self._selector.select(0))

    def abort(self, how: int = socket.SHUT_RDWR) -> None:
        """End the connection, from any thread. A `receive` that waits raises OSError at once.

        With `socket.SHUT_RD` you can still send. In a forked child this does nothing: the connection is its parent's.
        """
        if self._forked():
            return
        self._aborted = True
        try:
            socket.socket.shutdown(self.sock, how)  # the `shutdown` of TLS is for the thread that reads
        except OSError:
            return  # it has ended already

    def close(self) -> None:
        """Close the socket. Only for the thread that uses it."""
        self.sock.close()

    def _set_timeout(self, timeout: float | None) -> None:
        self.sock.settimeout(timeout)  # a system call, so only if the timeout changes
        self._timeout = timeout
