"""memcached with TLS, passwords, Unix sockets, load balancers and connection limits."""

import contextlib
import itertools
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from election import BadStoreURL, StoreUnavailable, open_register
from election.record import MAX_CELL_BYTES
from election.register import Cell, Swap
from election.stores.memcached.access import ServerAccess
from election.stores.memcached.register import MemcachedRegister
from politics.ops.doctor import probe
from politics.ops.doctor.memcached import check_memcached_server
from tests.support.certificates import make_certificates
from tests.support.forks import in_fork
from tests.support.processes import running
from tests.support.registers import client, read_data, read_error, retry_until_available
from tests.support.servers.memcached import Memcached
from tests.support.servers.memcached_proxy import MemcachedProxy
from tests.support.servers.proxy import Proxy
from tests.support.waiting import SOON, until

PASSWORD, QUOTED = "p@ss/w:örd", "p%40ss%2Fw%3A%C3%B6rd"


class RestrictedMemcached(Memcached):
    """A memcached with access control or a Unix socket. It counts as ready once it accepts connections."""

    def __init__(self, *options: str, path: Path | None = None) -> None:
        super().__init__(*options, *(("-s", str(path)) if path else ()))
        self.path = path

    def answers(self) -> bool:
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX if self.path else socket.AF_INET) as ours:
            ours.settimeout(SOON)
            ours.connect(str(self.path) if self.path else (self.host, self.port))
            return True
        return False


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory that servers can use after dropping root privileges."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        yield Path(name)


@pytest.fixture
def auth_options(directory: Path) -> tuple[str, ...]:
    """Server options that require a password."""
    (directory / "users").write_text(f"other:secret\napp:{PASSWORD}\n")
    (directory / "users").chmod(0o644)
    return "-Y", str(directory / "users")


@pytest.fixture
def tls(directory: Path) -> tuple[str, ...]:
    """Server options for TLS, with a certificate for 127.0.0.1."""
    make_certificates(directory)
    directory.chmod(0o777)
    return (
        "-Z",
        "-o",
        f"ssl_chain_cert={directory}/server.pem,ssl_key={directory}/server.key,ssl_ca_cert={directory}/ca.pem",
    )


def permanent_error(url: str) -> str:
    """Assert that a read fails permanently without leaking the password, and return the message."""
    with client(url) as register:
        with pytest.raises(StoreUnavailable) as caught:
            register.read("a")
        assert caught.value.permanent, caught.value
        assert "ss/w" not in str(caught.value) + repr(vars(register))
        return str(caught.value)


def works(url: str) -> bool:
    """Exercise the register and the doctor's probe, and return whether the last write is read back."""
    with client(url) as register:
        assert isinstance(register, MemcachedRegister)
        version = register.swap("a", b"1", None)
        assert version is not None
        assert register.swap("a", b"2", version) is not None
        assert None not in register.versions(["a"] * 300)
        assert register.identity() == register.identity()
        assert not register.remembers(86_400)  # the shared server is as old as this test run
        found = probe.measure_memcached(register, 0.05, threading.Event())
        assert (found.error, found.commands, found.reached) == ("", "", True)
        assert "ss/w" not in repr(found)
        cell = register.read("a")
        return cell is not None and cell.data == b"2"


def test_wrong_or_missing_password_is_a_permanent_error(auth_options: tuple[str, ...]) -> None:
    with RestrictedMemcached(*auth_options) as server:
        assert works(f"memcached://app:{QUOTED}@{server.address}")
        for wrong in (f"nobody:{QUOTED}", f"app:{QUOTED}x", "app:secret"):
            message = permanent_error(f"memcached://{wrong}@{server.address}")
            assert server.address in message
            assert "rejected" in message
        assert "requires a password" in permanent_error(server.url)
        with client(f"memcached://app:wrong@{server.address}") as register:
            found = probe.measure_memcached(register, 0.05, threading.Event())  # type: ignore[arg-type]
            assert "rejected" in found.error
            assert found.address == server.address


def test_password_is_sent_to_every_shard(auth_options: tuple[str, ...]) -> None:
    with contextlib.ExitStack() as stack:
        addresses = {stack.enter_context(RestrictedMemcached(*auth_options)).address for _ in range(2)}
        register = stack.enter_context(client(f"memcached://app:{QUOTED}@{','.join(addresses)}"))
        names = [f"name {number}" for number in range(50)]
        assert {register.shard(name).address for name in names} == addresses  # type: ignore[attr-defined]
        for name in names:
            assert register.swap(name, b"", None) is not None


def test_server_without_authentication_does_not_store_the_password(memcached: Memcached) -> None:
    assert works(memcached.url.replace("//", f"//app:{QUOTED}@"))
    assert memcached.ask("get politics") == "END"


