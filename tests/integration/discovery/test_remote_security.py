"""Access lists, TLS, mutual TLS and malformed traffic on an open port."""

import contextlib
import random
import secrets
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from discovery.errors import BadMessage, ConnectionLost, DiscoveryError, NoSuchObject, RingNotFound
from discovery.registry.registry import Registry
from discovery.remote import Access, Address, Client, Server, serve
from discovery.remote.encoding import Codec
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import HEADER, MAGIC, VERSION, Kind, Role
from discovery.rings import RemoteSpace, RingFinger, RingServer
from tests.security.untrusted import OPTIONAL_KEY
from tests.support.tls import certificates as certificates
from tests.support.tls import tls
from tests.support.waiting import DEADLINE, until


class Hello:
    def echo(self, value: object) -> object:
        return value


def refused(client: Client, address: str) -> str:
    """Assert that the connection is rejected before the call runs, and return the error message."""
    with pytest.raises(ConnectionLost) as caught:
        client.proxy(address).echo(1)
    assert not caught.value.maybe_executed
    return str(caught.value)


@pytest.mark.parametrize(
    ("rules", "admitted"),
    [("deny all allow 127.0.0.1", True), ("allow all deny 127.0.0.1", False), ("deny 127.0.0.1 allow all", False)],
)
def test_access_list_is_checked_on_connect(rules: str, admitted: bool) -> None:
    with Server("127.0.0.1", access=Access(rules)) as server, Client() as client:
        address = server.serve(Hello())
        if admitted:
            assert client.proxy(address).echo(1) == 1
        else:
            message = refused(client, address)
            assert "access list" in message
            assert "overloaded" in message  # a server with too many connections closes new ones in the same way


def test_tls_authenticates_the_server(certificates: Path) -> None:
    with (
        Server("127.0.0.1") as plain_server,
        Client(tls=tls(certificates, None, "ours"), connect_timeout=2.0) as trusting,
    ):
        assert "TLS" in refused(trusting, plain_server.serve(Hello()))
    with Server("127.0.0.1", tls=tls(certificates, "server", None)) as server:
        address = server.serve(Hello())
        with Client(tls=tls(certificates, None, "ours")) as trusting:
            for value in ("x", "y" * 100_000, "z"):
                assert trusting.proxy(address).echo(value) == value
        with Client(tls=tls(certificates, None, "theirs")) as wrong_ca:
            message = refused(wrong_ca, address)
            assert "CERTIFICATE_VERIFY_FAILED" in message
            assert "access list" not in message  # the TLS error is specific, so other hints would mislead
        with Client(connect_timeout=0.2) as plain:
            assert "TLS" in refused(plain, address)
        elsewhere = address.replace("127.0.0.1", "localhost")
        with Client(tls=tls(certificates, None, "ours")) as misled:
            assert "mismatch" in refused(misled, elsewhere)


def test_mutual_tls_authenticates_the_client(certificates: Path) -> None:
    with Server("127.0.0.1", tls=tls(certificates, "server", "ours")) as server:
        address = server.serve(Hello())
        with Client(tls=tls(certificates, "client", "ours")) as known:
            assert known.proxy(address).echo(1) == 1
        for name in (None, "untrusted"):
            with Client(tls=tls(certificates, name, "ours")) as unknown:
                message = refused(unknown, address)
                assert "ALERT" in message
                assert "access list" not in message


def test_security_settings_are_per_server(certificates: Path) -> None:
    with (
        Server("127.0.0.1", tls=tls(certificates, "server", None)) as secret,
        Server("127.0.0.1", access=Access("deny all"), max_message=100) as closed,
        Server("127.0.0.1") as opened,
        Client() as plain,
        Client(tls=tls(certificates, None, "ours")) as trusting,
    ):
        assert trusting.proxy(secret.serve(Hello())).echo("x" * 200) == "x" * 200
        assert plain.proxy(opened.serve(Hello())).echo("x" * 200) == "x" * 200
        assert "access list" in refused(plain, closed.serve(Hello()))


