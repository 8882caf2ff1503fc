"""Limits on RPC connections: count, idle time and log volume."""

import contextlib
import logging
import socket
from pathlib import Path
from typing import NoReturn

import pytest

from discovery.errors import ConnectionLost
from discovery.remote import Access, Address, Client, Server
from discovery.remote.address import MAX_ADDRESS, SCHEME
from discovery.remote.pool import ConnectionPool
from discovery.remote.protocol import HEADER, MAGIC, MAX_MESSAGE, VERSION, ConversationState, Kind
from discovery.rings import RemoteSpace, RingServer
from election.clock import uptime
from tests.security.budget import cpu
from tests.security.untrusted import OPTIONAL_KEY, untrusted_connection
from tests.support.processes import python
from tests.support.tls import certificates as certificates
from tests.support.tls import tls
from tests.support.waiting import DEADLINE, until

HEADER_OF_A_CALL = HEADER.pack(MAGIC, VERSION, Kind.CALL, 1000)


class Hello:
    def echo(self, value: object) -> object:
        return value

    def large_result(self) -> str:
        return "x" * 10_000_000


class Renewer:
    def renew(self, stored: object) -> float:
        return 3600.0


def test_idle_connection_pool_is_bounded() -> None:
    with (
        RingServer(port=0, host="127.0.0.1", announce=False) as ring,
        Server("0.0.0.0") as everywhere,
        Client() as client,
    ):
        renewer = Address.parse(everywhere.serve(Renewer()))
        space = RemoteSpace(client, Address("ring", "127.0.0.1", ring.port))
        here = len(everywhere._connections)
        for number in range(100):
            address = renewer._replace(host=f"127.0.1.{1 + number}")
            space.write(("x", number), client.proxy(address))
        until(lambda: len(everywhere._connections) - here <= 64)
        assert len(everywhere._connections) - here > 32  # but some stay pooled


def test_idle_connection_expires() -> None:
    now = [0.0]
    with Server("127.0.0.1", shared_key=OPTIONAL_KEY) as server:
        pool = ConnectionPool(
            context=None,
            connect_timeout=DEADLINE,
            max_message=MAX_MESSAGE,
            lost=lambda address: None,
            clock=lambda: now[0],
        )
        address = Address.parse(server.serve(Hello()))
        first, second = (pool.acquire(address, None) for _ in range(2))
        pool.release(address, first)
        now[0] = 30.0
        pool.release(address, second)
        assert pool.acquire(address, None) is second
        now[0] = 61.0
        third = pool.acquire(address, None)
        assert third is not first
        pool.release(address, second)
        pool.release(address, third)
        now[0] = 122.0
        pool.tidy()
        until(lambda: not server._connections)


def test_connect_timeout_is_shared_by_all_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    now, tried = [0.0], list[str]()

    def vanished(place: tuple[str, int], timeout: float) -> NoReturn:
        now[0] += timeout
        tried.append(place[0])
        raise TimeoutError

    monkeypatch.setattr(socket, "create_connection", vanished)
    pool = ConnectionPool(
        context=None, connect_timeout=2.0, max_message=MAX_MESSAGE, lost=lambda address: None, clock=lambda: now[0]
    )
    with pytest.raises(ConnectionLost):
        pool.acquire(Address("id", "127.0.0.2,127.0.0.3,127.0.0.4", 7), None)
    assert (tried, now) == (["127.0.0.2", "127.0.0.3", "127.0.0.4"], [pytest.approx(2.0)])


INCOMPLETE_CALLS = {
    "nothing": b"",
    "half a header": HEADER_OF_A_CALL[:4],
    "a header and no body": HEADER_OF_A_CALL,
    "a header and half a body": HEADER_OF_A_CALL + b"x" * 500,
}


def with_fast_sweep(server: Server) -> Server:
    """Make the server check for idle clients ten times a second."""
    server._interval = 0.1
    return server


def backdate(server: Server) -> None:
    """Backdate all connections past the idle timeout."""
    for connection in server._connections.copy():
        connection.since -= 10_000


@pytest.mark.parametrize("name", INCOMPLETE_CALLS)
def test_idle_client_is_disconnected(name: str) -> None:
    with with_fast_sweep(Server("127.0.0.1", shared_key=OPTIONAL_KEY)) as server, Client() as client:
        client.proxy(server.serve(Hello())).echo(1)
        with contextlib.closing(untrusted_connection(server)) as silent:
            silent.sock.sendall(INCOMPLETE_CALLS[name])
            backdate(server)
            until(lambda: is_closed(silent.sock))
        until(lambda: not server._connections)
        assert client.proxy(server.serve(Hello())).echo(2) == 2