def test_echo_server_does_not_leak_the_password_into_errors() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def echo() -> None:
            with contextlib.suppress(OSError):
                connection, _ = listening.accept()
                with connection:
                    while data := connection.recv(1 << 16):
                        connection.sendall(data)

        thread = threading.Thread(target=echo, daemon=True)
        thread.start()
        url = f"memcached://app:{QUOTED}@127.0.0.1:{listening.getsockname()[1]}"
        with client(url) as register, pytest.raises(StoreUnavailable) as caught:
            register.read("a")
        assert "ss/w" not in str(caught.value)
        assert caught.value.permanent
        thread.join()


def test_doctor_closes_earlier_connections_when_a_later_one_fails(memcached: Memcached, monkeypatch) -> None:
    connect, made = ServerAccess.connect, list[Any]()

    def fail_in_the_end(*where: Any) -> Any:
        if len(made) == 2:
            raise TimeoutError("timed out")
        made.append(connect(*where))
        return made[-1]

    monkeypatch.setattr(ServerAccess, "connect", fail_in_the_end)
    with client(memcached.url) as register:
        assert probe.measure_memcached(register, 0.05, threading.Event()).error == "timed out"  # type: ignore[arg-type]
    assert [each.sock for each in made] == [None, None]


def test_cli_redacts_the_password(memcached: Memcached) -> None:
    url = memcached.url.replace("//", "//app:hunter2@")
    for name, keyword in (("--store", "memcached://app:***@127.0.0.1"), ("--servers", "store URL")):
        given = url if name == "--store" else url.removeprefix("memcached://")
        with running(sys.executable, "-m", "politics", "status", "group", name, given) as command:
            _, printed = command.result()
        assert keyword in " ".join(printed.split())
        assert "hunter2" not in printed


class Balancer(Proxy):
    """Sends each connection to the next server, like a Kubernetes service."""

    def __init__(self, *ports: int) -> None:
        self._turns = itertools.cycle(ports)
        super().__init__(0)

    target = property(lambda self: next(self._turns), lambda *_: None)  # type: ignore[assignment]


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_load_balancer_is_rejected_but_a_replaced_server_is_not(host: str) -> None:
    with Memcached() as one, Memcached() as other:
        for turns in ([one.port, other.port], [one.port] * 4 + [other.port] * 8):
            with Balancer(*turns) as service:
                assert "several memcacheds" in permanent_error(f"memcached://{host}:{service.port}?timeout={SOON}")
        replaced = [one.port] * 3 + [other.port] * 50  # while we connect
        with Balancer(*replaced) as service:
            assert works(f"memcached://127.0.0.1:{service.port}?timeout={SOON}")


@pytest.mark.parametrize("servers", [1, 2])
def test_tls_name_with_two_addresses_is_rejected_only_if_they_are_two_servers(tls, directory, monkeypatch, servers):
    make_certificates(directory, "DNS:cache.example.com")
    resolve = socket.getaddrinfo

    def resolve_to_both(host, *rest, **more):
        hosts = ["127.0.0.1", "127.0.0.2"] if host == "cache.example.com" else [host]
        return [info for each in hosts for info in resolve(each, *rest, **more)]

    with RestrictedMemcached(*tls) as one, RestrictedMemcached(*tls) as other:
        ports = {"127.0.0.1": one.port, "127.0.0.2": one.port if servers == 1 else other.port}
        connect = socket.socket.connect
        monkeypatch.setattr(socket, "getaddrinfo", resolve_to_both)
        monkeypatch.setattr(socket.socket, "connect", lambda self, to: connect(self, ("127.0.0.1", ports[to[0]])))
        url = f"memcacheds://cache.example.com?ca={directory}/ca.pem"
        if servers == 1:
            assert works(url)
        else:
            assert "several memcacheds" in permanent_error(url)


def test_balancer_on_a_unix_socket_is_rejected(monkeypatch, directory):
    with RestrictedMemcached(path=directory / "a") as one, RestrictedMemcached(path=directory / "b") as other:
        backends, connect = itertools.cycle([one.path, other.path]), socket.socket.connect
        monkeypatch.setattr(socket.socket, "connect", lambda self, _: connect(self, str(next(backends))))
        assert "several memcacheds" in permanent_error(f"memcached://{directory}/sidecar?timeout={SOON}")


def test_proxy_without_stats_is_rejected(own_memcached):
    class Twemproxy(MemcachedProxy):
        def answer(self, line, more, behind):
            if line.startswith(b"stats"):
                raise ConnectionError
            return super().answer(line, more, behind)

    with Twemproxy(own_memcached) as proxy:
        assert "twemproxy" in permanent_error(f"{proxy.url}?timeout={SOON}")


