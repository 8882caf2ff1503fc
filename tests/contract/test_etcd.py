"""etcd-specific behaviour: member failures, snapshot restores and authentication. See also `test_ensembles.py`."""

import contextlib
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from election import Register, StoreUnavailable
from election.register import Swap
from election.stores.connections.ensemble import EnsembleSettings
from election.stores.etcd import EtcdRegister, logins
from election.stores.etcd.connection import EtcdConnection
from election.stores.etcd.generation import Generation
from election.stores.etcd.operations import prefix_range
from tests.support.certificates import make_certificates
from tests.support.processes import free_port
from tests.support.registers import client, read_error, retry_until_available, try_read
from tests.support.servers.etcd import Etcd, cluster
from tests.support.servers.gateway import assert_every_response_is_an_outage, failing_gateway
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until

pytestmark = pytest.mark.xdist_group("etcd")


@pytest.fixture
def etcd(server_of: Callable[[str], Etcd]) -> Etcd:
    """The etcd shared with the other contract tests."""
    return server_of("etcd")


@pytest.fixture
def own_etcd() -> Iterator[Etcd]:
    with Etcd() as server:
        yield server


def test_only_member_is_not_retried_after_a_timeout(etcd: Etcd) -> None:
    with Proxy(etcd.port) as proxy, client(f"etcd://127.0.0.1:{proxy.port}/silent?timeout=0.5") as register:
        retry_until_available(lambda: register.read("a"))
        before = len(proxy.connections)
        with proxy.holding(proxy.answers), pytest.raises(StoreUnavailable):
            register.read("a")
        assert len(proxy.connections) == before


def test_restart_keeps_versions_and_generation(etcd: Etcd) -> None:
    with client(f"{etcd.url}/restart") as register:
        version = register.swap("a", b"1", None)
        etcd.restart()
        until(lambda: try_read(register))
        new = register.swap("a", b"2", version)
        assert new is not None
        assert register.generation(new) == register.generation(version)


@pytest.mark.parametrize("survivor", [True, False])
def test_every_snapshot_restore_starts_a_new_generation(own_etcd: Etcd, tmp_path: Path, survivor: bool) -> None:
    with client(own_etcd.url) as old:
        # Detection needs more revisions than the log entries added by repeated Raft elections on a loaded host.
        for number in range(50):
            old.swap(f"other {number}", b"", None)
        version = old.swap("a", b"saved", None)
        own_etcd.save(tmp_path / "snapshot")
        later = old.swap("a", b"lost", version)
        if not survivor:
            old.close()
        seen = {old.generation(version)}
        for _ in range(2):
            own_etcd.restore(tmp_path / "snapshot")
            with client(own_etcd.url) as new:
                cell = (old if survivor else new).read("a")
                assert cell is not None
                assert cell.data == b"saved"
                assert cell.version[1] == version[1]
                assert new.generation(cell.version) not in seen
                seen.add(new.generation(cell.version))
                for register in (old, new):
                    assert register.swap("a", b"late", version) is None
                    assert register.swap("a", b"late", later) is None
                    assert register.version("a") == cell.version
                    assert not register.remembers(100)


def test_batch_rejects_only_swaps_from_an_old_generation(own_etcd: Etcd, tmp_path: Path) -> None:
    with client(own_etcd.url) as register:
        old = register.swap_many([Swap(name, b"", None) for name in "abc"])
        own_etcd.save(tmp_path / "snapshot")
        register.swap("d", b"", None)
        own_etcd.restore(tmp_path / "snapshot")
        new = register.version("b")
        swaps = [Swap("a", b"", old[0]), Swap("b", b"", new), Swap("c", b"", old[2]), Swap("d", b"", None)]
        assert [answer is None for answer in register.swap_many(swaps)] == [True, False, True, False]


def test_new_generation_applies_to_connected_clients(etcd: Etcd) -> None:
    with client(f"{etcd.url}/begin") as register:
        version = register.swap("a", b"", None)
        assert register.remembers(0)
        etcd.control("put", "begin/generation", Generation("0" * 32, "1", 0).dump().decode())
        assert register.swap("a", b"late", version) is None
        assert register.generation(register.version("a")) != register.generation(version)
        etcd.control("put", "begin/generation", "nonsense")
        assert register.read("a") is not None


def test_cluster_tolerates_losing_one_member_but_not_two() -> None:
    with cluster(3) as members:
        addresses = ",".join(member.address for member in members)
        with client(f"etcd://{addresses}?timeout=2") as register:
            retry_until_available(lambda: register.swap("a", b"1", None))
            version = retry_until_available(lambda: register.version("a"))
            assert version is not None
            for member in members:
                member.stop()
                assert retry_until_available(lambda: register.version("a")) == version
                member.start()
            members[0].stop()
            members[1].stop()
            with pytest.raises(StoreUnavailable):
                register.read("a")