def test_ring_uses_mutual_tls_in_both_directions(certificates: Path) -> None:
    mine = tls(certificates, "client", "ours")
    asked: list[object] = []

    class Renewer:
        def renew(self, stored: object) -> float:
            asked.append(stored)
            return 60.0

    with (
        RingServer(port=0, host="127.0.0.1", tls=tls(certificates, "server", "ours"), announce=False) as ring,
        Server("127.0.0.1", tls=mine) as server,
        Client(tls=mine, server=lambda: server) as client,
        Client(connect_timeout=0.5) as plain,
    ):
        found = RingFinger(["127.0.0.1"], ring.port, client=client).lookup_ring_any()
        found.write(("x", 1), Renewer())
        assert found.take(("x", None)) == ("x", 1)
        assert asked == [("x", 1)]
        with pytest.raises(RingNotFound, match="TLS"):
            RingFinger(["127.0.0.1"], ring.port, client=plain).lookup_ring_any(DEADLINE)


def test_registry_enforces_tls_and_access_lists(certificates: Path) -> None:
    secret, loopback = secrets.token_hex(8), ["127.0.0.1"]
    with (
        Registry("owner", interfaces=loopback, secret=secret, tls=tls(certificates, "server", "ours")) as owner,
        Registry("closed", interfaces=loopback, secret=secret, access=Access("deny all")) as closed,
        Registry("friend", interfaces=loopback, secret=secret, tls=tls(certificates, "client", "ours")) as friend,
        Registry("plain", interfaces=loopback, secret=secret) as plain,
    ):
        url, denied_url = owner.register("Echo", Hello()), closed.register("Echo", Hello())
        assert friend.lookup(url, timeout=DEADLINE).echo("x") == "x"
        with friend.borrow(url, timeout=DEADLINE) as hello:
            assert hello.echo("y") == "y"
        with pytest.raises(DiscoveryError, match="TLS"):
            plain.lookup(url, timeout=DEADLINE).echo("x")
        with pytest.raises(DiscoveryError, match="access list"):
            plain.lookup(denied_url, timeout=DEADLINE).echo("x")


def test_stalled_tls_handshake_does_not_block_other_clients(certificates: Path) -> None:
    with Server("127.0.0.1", tls=tls(certificates, "server", None)) as server:
        address = server.serve(Hello())
        with (
            socket.create_connection(("127.0.0.1", server.port)),
            Client(tls=tls(certificates, None, "ours")) as client,
        ):
            assert client.proxy(address).echo(1) == 1


def test_object_ids_are_unguessable() -> None:
    with Server("127.0.0.1") as server, Client() as client:
        first, second = (Address.parse(server.serve(Hello())) for _ in range(2))
        assert len(first.object_id) >= 20
        assert first.object_id != second.object_id
        for guess in ("", "hello", "ring"):
            with pytest.raises(NoSuchObject):
                client.call(Address(guess, "127.0.0.1", server.port), "registered")


@pytest.fixture
def server() -> Iterator[Server]:
    # Clients of earlier tests keep their connections, and so their server threads, for a minute.
    before = set(threading.enumerate())
    with Server("127.0.0.1", max_message=100_000, max_connections=20, shared_key=OPTIONAL_KEY) as server:
        yield server
    # Wait for this test's connections to close, so their log lines do not leak into the next test.
    until(
        lambda: not any(thread.name.startswith("client ") for thread in {*threading.enumerate()} - before),
        "client threads to exit",
    )


def raw_connection(server: Server) -> MessageSocket:
    """Open a low-level connection and read the greeting."""
    connection = MessageSocket(socket.create_connection(("127.0.0.1", server.port), DEADLINE), Role.CLIENT, 100_000)
    connection.receive(DEADLINE)
    return connection


def header(kind: int = Kind.CALL, size: int = 0, magic: bytes = MAGIC, version: int = VERSION) -> bytes:
    return HEADER.pack(magic, version, kind, size)