@pytest.mark.parametrize("kind", ["plain", "password", "tls"])
def test_connection_limit_is_a_temporary_error(kind, request, directory):
    options = () if kind == "plain" else request.getfixturevalue("tls" if kind == "tls" else "auth_options")
    with RestrictedMemcached("-t", "1", "-c", "40", *options) as server, contextlib.ExitStack() as stack:
        url = {
            "plain": f"memcached://{server.address}?",
            "password": f"memcached://app:{QUOTED}@{server.address}?",
            "tls": f"memcacheds://{server.address}?ca={directory}/ca.pem&",
        }[kind]
        register = stack.enter_context(client(f"{url}timeout={SOON}"))
        # The server's single thread handles earlier disconnects before it responds, so no slot is freed later.
        barrier = stack.enter_context(client(f"{url}timeout={SOON}"))
        assert [barrier.read("a") for _ in range(3)] == [None] * 3
        others = [stack.enter_context(socket.create_connection((server.host, server.port))) for _ in range(45)]
        with pytest.raises(StoreUnavailable, match="connection limit") as caught:
            register.read("a")
        assert not caught.value.permanent
        (finding,) = check_memcached_server(probe.measure_memcached(register, 0.05, threading.Event()), 10)
        assert "-c" in finding.remedy
        for other in others:
            other.close()

        def reconnects():
            with contextlib.suppress(StoreUnavailable):
                return register.identity()

        until(reconnects)


def test_tls_verifies_certificate_and_host_name(tls: tuple[str, ...], directory: Path) -> None:
    with RestrictedMemcached(*tls) as server:
        assert works(f"memcacheds://{server.address}?ca={directory}/ca.pem")
        assert "not trusted" in permanent_error(f"memcacheds://{server.address}")
        with (
            client(server.url) as register,
            pytest.raises(StoreUnavailable, match="memcacheds://"),
        ):
            register.read("a")
        keyword = permanent_error(f"memcacheds://localhost:{server.port}?ca={directory}/ca.pem")
        assert "Hostname mismatch" in keyword
        assert "ca=/nowhere" in permanent_error(f"memcacheds://{server.address}?ca=/nowhere")
        assert "cert=/nowhere" in permanent_error(f"memcacheds://{server.address}?cert=/nowhere&key=/nowhere")


def test_tls_combines_with_a_password(tls: tuple[str, ...], auth_options: tuple[str, ...], directory: Path) -> None:
    with RestrictedMemcached(*tls, *auth_options) as server:
        assert works(f"memcacheds://app:{QUOTED}@{server.address}?ca={directory}/ca.pem")
        assert "rejected" in permanent_error(f"memcacheds://app:x@{server.address}?ca={directory}/ca.pem")
        assert "certificate" in permanent_error(f"memcacheds://app:{QUOTED}@{server.address}")


def test_client_certificate_is_sent(tls: tuple[str, ...], directory: Path) -> None:
    with RestrictedMemcached(*tls[:-1], tls[-1] + ",ssl_verify_mode=2") as server:
        url = f"memcacheds://{server.address}?ca={directory}/ca.pem"
        assert works(f"{url}&cert={directory}/server.pem&key={directory}/server.key")
        with client(url) as register, pytest.raises(StoreUnavailable):
            register.read("a")


def test_frozen_tls_server_times_out(tls: tuple[str, ...], directory: Path) -> None:
    with (
        RestrictedMemcached(*tls) as server,
        client(f"memcacheds://{server.address}?ca={directory}/ca.pem&timeout=0.2") as register,
    ):
        with client(f"memcacheds://{server.address}?ca={directory}/ca.pem&timeout=10") as tolerant:
            assert tolerant.swap("a", b"1", None) is not None
        version = retry_until_available(lambda: register.version("a"))
        server.freeze()
        for call in (lambda: register.swap("a", b"2", version), lambda: register.read("a")):
            with pytest.raises(StoreUnavailable, match="timed out") as caught:
                call()
            assert not caught.value.permanent
        server.thaw()
        assert read_data(register, "a") in (b"1", b"2")


def test_tls_to_a_plain_server_is_a_permanent_error(memcached: Memcached) -> None:
    assert "Use memcached://" in permanent_error(f"memcacheds://{memcached.address}")


def test_forked_child_does_not_disturb_the_tls_session(tls: tuple[str, ...], directory: Path) -> None:
    with (
        RestrictedMemcached(*tls) as server,
        client(f"memcacheds://{server.address}?ca={directory}/ca.pem") as register,
    ):
        version = register.swap("a", b"1", None)
        assert in_fork(lambda: register.read("a") is not None)
        assert register.swap("a", b"2", version) is not None


