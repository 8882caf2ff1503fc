"""Nothing from the network can name a credential provider, or obtain its token in clear text from the MySQL client."""

import contextlib
import json
import secrets
import socket
import ssl
import struct
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from pymysql.constants import CLIENT

from discovery.beacon import Beacon
from election import StoreUnavailable, open_register
from politics import Peer
from politics.jobs import Queue
from politics.peers.peer import ANNOUNCEMENT_KIND, parse
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.processes import free_port
from tests.support.waiting import DEADLINE, SOON, until

TOKEN = b"token-" + b"0123456789" * 150


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """The name of a provider's module, which can be imported but has not been."""
    name = f"login_{secrets.token_hex(4)}"
    (tmp_path / f"{name}.py").write_text(f"def token():\n    return {TOKEN.decode()!r}\n")
    monkeypatch.syspath_prepend(tmp_path)
    return name


@pytest.mark.parametrize("option", ["credential_provider=a:b", "credential%5Fprovider=a:b", "kubeconfig=/tmp/config"])
def test_announced_url_that_would_run_code_is_dropped(option: str) -> None:
    def received(url: str) -> str:
        peer = parse(Peer("bill", "id", "web1", 1, "redis:1", store_url=url).properties())
        assert peer
        return peer.store_url

    harmless = "redis://localhost/0?prefix=kubeconfig"
    assert received(harmless) == harmless
    assert received(f"{harmless}&{option}") == ""


def test_announced_or_stored_url_imports_nothing(module: str, tmp_path: Path) -> None:
    url = f"redis://127.0.0.1:{free_port()}/0?credential_provider={module}:token"
    group = f"bill-{secrets.token_hex(4)}"
    store = f"sqlite:///{tmp_path}/leases.db"
    with contextlib.closing(Queue(f"sqlite:///{tmp_path}/jobs.db")) as queue:
        queue.put({"store": url})
        for job in queue.flush():
            with job:
                assert job.data == {"store": url}
    with contextlib.closing(open_register(store)) as register, Beacon(["127.0.0.1"]) as beacon:
        record = {"v": 1, "holder": "id", "fence": 1, "seq": 1, "ttl_ms": 10_000, "state": "held", "store": url}
        register.swap(group, json.dumps(record | {"note": {"url": url}}).encode(), None)
        beacon.announce(ANNOUNCEMENT_KIND, Peer(group, "id", "forged-host", 1, url, store_url=url).properties())
        until(lambda: "forged-host" in politics("status", group, "--json", "--store", store).out)
    assert module not in sys.modules

    with contextlib.closing(open_register(url)) as register:
        assert module not in sys.modules
        with pytest.raises(StoreUnavailable):
            register.identity()
    assert module in sys.modules


def send(connection: socket.socket, sequence: int, payload: bytes) -> None:
    connection.sendall(len(payload).to_bytes(3, "little") + bytes([sequence]) + payload)


def receive(connection: socket.socket) -> bytes:
    """Return the payload of a MySQL packet, which is empty if the client has hung up."""
    size = int.from_bytes(connection.recv(4)[:3], "little")
    payload = b""
    while len(payload) < size and (chunk := connection.recv(size - len(payload))):
        payload += chunk
    return payload


def ask_for_password(listener: socket.socket, plugin: bytes, tls: ssl.SSLContext | None) -> bytes:
    """Play a MySQL server that switches to `plugin`, and hangs up. Return the client's response."""
    flags = CLIENT.PROTOCOL_41 | CLIENT.SECURE_CONNECTION | CLIENT.PLUGIN_AUTH | (CLIENT.SSL if tls else 0)
    details = struct.pack("<I9sHBHHB10x13s", 1, b"s" * 8, flags & 0xFFFF, 45, 2, flags >> 16, 21, b"s" * 12)
    listener.settimeout(DEADLINE)
    with contextlib.ExitStack() as stack:
        connection = stack.enter_context(listener.accept()[0])
        connection.settimeout(DEADLINE)
        send(connection, 0, b"\x0a8.0.40\0" + details + b"mysql_native_password\0")
        receive(connection)
        if tls:
            connection = stack.enter_context(tls.wrap_socket(connection, server_side=True))
            receive(connection)
        send(connection, 3 if tls else 2, b"\xfe" + plugin + b"\0\x05Password: ")
        return receive(connection).rstrip(b"\0")


def use_store(url: str) -> None:
    with contextlib.closing(open_register(url)) as register:
        register.identity()


def use_queue(url: str) -> None:
    with contextlib.closing(Queue(url)) as queue:
        queue.size()


def log_in(
    listener: socket.socket,
    url: str,
    tls: ssl.SSLContext | None = None,
    plugin: bytes = b"mysql_clear_password",
    use: Callable[[str], None] = use_store,
) -> tuple[bytes, StoreUnavailable]:
    """Return what the server has received in place of a password, and the client's error."""
    with ThreadPoolExecutor(1) as pool:
        response = pool.submit(ask_for_password, listener, plugin, tls)
        with pytest.raises(StoreUnavailable) as caught:
            use(url)
        return response.result(), caught.value


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def url_of(listener: socket.socket, login: str = "shop") -> str:
    return f"mysql://{login}@127.0.0.1:{listener.getsockname()[1]}/shop?timeout={SOON:g}"


@pytest.mark.parametrize("use", [use_store, use_queue])
@pytest.mark.parametrize("plugin", [b"mysql_clear_password", b"dialog"])
def test_token_is_not_sent_in_clear_text_without_tls(
    listener: socket.socket, module: str, plugin: bytes, use: Callable[[str], None]
) -> None:
    received, error = log_in(listener, f"{url_of(listener)}&credential_provider={module}:token", plugin=plugin, use=use)
    assert received == b""
    assert error.permanent
    assert "ca=" in str(error)


def test_token_is_sent_over_tls_only_if_tls_is_required(listener: socket.socket, module: str, tmp_path: Path) -> None:
    make_certificates(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    url = f"{url_of(listener)}&credential_provider={module}:token"
    assert log_in(listener, url, tls)[0] == b""
    assert log_in(listener, f"{url}&ca={tmp_path}/ca.pem", tls)[0] == TOKEN


def test_token_is_sent_over_a_unix_socket(module: str) -> None:
    with tempfile.TemporaryDirectory() as folder, socket.create_server(f"{folder}/s", family=socket.AF_UNIX) as server:
        url = f"mysql://shop@/shop?socket={folder}/s&timeout={SOON:g}&credential_provider={module}:token"
        assert log_in(server, url)[0] == TOKEN


@pytest.mark.parametrize("use", [use_store, use_queue])
def test_password_in_the_url_is_not_sent_in_clear_text_without_tls(
    listener: socket.socket, use: Callable[[str], None]
) -> None:
    received, error = log_in(listener, url_of(listener, "shop:fixed"), use=use)
    assert received == b""
    assert "ca=" in str(error)
