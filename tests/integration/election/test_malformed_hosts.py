"""A host name that Python refuses to look up gives an error of ours, wherever a user can name a host."""

import contextlib
import socket

import pytest

from discovery import Server
from discovery.errors import BadAddress
from election import StoreUnavailable, open_register
from election.runtime.host_names import check_host_name
from politics.jobs import Queue
from politics.monitoring.metrics.server import serve

MALFORMED = pytest.mark.parametrize("host", ["db..invalid", ".invalid", "x" * 64 + ".invalid"])
DATABASES = ["postgresql://app@{}/shop", "postgresql:///shop?host={}", "mysql://app@{}/shop"]
OTHER_STORES = [
    "memcached://{}",
    "memcacheds://{}",
    "quorum+memcached://{0}:1,{0}:2,{0}:3",
    "redis://{}",
    "rediss://{}",
    "redis+sentinel://{}/mymaster",
    "etcd://{}",
    "zookeeper://{}",
]


@MALFORMED
@pytest.mark.parametrize("url", DATABASES + OTHER_STORES)
def test_store_names_the_host_and_its_fault(url: str, host: str) -> None:
    with (
        contextlib.closing(open_register(url.format(host))) as register,
        pytest.raises(StoreUnavailable, match="label") as caught,
    ):
        register.read("stock")
    assert host in str(caught.value)


@MALFORMED
@pytest.mark.parametrize("url", DATABASES)
def test_job_queue_names_the_fault(url: str, host: str) -> None:
    with (
        contextlib.closing(Queue(url.format(host), "mail")) as queue,
        pytest.raises(StoreUnavailable, match="host name is invalid"),
    ):
        queue.put(1)


def test_host_from_the_environment_of_libpq_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PGHOST", "db..invalid")
    with (
        contextlib.closing(open_register("postgresql:///shop")) as register,
        pytest.raises(StoreUnavailable, match="host name is invalid"),
    ):
        register.read("stock")


def test_directory_of_a_postgresql_socket_is_no_host_name(tmp_path) -> None:
    with (
        contextlib.closing(open_register(f"postgresql:///shop?host={tmp_path}/../{tmp_path.name}")) as register,
        pytest.raises(StoreUnavailable, match="socket"),
    ):
        register.read("stock")


@pytest.mark.parametrize("host", ["db..invalid", "dé..invalid", "db\0"])
def test_listener_raises_an_os_error(host: str) -> None:
    with pytest.raises(OSError, match="host name is invalid"), Server(host=host):
        pass
    with pytest.raises(OSError, match="host name is invalid"), serve([], host, 0, lambda: True):
        pass


def test_server_does_not_advertise_a_malformed_name(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(BadAddress, match="host name is invalid"):
        Server(advertise="web..invalid")
    monkeypatch.setenv("POLITICS_ADVERTISE", "web..invalid:7000")
    with pytest.raises(BadAddress, match="host name is invalid"):
        Server()


@pytest.mark.parametrize("host", ["", "db.example.com.", "my_db", "bücher.example.com", "::1", "fe80::1%eth0"])
def test_unusual_names_pass(host: str) -> None:
    check_host_name(host)
    with pytest.raises(socket.gaierror):
        check_host_name(f"{host}..")