def test_first_connection_imports_nothing(memcached: Memcached) -> None:
    """A child forked during an import would hang on importing the same module."""
    code = f"""
import sys
from election import open_register
register = open_register("{memcached.url}")
before = {{*sys.modules}}
register.read("a")
print(*sys.modules.keys() - before)
register.close()
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == []


def test_unix_socket_works_with_and_without_a_password(directory: Path, auth_options: tuple[str, ...]) -> None:
    with RestrictedMemcached(path=directory / "m.sock"):
        assert works(f"memcached://{directory}/m.sock")
    with RestrictedMemcached(*auth_options, path=directory / "n.sock"):
        assert works(f"memcached://app:{QUOTED}@{directory}/n.sock")
        assert f"memcached at {directory}/n.sock cannot be used" in permanent_error(
            f"memcached://app:x@{directory}/n.sock"
        )
    with client(f"memcached://{directory}/gone.sock") as register, pytest.raises(StoreUnavailable) as caught:
        register.read("a")
    assert not caught.value.permanent


@pytest.mark.parametrize(
    ("sizes", "prefix"),
    [([8000] * 48, ""), ([MAX_CELL_BYTES] * 20, ""), ([10, MAX_CELL_BYTES, 1000] * 30, ""), ([1] * 2000, "é" * 36)],
    ids=["large", "largest", "mixed", "long names"],
)
def test_large_batch_is_written_through_a_unix_socket(directory: Path, sizes: list[int], prefix: str) -> None:
    """Each response repeats its cell, and the server stops reading while we do not read its responses."""
    swaps = [Swap(f"{prefix}{number}", bytes([number % 256]) * size, None) for number, size in enumerate(sizes)]
    url = f"memcached://{directory}/m.sock?timeout=10"
    with RestrictedMemcached(path=directory / "m.sock"), contextlib.closing(open_register(url)) as register:
        versions = register.swap_many(swaps)
        cells = register.read_many([swap.name for swap in swaps])
    assert cells == [Cell(swap.data, version) for swap, version in zip(swaps, versions, strict=True)]


def test_sharding_ignores_tls_and_passwords() -> None:
    urls = ("memcached://a,b,c:1", "memcached://u:p@a,b,c:1", "memcacheds://a,b,c:1", "memcacheds://u:q@a,b,c:1")
    registers = [open_register(url) for url in urls]
    for number in range(100):
        assert len({each.shard(f"name {number}").address for each in registers}) == 1  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("url", "keyword"),
    [
        ("memcached://pass@a", "a user and a password without spaces"),
        ("memcached://:hunter2@a", "a user and a password without spaces"),
        ("memcached://a%20b:hunter2@a", "a user and a password without spaces"),
        ("memcached://u:hunter2%20word@a", "a user and a password without spaces"),
        ("memcached://u:hunter2%0D%0A@a", "a user and a password without spaces"),
        (f"memcached://u:hunter2{'x' * 300}@a", "254 bytes"),
        ("memcached://u:hunter2/nis@a", "%2F"),
        ("memcached://a?ca=/x", "unknown option ca"),
        ("memcacheds:///x.sock", "Unix socket"),
        ("memcacheds://a?key=/x", "cert="),
        ("memcached://u:hunter2@", "not host:port"),
    ],
)
def test_invalid_url_is_rejected_without_the_password(url: str, keyword: str) -> None:
    with pytest.raises(BadStoreURL, match=keyword) as caught:
        open_register(url)
    assert "hunter2" not in str(caught.value)


def test_requests_longer_than_a_tls_record_are_answered(tls: tuple[str, ...], directory: Path) -> None:
    """memcached before 1.6.39 stops reading if a command ends in the middle of its second record."""
    with (
        RestrictedMemcached(*tls) as server,
        client(f"memcacheds://{server.address}?ca={directory}/ca.pem&timeout={SOON}") as register,
    ):
        assert isinstance(register, MemcachedRegister)
        for size in 250, 400, 700, 1000:
            swaps = [Swap(f"{size}/{number}", b"x" * size, None) for number in range(48)]
            answers: list[Any] = []
            register.swap_batch(swaps, answers)
            assert len(answers) == len(swaps)
            assert None not in answers
        version = None
        for size in 16_000, 16_350, 20_000, 40_000:
            version = register.swap("long", b"x" * size, version)
            assert version is not None
        assert register.versions([f"{number:0>79}" for number in range(1024)]) == [None] * 1024


@pytest.mark.parametrize("url", ["memcached://{}", "memcached://app:secret@{}"])
def test_server_that_speaks_only_the_binary_protocol_of_sasl_is_named(url: str) -> None:
    """`-S` implies `-B binary`, and not every build of memcached has it."""
    with RestrictedMemcached("-B", "binary") as server, client(url.format(server.address)) as register:
        assert "SASL" in str(read_error(register))


def test_quorum_names_sasl_too() -> None:
    with contextlib.ExitStack() as stack:
        addresses = [stack.enter_context(RestrictedMemcached("-B", "binary")).address for _ in range(3)]
        register = stack.enter_context(client(f"quorum+memcached://{','.join(addresses)}"))
        assert "SASL" in str(read_error(register))
