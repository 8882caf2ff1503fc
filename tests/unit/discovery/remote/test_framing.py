"""`MessageSocket` over a real socket pair, with a misbehaving peer."""

import errno
import socket
from collections.abc import Iterator

import pytest

from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import HEADER, MAGIC, VERSION, Kind, Role

GREETING = HEADER.pack(MAGIC, VERSION, Kind.GREETING, 0)


@pytest.fixture
def sockets() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield connected server and client sockets."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        yield server, client


def test_partial_message_does_not_extend_the_total_timeout(sockets: tuple[socket.socket, socket.socket]) -> None:
    server, client = sockets
    connection = MessageSocket(client, Role.CLIENT)
    server.sendall(GREETING[:3])
    with pytest.raises(TimeoutError):
        connection.receive(0.05, whole=0.05)
    assert connection.protocol.partial
    server.sendall(GREETING[3:])
    assert connection.receive(whole=30.0).kind is Kind.GREETING  # the partial data was kept


class DeadPeerSocket(socket.socket):
    """A socket on which the kernel reports a dead peer."""

    def recv(self, *_: int) -> bytes:
        raise TimeoutError(errno.ETIMEDOUT, "Connection timed out")


def test_kernel_timeout_is_a_lost_connection(sockets: tuple[socket.socket, socket.socket]) -> None:
    """Python maps ETIMEDOUT to `TimeoutError`, which would otherwise look like a slow peer."""
    _, client = sockets
    with DeadPeerSocket(fileno=client.detach()) as vanished, pytest.raises(ConnectionResetError, match="unreachable"):
        MessageSocket(vanished, Role.CLIENT).receive(30.0)


class NoOptionsSocket(socket.socket):
    """A socket that rejects options, as on macOS after the peer disconnects."""

    def setsockopt(self, *_: object) -> None:  # type: ignore[override]
        raise OSError(errno.EINVAL, "Invalid argument")


def test_setsockopt_failure_is_treated_as_a_disconnect(sockets: tuple[socket.socket, socket.socket]) -> None:
    """Otherwise a server on macOS would log an error for every port probe."""
    server, client = sockets
    server.shutdown(socket.SHUT_RDWR)
    with NoOptionsSocket(fileno=client.detach()) as refusing, pytest.raises(ConnectionResetError, match="closed"):
        MessageSocket(refusing, Role.CLIENT).receive(30.0)