def test_prefix_permission_suffices_and_bad_credentials_fail_permanently(own_etcd: Etcd) -> None:
    for command in (
        "user add root:secret", "user grant-role root root", "user add app:hidden%word", "role add app",
        "role grant-permission app readwrite politics/ politics0", "user grant-role app app", "auth enable",
    ):  # fmt: skip
        own_etcd.control(*command.split())
    with client(f"etcd://app:hidden%25word@{own_etcd.address}") as register:
        assert register.swap("a", b"1", None) is not None
        assert register.remembers(0)
        assert list(register.names() or ()) == ["a"]
        hints = register.watch("a", lambda: None)
        assert hints is not None
        until(lambda: hints.live)
    for url in (
        f"etcd://app:hidden@{own_etcd.address}",
        own_etcd.url,
        f"etcd://app:hidden%25word@{own_etcd.address}/x",
    ):
        with client(url) as register, pytest.raises(StoreUnavailable) as caught:
            register.read("a")
        assert caught.value.permanent
        assert "hidden" not in str(caught.value) + repr(register.__dict__)


def enable_auth(server: Etcd) -> None:
    for command in ("user add root:secret", "user grant-role root root", "auth enable"):
        server.control(*command.split())


def test_jwt_is_renewed_after_a_change_of_roles(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("signing key")
    with Etcd("--bcrypt-cost=4", f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path}/key") as server:
        enable_auth(server)
        with client(f"etcd://root:secret@{server.address}") as register:
            version = register.swap("a", b"1", None)
            server.control("--user=root:secret", "role", "add", "one")
            version = register.swap("a", b"2", version)
            assert version is not None
            server.control("--user=root:secret", "role", "add", "two")
            assert register.version("a") == version


def test_client_certificate_works_only_without_a_common_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make_certificates(tmp_path)
    monkeypatch.chdir(tmp_path)
    sign = "openssl req -x509 -key server.key -CA ca.pem -CAkey ca.key -subj /O=shop -out nameless.pem"
    subprocess.run(sign.split(), check=True, capture_output=True)
    server = Etcd("--client-cert-auth", "--trusted-ca-file=ca.pem", "--cert-file=server.pem", "--key-file=server.key")
    secure = f"127.0.0.1:{free_port()}"
    server._command.append(f"--listen-client-urls=http://{server.address},https://{secure}")
    with server:
        enable_auth(server)
        url = f"etcds://root:secret@{secure}?timeout=10&ca=ca.pem&key=server.key"
        with client(f"{url}&cert=server.pem") as register:
            error = read_error(register)
        assert error.permanent
        assert "without a Common Name" in str(error)
        with client(f"{url}&cert=nameless.pem") as register:
            assert register.swap("a", b"1", None) is not None


def test_expired_token_is_renewed(own_etcd: Etcd) -> None:
    enable_auth(own_etcd)
    with client(f"etcd://root:secret@{own_etcd.address}") as register:
        version = register.swap("a", b"1", None)
        assert isinstance(register, EtcdRegister)
        assert register._holder.get().connection
        register._holder.get().connection._headers["Authorization"] = "unknown.1"
        assert register.swap("a", b"2", version) is not None


def responds(register: Register) -> bool:
    try:
        register.read("a")
    except StoreUnavailable:
        return False
    return True


def test_member_that_answers_reads_but_not_logins_gets_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1.0
    monkeypatch.setattr(logins, "uptime", lambda: now)
    with Etcd("--bcrypt-cost=4") as server, Proxy(server.port) as proxy:
        enable_auth(server)
        proxy.alter = lambda data: b"" if b"200 OK" in data or b'"token"' in data else data  # refusals still arrive
        with client(f"etcd://root:secret@127.0.0.1:{proxy.port}?timeout=0.5") as register:
            until(lambda: "overloaded" in str(read_error(register)), "a pause")
            proxy.alter = bytes
            now += logins.FIRST_PAUSE_SECONDS / 4
            error = read_error(register)
            assert "overloaded" in str(error)
            assert not error.permanent

            def responds_after_the_pause() -> bool:
                nonlocal now
                now += logins.LONGEST_PAUSE_SECONDS
                return responds(register)

            until(responds_after_the_pause)


def test_member_that_hangs_gets_no_pause_and_only_one_login(etcd: Etcd) -> None:
    with Proxy(etcd.port) as proxy, client(f"etcd://app:secret@127.0.0.1:{proxy.port}/hang?timeout=0.5") as register:
        with proxy.holding(proxy.answers):
            errors = [str(read_error(register)) for _ in range(3)]
        assert not any("overloaded" in error for error in errors)
        until(lambda: proxy.sent(b"/kv/txn") == 2, "two reads without a login")
        until(lambda: proxy.sent(b"/auth/authenticate") == 1, "one login")
        until(lambda: responds(register))


def test_watch_notifies_the_changed_cell_and_survives_a_restart(etcd: Etcd) -> None:
    with client(f"{etcd.url}/watch") as one, client(f"{etcd.url}/watch") as two:
        notified: dict[str, threading.Event] = {name: threading.Event() for name in "abc"}
        hints = {name: one.watch(name, event.set) for name, event in notified.items()}
        assert all(each is not None for each in hints.values())
        until(lambda: all(each and each.live for each in hints.values()))
        assert notified["a"].wait(10)  # existing watches are notified when the stream comes up
        notified["a"].clear()
        version = two.swap("a", b"1", None)
        assert notified["a"].wait(10)
        notified["a"].clear()
        notified["b"].clear()
        version = two.swap("a", b"1", version)
        assert notified["a"].wait(10)
        assert not notified["b"].is_set()
        hints["c"].close()  # type: ignore[union-attr]
        notified["a"].clear()
        etcd.stop()
        until(lambda: not hints["a"].live)  # type: ignore[union-attr]
        etcd.start()
        until(lambda: hints["a"].live)  # type: ignore[union-attr]
        for event in notified.values():
            event.clear()
        assert until(lambda: try_read(two))
        assert two.swap("a", b"2", version) is not None
        assert notified["a"].wait(10)
        assert not notified["c"].is_set()
        for each in hints.values():
            each.close()  # type: ignore[union-attr]
            each.close()  # type: ignore[union-attr]
        until(lambda: not any(thread.name == "store hints" for thread in threading.enumerate()))


def test_closed_connection_does_not_open_a_stream(etcd: Etcd) -> None:
    connection = EtcdConnection("127.0.0.1", etcd.port, EnsembleSettings())
    connection.close()
    with pytest.raises(StoreUnavailable, match="the connection was closed"):
        next(connection.stream("/watch", {"create_request": prefix_range("x")}))


def test_full_database_rejects_a_new_store_but_serves_reads() -> None:
    with Etcd("--quota-backend-bytes", "200000") as server, client(server.url) as one, client(server.other_url) as two:
        version = one.swap("a", b"", None)
        with contextlib.suppress(AssertionError):
            for number in range(100):
                server.control("put", str(number), "x" * 50_000)
        with pytest.raises(StoreUnavailable, match="space exceeded") as caught:
            two.read("a")
        assert not caught.value.permanent
        assert one.version("a") == version


def test_non_etcd_server_is_unavailable() -> None:
    for answer in (
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]",
        b"HTTP/1.1 302 Found\r\nLocation: /\r\n\r\n",
        b"\0",
    ):
        with socket.create_server(("127.0.0.1", 0)) as server:

            def serve(server: socket.socket = server, answer: bytes = answer) -> None:
                with contextlib.suppress(OSError):
                    while True:
                        connection, _ = server.accept()
                        with connection:
                            connection.recv(1 << 16)
                            connection.sendall(answer)

            thread = threading.Thread(target=serve, daemon=True)
            thread.start()
            with client(f"etcd://127.0.0.1:{server.getsockname()[1]}") as register, pytest.raises(StoreUnavailable):
                register.read("a")
            server.shutdown(socket.SHUT_RDWR)
            thread.join()


def test_tls_to_a_plain_member_suggests_the_plain_scheme(etcd: Etcd) -> None:
    plain = etcd.url.replace("etcd:", "etcds:")
    with client(plain) as register, pytest.raises(StoreUnavailable, match="use etcd://"):
        register.read("a")


def test_disabled_gateway_is_a_permanent_error_that_names_the_setting() -> None:
    with Etcd("--enable-grpc-gateway=false") as server, client(server.url) as register:
        with pytest.raises(StoreUnavailable, match="enable-grpc-gateway: true") as caught:
            register.read("a")
        assert caught.value.permanent


@pytest.mark.parametrize("login", ["", "app:secret@"])
@pytest.mark.usefixtures("no_garbage_collection")
def test_any_error_from_a_proxy_is_an_outage(login: str) -> None:
    with failing_gateway() as gateway:
        assert_every_response_is_an_outage(gateway, f"etcd://{login}127.0.0.1:{gateway.server_port}?timeout=10")
