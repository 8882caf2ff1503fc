"""What `politics doctor` says about the hosts in a store's URL. Names are resolved by a stub, and nothing connects."""

import contextlib
import socket
from typing import Any

import pytest

from election import open_register
from politics.ops.doctor import probe
from politics.ops.doctor.findings import Finding, Level
from politics.ops.doctor.servers import check_generic_store, check_store_hosts

pytestmark = pytest.mark.slow  # it imports every store's driver

ADDRESSES = {"localhost": "127.0.0.1", "alias.example.com": "127.0.0.1", "web1": "127.0.1.1"}
"""Any other name is at 192.0.2.1."""


@pytest.fixture(autouse=True)
def _(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve names on a fake clock. A lookup takes 3 s if the name starts with `slow`."""
    clock = [0.0]

    def resolve(host: str, *_: Any, **__: Any) -> list[Any]:
        if host.startswith("slow"):
            clock[0] += 3
        if "unknown" in host:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ADDRESSES.get(host, "192.0.2.1"), 0))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(socket, "gethostname", lambda: "web1")
    monkeypatch.setattr(probe, "now", lambda: clock[0])
    for variable in ("PGHOST", "PGHOSTADDR", "PGSERVICE"):
        monkeypatch.delenv(variable, raising=False)


def findings(url: str) -> list[Finding]:
    with contextlib.closing(open_register(url)) as register:
        return list(check_store_hosts(probe.measure_store_hosts(register)))


@pytest.mark.parametrize(
    "url",
    [
        "redis://localhost",
        "rediss://app:secret@[::1]:6380/1?prefix=staging",
        "redis://alias.example.com",
        "redis://0.0.0.0",
        "redis+unix:///run/redis.sock",
        "memcached://127.0.0.2,cache.example.com",
        "memcached:///run/memcached.sock",
        "quorum+memcached://localhost:1,localhost:2,localhost:3",
        "postgresql+asyncpg://app:secret@localhost/shop",
        "postgresql:///shop",
        "postgresql:///shop?host=/run/postgresql",
        "postgresql://db.example.com/shop?hostaddr=127.0.0.1",
        "mysql://app@localhost/shop?socket=/run/mysqld.sock",
        "etcd://127.0.0.1",
        "zookeeper://localhost/apps/shop",
    ],
)
def test_local_store_is_advice_that_allows_for_a_pooler(url: str) -> None:
    (finding,) = findings(url)
    assert finding.level is Level.ADVICE
    assert "this host only" in finding.text
    assert "pooler" in finding.text
    assert "secret" not in finding.text


@pytest.mark.parametrize(
    "url",
    [
        "redis://192.0.2.1",
        "redis://localhost.example.com",
        "redis://localhost:secret@cache.example.com",
        "redis://unknown.example.com",
        "redis://web1",
        "postgresql:///shop?host=db.example.com",
        "postgresql:///shop?service=shop",
        "memory://localhost",
    ],
)
def test_other_stores_get_no_finding(url: str) -> None:
    assert findings(url) == []


def test_kubernetes_namespace_is_not_looked_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "store_kind", lambda _: "kubernetes")  # its driver is not installed for unit tests
    assert findings("memcached://slow-jobs") == []


def test_postgresql_host_may_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PGHOST", "db.example.com")
    assert findings("postgresql:///shop") == []


@pytest.mark.parametrize(
    "url",
    [
        "redis://slow.example.com",
        "redis+sentinel://a.example.com,slow.example.com/mymaster",
        "memcached://slow.example.com:1,slow.example.com:2",
        "postgresql:///shop?host=slow.example.com",
        "zookeeper://slow.example.com.unknown",
    ],
)
def test_slow_lookup_is_named(url: str) -> None:
    (finding,) = findings(url)
    assert finding.level is Level.ADVICE
    assert "slow.example.com" in finding.text
    assert "3.0 s" in finding.text


@pytest.mark.parametrize(("host", "blames_proxy"), [("slow.example.com", False), ("cache.example.com", True)])
def test_missing_notifications_are_blamed_on_a_proxy_only_if_the_lookup_is_fast(
    host: str, blames_proxy: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.closing(open_register(f"redis://{host}")) as redis:
        hosts = probe.measure_store_hosts(redis)
    monkeypatch.setattr(probe, "measure_store_hosts", lambda _: hosts)
    monkeypatch.setattr(probe, "_notifications_work", lambda _: False)
    with contextlib.closing(open_register("memory://")) as register:
        server = probe.measure_store(register)
    (finding,) = (each for each in check_generic_store(server, 600) if "notifications" in each.text)
    assert ("proxy" in finding.remedy) == blames_proxy