def test_waiting_holding_and_streaming_clients_are_not_idle() -> None:
    ring = RingServer(port=0, host="127.0.0.1", announce=False)
    with_fast_sweep(ring._server)
    with ring, Client() as client:
        space = RemoteSpace(client, Address("ring", "127.0.0.1", ring.port))
        waiting, events = space.taking(("later",), DEADLINE), space.notify("write", ("later",))
        holding = space.taking(("now",), DEADLINE)
        space.write(("now",))
        assert holding.result() == ("now",)
        client.close()  # closes only the idle connections
        known = {ConversationState.CALLED, ConversationState.HELD, ConversationState.STREAMING}
        until(lambda: {connection.protocol.state for connection in ring._server._connections.copy()} == known)
        with contextlib.closing(untrusted_connection(ring._server)) as silent:
            backdate(ring._server)
            until(lambda: is_closed(silent.sock))
        space.write(("later",))
        assert waiting.result() == ("later",)
        assert events.get(DEADLINE).tuple == ("later",)
        waiting.confirm()
        holding.confirm()
        events.drop()


def test_trickling_client_is_disconnected() -> None:
    with (
        with_fast_sweep(Server("127.0.0.1", shared_key=OPTIONAL_KEY)) as server,
        contextlib.closing(untrusted_connection(server)) as slow,
    ):
        slow.sock.sendall(HEADER_OF_A_CALL)
        backdate(server)

        def hung_up() -> bool:
            with contextlib.suppress(OSError):
                slow.sock.sendall(b"x")
            return is_closed(slow.sock)

        until(hung_up)


def test_client_that_does_not_read_its_response_is_disconnected() -> None:
    with with_fast_sweep(Server("127.0.0.1", shared_key=OPTIONAL_KEY)) as server:
        server.serve(Hello(), "hello")
        with contextlib.closing(untrusted_connection(server)) as greedy:
            greedy.send(Kind.CALL, b'["hello","large_result",[],{"d":[]}]')
            (connection,) = server._connections
            until(lambda: connection.since > uptime() + 900)  # sending has started, with an allowance of 10 kB/s
            backdate(server)
            until(lambda: not server._connections)


CROWDED = """
import resource, threading
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
from discovery.remote import Server
class Work:
    def open(self):
        files = [open("/dev/null") for _ in range(40)]
        for file in files:
            file.close()
        return len(files)
with Server("127.0.0.1") as server:
    print(server.serve(Work()), flush=True)
    threading.Event().wait()
"""


def test_connection_flood_leaves_descriptors_for_the_application() -> None:
    with python(CROWDED) as process, Client(timeout=DEADLINE) as client, contextlib.ExitStack() as crowd:
        address = process.line("remote://")
        proxy = client.proxy(address)
        assert proxy.open() == 40
        sockets = [crowd.enter_context(socket.create_connection(Address.parse(address)[1:])) for _ in range(400)]
        until(lambda: sum(is_closed(sock) for sock in sockets) >= 400 - 256)
        assert proxy.open() == 40
        assert "refused 127.0.0.1" in process.line("too few file descriptors")


def is_closed(sock: socket.socket) -> bool:
    """Return whether the peer has closed the connection."""
    sock.setblocking(False)
    try:
        return not sock.recv(100)
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


@pytest.fixture
def long_warning_interval(monkeypatch):
    """Under load, a test can outlast the default interval."""
    monkeypatch.setattr("discovery.remote.serving.server.WARNING_INTERVAL_SECONDS", DEADLINE)


@pytest.mark.usefixtures("long_warning_interval")
def test_rejection_warnings_are_rate_limited(own_log: pytest.LogCaptureFixture) -> None:
    with Server("127.0.0.1", access=Access("deny all")) as closed, Server("127.0.0.1") as opened:
        for _ in range(200):
            with socket.create_connection(("127.0.0.1", closed.port)) as sock:
                assert is_closed(sock) or sock.setblocking(True) or sock.recv(1) == b""
            with contextlib.closing(untrusted_connection(opened)) as sender:
                sender.sock.sendall(b"GET / HTTP/1.1\r\n")
                with contextlib.suppress(ConnectionError):
                    assert sender.sock.recv(1) == b""
    warnings = [record.getMessage() for record in own_log.records if record.levelno >= logging.WARNING]
    assert len(warnings) == 2
    assert "access list" in warnings[0]
    assert "protocol" in warnings[1]


HOSTS = ["a..b", "x" * 64, ".a", "a" * 64 + ".example", "é" * 100, "1.2.3.4.5", "%", "::", "fe80::1%none", "-"]


@pytest.mark.parametrize("encrypted", [False, True])
def test_invalid_host_raises_connection_lost(certificates: Path, encrypted: bool) -> None:
    """So a call fails over to the next provider, whatever address was announced."""
    with Client(connect_timeout=2.0, tls=tls(certificates, None, "ours") if encrypted else None) as client:
        for host in HOSTS:
            with pytest.raises(ConnectionLost) as caught:
                client.call(Address("x", host, 1), "echo")
            assert not caught.value.maybe_executed


def test_huge_address_is_rejected_quickly() -> None:
    for character in "@:/[]%.":
        text = '{"r":"' + SCHEME + character * 1_000_000 + '"}'
        with Client() as client, cpu(2.0):
            with pytest.raises(ValueError, match=str(MAX_ADDRESS)):
                client.proxy(text[6:-2])
            with pytest.raises(Exception, match="Invalid address"):
                client._codec.loads(text.encode())