def tls_hello() -> bytes:
    """Return a TLS ClientHello."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = ssl.create_default_context().wrap_bio(incoming, outgoing, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        tls.do_handshake()
    return outgoing.read()


GARBAGE = {
    "random bytes": (random.Random(1).randbytes(5000), "Unrecognized protocol"),
    "another protocol": (b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", "b'GET / HT'"),
    "a single wrong byte": (b"\x00", "Unrecognized protocol"),
    "TLS": (tls_hello(), "b'\\x16\\x03"),
    "Pyro5": (b"PYRO" + b"\0" * 36, "Unrecognized protocol"),
    "nothing": (b"", None),
    "half a header": (header()[:5], None),
    "half a message": (header(size=100) + b"x" * 50, None),
    "a huge length": (header(size=2**32 - 1), "4294967295 bytes"),
    "more than is allowed": (header(size=100_001) + b"x" * 100_001, "100001 bytes"),
    "wrong magic": (header(magic=b"\xabS"), "Unrecognized protocol"),
    "another version": (header(version=2), "version 2"),
    "another kind": (header(kind=99), "kind 99"),
    "a greeting": (header(kind=Kind.GREETING), "GREETING"),
    "an unexpected confirm": (header(kind=Kind.CONFIRM), "CONFIRM"),
    "an unexpected next": (header(kind=Kind.NEXT), "NEXT"),
    "a result": (header(kind=Kind.RESULT), "RESULT"),
    "two pipelined calls": (header() * 2, "8 extra bytes"),
}


@pytest.mark.parametrize("name", GARBAGE)
def test_malformed_frame_closes_only_that_connection(
    own_log: pytest.LogCaptureFixture, server: Server, name: str
) -> None:
    """`own_log` comes before `server`, so that it keeps the lines of the server's threads."""
    garbage, expected = GARBAGE[name]
    with Client() as client:
        proxy = client.proxy(server.serve(Hello()))
        assert proxy.echo(1) == 1
        with raw_connection(server).sock as attacker:
            try:
                attacker.sendall(garbage)
                attacker.shutdown(socket.SHUT_WR)
                assert attacker.recv(100) == b""
            except TimeoutError:
                raise
            except OSError:
                pass  # disconnected while still sending
        assert proxy.echo(2) == 2
        lines = [record.getMessage() for record in own_log.records if record.levelname == "WARNING"]
        assert len(lines) == (expected is not None)
        assert all("127.0.0.1" in line and expected in line for line in lines)
        assert all(len(line) < 200 for line in lines)


@contextlib.contextmanager
def fake_server(*reply: bytes) -> Iterator[Address]:
    """Run a server that sends each reply, reading in between, and then waits for the client to disconnect."""

    def serve() -> None:
        with listener.accept()[0] as sock:
            for chunk in reply:
                sock.sendall(chunk)
                if not sock.recv(1000):
                    return
            while sock.recv(1000):
                pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        yield Address("x", "127.0.0.1", listener.getsockname()[1])
        thread.join(DEADLINE)
        assert not thread.is_alive()  # the client disconnected


GREETING, STREAM = header(Kind.GREETING), header(Kind.STREAM)


@pytest.mark.parametrize(
    "reply", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"SSH-2.0-x\r\n", header(Kind.RESULT), GREETING * 2]
)
def test_client_rejects_an_invalid_greeting(reply: bytes) -> None:
    with fake_server(reply) as address, Client(shared_key="") as client:
        assert "Cannot connect" in refused(client, str(address))


@pytest.mark.parametrize(
    "reply", [b"HTTP/1.1", GREETING, header(Kind.BATCH), header(Kind.RESULT, 2**31), header(Kind.RESULT) * 2]
)
def test_malformed_response_raises_bad_message(reply: bytes) -> None:
    with fake_server(GREETING, reply) as address, Client(shared_key="") as client, pytest.raises(BadMessage):
        client.call(address, "echo")
    with (
        fake_server(GREETING, STREAM, reply.replace(header(Kind.BATCH), header(Kind.STREAM))) as address,
        Client(shared_key="") as client,
    ):
        stream = client.stream(address, "echo")
        with pytest.raises(BadMessage):
            stream.next_batch(DEADLINE)
        assert stream.next_batch(DEADLINE) is None


@pytest.mark.parametrize("body", [b"5", b"null", b'"x"'])
def test_error_response_without_an_exception_raises_bad_message(body: bytes) -> None:
    reply = header(Kind.ERROR, len(body)) + body
    with fake_server(GREETING, reply) as address, Client(shared_key="") as client, pytest.raises(BadMessage):
        client.call(address, "echo")
    with fake_server(GREETING, STREAM, reply) as address, Client(shared_key="") as client, pytest.raises(BadMessage):
        client.stream(address, "echo").next_batch(DEADLINE)


