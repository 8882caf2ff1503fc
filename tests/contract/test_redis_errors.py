"""Redis errors that look like network faults name their possible causes, and still count as outages."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from redis import exceptions

from election.stores.connections.failed_logins import final_refusals
from election.stores.redis.connection import translate_error
from tests.support.certificates import make_certificates
from tests.support.processes import free_port
from tests.support.registers import client, read_error
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import SOON

ATTEMPTS = 10
"""The server's reason for closing a connection races with the client's writes, so the error varies."""


def outages(url: str) -> list[str]:
    """Return the messages of several first contacts, as a worker and as a one-shot command."""
    errors = []
    for mode in (contextlib.nullcontext(), final_refusals()):
        with mode, client(url) as register:
            errors += [read_error(register) for _ in range(ATTEMPTS)]
    assert not any(error.permanent for error in errors)
    return [str(error) for error in errors]


@contextlib.contextmanager
def tls_server(folder: Path, *options: str) -> Iterator[tuple[RedisServer, str]]:
    """Yield a server that requires a client certificate, and a URL of its TLS port without one."""
    make_certificates(folder)
    port = free_port()
    files = {"cert": "server.pem", "key": "server.key", "ca-cert": "ca.pem"}
    file_options = [part for name, file in files.items() for part in (f"--tls-{name}-file", str(folder / file))]
    with RedisServer("--tls-port", str(port), *file_options, *options) as server:
        yield server, f"rediss://127.0.0.1:{port}?timeout={SOON:g}&ssl_ca_certs={folder}/ca.pem"


def test_full_server_names_its_limit() -> None:
    with RedisServer() as server:
        server.client.config_set("maxclients", 1)
        for message in outages(f"{server.url}?timeout={SOON:g}"):
            assert "maxclients" in message


def test_full_tls_server_names_its_limit_also_to_a_client_that_reconnects(tmp_path: Path) -> None:
    with tls_server(tmp_path, "--tls-auth-clients", "no") as (server, url), client(url) as register:
        assert register.read("a") is None
        register.close()
        server.client.config_set("maxclients", 1)
        for message in [*outages(url), str(read_error(register))]:
            assert "maxclients" in message


@pytest.mark.parametrize("protocol", ["TLSv1.2", "TLSv1.3"])
def test_missing_client_certificate_is_suggested(tmp_path: Path, protocol: str) -> None:
    with tls_server(tmp_path, "--tls-protocols", protocol) as (_, url):
        for message in outages(url):
            assert "ssl_keyfile" in message
            assert "rediss://" not in message


def test_tls_on_a_plain_port_suggests_the_other_scheme() -> None:
    with RedisServer() as server, client(f"rediss://{server.address}?timeout=0.5") as register:
        assert "redis://" in str(read_error(register))


def test_frozen_tls_server_may_be_stalled(tmp_path: Path) -> None:
    with tls_server(tmp_path, "--tls-auth-clients", "no") as (server, url):
        server.freeze()
        with client(url.replace(f"timeout={SOON:g}", "timeout=0.5")) as register:
            assert "stalled" in str(read_error(register))


def test_stopped_server_behind_a_proxy_may_be_down() -> None:
    with Proxy(free_port()) as proxy:
        for message in outages(f"redis://127.0.0.1:{proxy.port}"):
            assert "down" in message
    # A client that the server has answered before gets the hint only if a write fails, which is a race.
    failed_write = exceptions.ConnectionError("Error 32 while writing to socket. Broken pipe.")
    assert "down" in str(translate_error("localhost:6379", failed_write, {}, responded=True))


def test_absent_or_frozen_server_gets_no_hint() -> None:
    with client(f"rediss://127.0.0.1:{free_port()}") as register:
        assert " may " not in str(read_error(register))
    with RedisServer() as server, client(f"{server.url}?timeout=0.1") as register:
        server.freeze()
        assert " may " not in str(read_error(register))
