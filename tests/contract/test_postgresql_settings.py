"""Connection settings that a server or proxy rejects, for leases and job queues."""

import contextlib
import gc
import socket
import socketserver
import ssl
import struct
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from select import select

import pytest

from election import StoreUnavailable
from politics.jobs import Queue
from tests.support.certificates import make_certificates
from tests.support.queues import create_our_tables, queue_error
from tests.support.registers import client, permanent_error
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import SOON

pytestmark = pytest.mark.xdist_group("postgresql")

RDS_PROXY = "Feature not supported: RDS Proxy currently doesn't support command-line options."
SCHEMAS = "SELECT DISTINCT schemaname FROM pg_tables WHERE tablename LIKE 'politics%'"


@contextlib.contextmanager
def proxy(server: PostgreSQLServer, database: str, objection: Callable[[], str | None]) -> Iterator[str]:
    """Yield the URL of a proxy that answers a start-up packet with `options` by `objection()`, unless that is None."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            while len(startup := self.request.recv(1 << 16)) == 8:  # a request for encryption
                self.request.sendall(b"N")
            if b"\0options\0" in startup and (message := objection()):
                error = f"SFATAL\0C0A000\0M{message}\0\0".encode()
                self.request.sendall(b"E" + struct.pack("!i", len(error) + 4) + error)
                return
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", server.port)) as backend:
                backend.sendall(startup)
                other = {backend: self.request, self.request: backend}
                while data := (source := select(list(other), [], [])[0][0]).recv(1 << 16):
                    other[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.url_of(database).replace(f":{server.port}/", f":{listener.server_address[1]}/")
        finally:
            listener.shutdown()


@pytest.mark.parametrize("message", [RDS_PROXY, "bad packet"])
def test_default_schema_works_through_a_proxy_that_rejects_options(
    postgresql: PostgreSQLServer, database: str, message: str
) -> None:
    with proxy(postgresql, database, lambda: message) as url:
        create_our_tables(f"{url}&schema=public")
    assert postgresql.sql(SCHEMAS, database) == [("public",)]


def test_other_options_are_refused_by_such_a_proxy(postgresql: PostgreSQLServer, database: str) -> None:
    postgresql.sql("CREATE SCHEMA billing", database)
    with proxy(postgresql, database, lambda: RDS_PROXY) as url:
        for option in ("schema=billing", "options=-cwork_mem%3D8MB"):
            assert "ALTER ROLE" in permanent_error(f"{url}&{option}")
            assert "ALTER ROLE" in queue_error(f"{url}&{option}")
    assert postgresql.sql(SCHEMAS, database) == []


@pytest.mark.parametrize(
    ("message", "permanent"),
    [
        ("The IAM authentication failed because of too many competing requests.", False),
        ("The IAM authentication failed for the role shop. Check the IAM token for this role and try again.", True),
        ("The password that was provided for the role shop is wrong.", True),
    ],
)
def test_rds_proxy_throttling_is_an_outage_and_its_rejection_a_refusal(
    postgresql: PostgreSQLServer, database: str, message: str, permanent: bool
) -> None:
    with proxy(postgresql, database, lambda: message) as address:
        url = f"{address}&options=-cwork_mem%3D8MB"
        with client(url) as register, Queue(url) as queue:
            for use in (register.identity, queue.size):
                with pytest.raises(StoreUnavailable) as caught:
                    use()
                assert caught.value.permanent == permanent


def token() -> str:
    return "a provider's token"


@pytest.mark.parametrize("refusal", ["no pg_hba.conf entry for host", 'Ident authentication failed for user "shop"'])
@pytest.mark.parametrize("query", ["", f"&credential_provider={__name__}:token"], ids=["password", "provider"])
def test_full_server_is_an_outage_although_it_refuses_the_attempt_without_tls(
    tmp_path: Path, refusal: str, query: str
) -> None:
    make_certificates(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")

    def refuse(connection: socket.socket, state: str, message: str) -> None:
        error = f"SFATAL\0C{state}\0M{message}\0\0".encode()
        connection.sendall(b"E" + struct.pack("!i", len(error) + 4) + error)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            asks_for_tls = len(self.request.recv(1 << 16)) == 8
            if not asks_for_tls:
                refuse(self.request, "28000", refusal)
                return
            self.request.sendall(b"S")
            with tls.wrap_socket(self.request, server_side=True) as encrypted:
                encrypted.recv(1 << 16)
                refuse(encrypted, "53300", "sorry, too many clients already")

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        port = listener.server_address[1]
        url = f"postgresql://shop@127.0.0.1:{port}/shop?gssencmode=disable&sslmode=prefer&timeout={SOON:g}{query}"
        try:
            with client(url) as register, Queue(url) as queue:
                for use in (register.identity, queue.size):
                    with pytest.raises(StoreUnavailable, match="too many clients") as caught:
                        use()
                    assert not caught.value.permanent
        finally:
            listener.shutdown()


@pytest.mark.parametrize("user", ["register", "queue"])
def test_login_that_times_out_closes_its_socket(user: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as stalled, contextlib.ExitStack() as stack:
        url = f"postgresql://shop@127.0.0.1:{stalled.getsockname()[1]}/shop?timeout=0.5"
        use = stack.enter_context(client(url)).identity if user == "register" else stack.enter_context(Queue(url)).size
        gc.disable()
        stack.callback(gc.enable)
        with pytest.raises(StoreUnavailable) as kept:  # an outage's tracker keeps the error too
            use()
        connection, _ = stalled.accept()
        with connection:
            connection.settimeout(SOON)
            while connection.recv(1 << 16):  # times out unless the client has closed it
                pass
        assert not kept.value.permanent


def test_busy_server_is_not_mistaken_for_such_a_proxy(postgresql: PostgreSQLServer, database: str) -> None:
    postgresql.sql("CREATE SCHEMA billing", database)
    objections = list[str]()
    with (
        proxy(postgresql, database, lambda: objections.pop() if objections else None) as url,
        client(f"{url}&schema=billing") as register,
        Queue(f"{url}&schema=billing") as queue,
    ):
        for use in (lambda: register.read("a"), queue.size):
            objections.append("sorry, too many clients already")
            with pytest.raises(StoreUnavailable, match="too many") as caught:
                use()
            assert not caught.value.permanent
            use()
    assert postgresql.sql(SCHEMAS, database) == [("billing",)]


@pytest.mark.parametrize(
    ("option", "keyword"),
    [
        ("options=-cno_such_setting%3D1", "no_such_setting"),
        ("options=-csearch_path%3Dpublic%20-cwork_mem%3Dmuch", "work_mem"),
        ("options=-cwork_mem%3D1", "work_mem"),
        ("options=-cenable_seqscan%3Dmaybe", "enable_seqscan"),
        ("options=-cshared_buffers%3D1GB", "shared_buffers"),
        ("options=-cwork_mem", "work_mem"),
        ("options=search_path%3Dpublic", "search_path"),
        ("options=-csearch_path%3Da,,b", "search_path"),
        ("client_encoding=klingon", "klingon"),
        ("target_session_attrs=best", "best"),
        ("keepalives_count=many", "many"),
        ("port=70000", "70000"),
        ("port=1,2", "port"),
    ],
)
def test_invalid_setting_is_not_an_outage(postgresql: PostgreSQLServer, option: str, keyword: str) -> None:
    for error_of in (permanent_error, queue_error):
        assert keyword in error_of(f"{postgresql.url}&{option}").partition("cannot be used")[2]


@pytest.mark.parametrize(("name", "value"), [("PGOPTIONS", "-c nope=1"), ("PGTZ", "Mars"), ("PGSERVICE", "nope")])
def test_invalid_variable_is_named(
    postgresql: PostgreSQLServer, monkeypatch: pytest.MonkeyPatch, name: str, value: str
) -> None:
    monkeypatch.setenv(name, value)
    for error_of in (permanent_error, queue_error):
        assert f"${name}" in error_of(postgresql.url)


def test_variables_complete_the_url_and_its_errors(
    postgresql: PostgreSQLServer, database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    postgresql.sql("CREATE SCHEMA billing", database)
    variables = {"PGHOST": "127.0.0.1", "PGPORT": str(postgresql.port), "PGUSER": "postgres", "PGDATABASE": database}
    with monkeypatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        create_our_tables("postgresql+psycopg://?options=-c+work_mem=8MB+-c+search_path=billing")
        assert f"127.0.0.1:{postgresql.port}/{database} " in permanent_error("postgresql://nobody@")
    assert postgresql.sql(SCHEMAS, database) == [("billing",)]