@pytest.mark.parametrize("body", [b"5", b'"xy"', b"[5]", b"[[]]", b"[[1,2,3,4,5]]", b"nonsense"])
def test_malformed_events_raise_bad_message(body: bytes) -> None:
    with (
        fake_server(GREETING, STREAM, header(Kind.BATCH, len(body)) + body) as address,
        Client(shared_key="") as client,
    ):
        events = RemoteSpace(client, address).notify(None, (None,))
        with pytest.raises(BadMessage):
            events.get(DEADLINE)


def test_held_result_instead_of_a_stream_is_released() -> None:
    held = header(Kind.HOLD, 1) + b"5"
    with (
        fake_server(GREETING, held) as address,
        Client(shared_key="") as client,
        pytest.raises(BadMessage, match="no stream"),
    ):
        client.stream(address, "echo")


BAD_CALLS = [
    b"",
    b"\xff",
    b"[" * 90_000,
    b'{"t":' * 10_000,
    b"null",
    b"[]",
    b'["x","y",[]]',
    b'["x",7,[],{"d":[]}]',
    b'["x","y",{"d":[]},[]]',
    b'[["x"],"y",[],{"d":[]}]',
    b'["ID","echo",[],{"d":[1,2]}]',
    b'["ID","__init__",[],{"d":[]}]',
    b'["ID","__class__",[],{"d":[]}]',
    b'["ID","__call__",[],{"d":[]}]',
    b'["ID","echo",[{"r":"remote://h/x"}],{"d":[]}]',
    b'["ID","echo",[{"y":"__import__"}],{"d":[]}]',
]


@pytest.mark.usefixtures("no_garbage_collection")
def test_malformed_call_gets_an_error_and_keeps_the_connection(server: Server) -> None:
    object_id = Address.parse(server.serve(Hello())).object_id.encode()
    codec = Codec(lambda value: None, str)
    with contextlib.closing(raw_connection(server)) as connection:
        for body in BAD_CALLS:
            connection.send(Kind.CALL, body.replace(b"ID", object_id))
            kind, answer = connection.receive(DEADLINE)
            assert kind is Kind.ERROR, body
            assert isinstance(codec.loads(answer), Exception)
        connection.send(Kind.CALL, b'["ID","echo",[{"t":[1]}],{"d":[]}]'.replace(b"ID", object_id))
        kind, answer = connection.receive(DEADLINE)
        assert (kind, codec.loads(answer)) == (Kind.RESULT, (1,))


def test_server_survives_random_mutations_of_a_call(server: Server) -> None:
    rng = random.Random(7)
    address = Address.parse(server.serve(Hello()))
    good = Codec(lambda value: None, str).dumps([address.object_id, "echo", [(1, b"x", {"k": [None]})], {}])
    valid_frame = header(size=len(good)) + good
    connection = raw_connection(server)
    for _ in range(700):
        frame = bytearray(valid_frame)
        for _ in range(rng.randint(1, 4)):
            frame[rng.randrange(0 if rng.random() < 0.1 else HEADER.size, len(frame))] = rng.randrange(256)
        try:
            connection.protocol.send(Kind.CALL, good)  # advance our state as if the valid call had been sent
            connection.sock.sendall(frame)
            connection.receive(0.04)
        except OSError, BadMessage:
            connection.close()
            until(lambda: not server._connections)  # or closing connections could hit the limit
            connection = raw_connection(server)
    connection.close()
    with Client() as client:
        assert client.proxy(address).echo("well") == "well"


def test_message_size_limit_is_enforced_on_both_sides() -> None:
    with Server("127.0.0.1", max_message=1000) as server, Client(max_message=1000) as small, Client() as large:
        address = server.serve(Hello())
        with pytest.raises(TypeError, match="limit of 1000"):
            small.proxy(address).echo("x" * 1000)
        with pytest.raises(ConnectionLost):
            large.proxy(address).echo("x" * 1000)
        assert small.proxy(address).echo(1) == 1


def test_connections_are_limited(server: Server) -> None:
    attackers = [raw_connection(server) for _ in range(20)]
    address = server.serve(Hello())
    with Client() as client:
        assert "Cannot connect" in refused(client, address)
        for attacker in attackers:
            attacker.close()
        until(lambda: not server._connections)
        assert client.proxy(address).echo(1) == 1


def test_default_server_address_is_reachable_locally() -> None:
    address = Address.parse(serve(Hello()))
    with Client() as client:
        assert client.proxy(address).echo(1) == 1
