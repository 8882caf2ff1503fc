"""Behaviour shared by etcd and ZooKeeper: failover between endpoints, TLS and URLs."""

import json

import pytest

from election import BadStoreURL, StoreUnavailable, open_register
from tests.support.processes import free_port, python
from tests.support.registers import client, read_error, try_read
from tests.support.servers.proxy import Proxy, certificate
from tests.support.servers.zookeeper import raw_client
from tests.support.waiting import until

SCHEMES = ("etcd", "zookeeper")


@pytest.fixture(params=[pytest.param(scheme, marks=pytest.mark.xdist_group(scheme)) for scheme in SCHEMES])
def scheme(request):
    return request.param


@pytest.fixture
def server(scheme, server_of):
    return server_of(scheme)


def write_count(scheme, server, key):
    """Return how often a key was written, according to the server."""
    if scheme == "etcd":
        return int(json.loads(server.control("get", key, "-w", "json"))["kvs"][0]["version"])
    with raw_client(server) as kazoo:
        return kazoo.exists(f"/{key}").version + 1


def test_swap_with_a_lost_response_is_not_sent_to_another_endpoint(scheme, server):
    with (
        Proxy(server.port) as first,
        Proxy(server.port) as second,
        client(f"{scheme}://127.0.0.1:{first.port},127.0.0.1:{second.port}/once") as register,
    ):
        version = register.swap("a", b"1", None)
        first.loss = 1.0  # a retry through the second endpoint would report the swap as rejected
        with pytest.raises(StoreUnavailable):
            register.swap("a", b"2", version)
        first.loss = 0.0
        assert register.read("a").data == b"2"
    assert write_count(scheme, server, "once/cells/a") == 2


def test_swap_after_a_disconnect_is_sent_once_on_a_new_connection(scheme, server):
    with Proxy(server.port) as proxy, client(f"{scheme}://127.0.0.1:{proxy.port}/cut") as register:
        version = register.swap("a", b"1", None)
        connection = register._holder.get().connection
        proxy.cut()
        if scheme == "zookeeper":  # kazoo notices in its reader thread
            until(lambda: not connection.client.connected)
        assert register.swap("a", b"2", version) is not None
    assert write_count(scheme, server, "cut/cells/a") == 2


def test_read_fails_over_from_a_frozen_endpoint_but_swap_does_not(scheme, server):
    with (
        Proxy(server.port) as first,
        Proxy(server.port) as second,
        client(f"{scheme}://127.0.0.1:{first.port},127.0.0.1:{second.port}/frozen?timeout=2") as register,
    ):
        version = register.swap("a", b"1", None)
        first.requests.clear()
        assert register.version("a") == version
        second.requests.clear()
        first.requests.set()
        with pytest.raises(StoreUnavailable):
            register.swap("a", b"2", version)
        assert register.version("a") is not None


def test_frozen_server_is_a_transient_error(server):
    with client(f"{server.url}/silence?timeout=10") as writer, client(f"{server.url}/silence?timeout=0.3") as register:
        version = writer.swap("a", b"1", None)
        until(lambda: try_read(register))
        server.freeze()
        try:
            for call in (lambda: register.read("a"), lambda: register.swap("a", b"2", version)):
                with pytest.raises(StoreUnavailable) as caught:
                    call()
                assert not caught.value.permanent
        finally:
            server.thaw()
        until(lambda: try_read(register))


def test_mutual_tls(scheme, server, tmp_path):
    cert, context = certificate(tmp_path)
    with Proxy(server.port, context) as proxy:
        base = f"{'etcds' if scheme == 'etcd' else scheme}://127.0.0.1:{proxy.port}/tls"
        without_ca = f"{base}?cert={cert}&key={tmp_path}/key.pem"
        with client(f"{without_ca}&ca={cert}") as register:
            assert register.swap("a", b"1", None) is not None
            hints = register.watch("a", lambda: None)
            until(lambda: hints.live)
        for url, permanent in (
            (without_ca, True),
            (f"{base}?ca={cert}", False),
            (without_ca.replace("//", f"//127.0.0.1:{free_port()},", 1), False),  # the other endpoint may come up
        ):
            with client(url) as register:
                assert read_error(register).permanent == permanent


def test_parent_and_forked_child_exit_with_an_open_register(server):
    code = """
import os, sys, warnings
warnings.simplefilter("ignore")  # Python warns about forking with threads
from election import open_register
register = open_register(sys.argv[1])
register.swap("a", b"", None)
register.watch("a", lambda: None)
pid = os.fork()
register.read("a")
if pid:
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""
    with python(code, f"{server.url}/leaving?timeout=10") as process:
        assert process.result() == (0, "")


INVALID = ("", "host:0", "host:x", "a,,b", "h?timeout=0", "h?timeout=nan", "h?ca=/x", "h?colour=x")


@pytest.mark.parametrize(
    "url",
    [
        *(f"{scheme}://{rest}" for scheme in SCHEMES for rest in INVALID),
        "etcds://h?ca=/x",
        "zookeeper://h/../x",
        "zookeeper://h/a//b",
    ],
)
def test_invalid_url_is_rejected(url):
    with pytest.raises(BadStoreURL):
        open_register(url)
