"""Hung servers and silently dropped connections."""

import signal
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from election import StoreUnavailable
from politics.jobs import Queue
from politics.jobs.databases import mysql, postgresql, server_pool
from tests.integration.politics.jobs.conftest import ON_MYSQL, ON_POSTGRESQL
from tests.support.processes import python
from tests.support.queues import drained, taken
from tests.support.servers.mysql import MySQLServer
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until

pytestmark = pytest.mark.nightly


@pytest.fixture(params=[ON_POSTGRESQL, ON_MYSQL])
def server(request: pytest.FixtureRequest) -> PostgreSQLServer | MySQLServer:
    found: PostgreSQLServer | MySQLServer = request.getfixturevalue(request.param)
    return found


@pytest.fixture
def proxy(server: PostgreSQLServer | MySQLServer) -> Iterator[Proxy]:
    with Proxy(server.port) as proxy:
        yield proxy


@pytest.fixture
def url(server: PostgreSQLServer | MySQLServer, proxy: Proxy) -> str:
    readable = "&ssl-mode=DISABLED" if isinstance(server, MySQLServer) else ""  # for tests that read what is sent
    return f"{server.url.partition('?')[0]}?timeout=1{readable}".replace(str(server.port), str(proxy.port))


def test_dead_connection_is_replaced(proxy: Proxy, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_pool, "PROBE_AFTER_IDLE_SECONDS", 0.0)
    monkeypatch.setattr(server_pool, "PROBE_TIMEOUT_SECONDS", 0.5)
    with Queue(url, "forgotten") as queue:
        queue.put("before")
        proxy.forget()
        queue.put("after")
        proxy.forget()
        with taken(queue) as job:
            assert job.data == "before"
            proxy.forget()
            job.extend()
            proxy.forget()
        assert drained(queue) == ["after"]


def test_calls_time_out_while_the_server_hangs(proxy: Proxy, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgresql, "LOCK_TIMEOUT_SECONDS", 0.1)
    monkeypatch.setattr(mysql, "LOCK_TIMEOUT_SECONDS", 1.0)
    with Queue(url, "hanging") as queue:
        queue.put("before")
        with proxy.holding(proxy.answers):
            for call in (lambda: queue.put("lost"), queue.size, lambda: queue.claim(0.5)):
                with pytest.raises(StoreUnavailable):
                    call()
        with taken(queue) as job:
            assert job.data == "before"


def test_connection_that_dies_during_a_statement_is_reported(
    proxy: Proxy, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgresql, "LOCK_TIMEOUT_SECONDS", 0.1)
    monkeypatch.setattr(mysql, "LOCK_TIMEOUT_SECONDS", 1.0)
    monkeypatch.setattr(server_pool, "PROBE_AFTER_IDLE_SECONDS", 60.0)
    with Queue(url, "in the middle") as queue:
        queue.put("before")
        proxy.forget()
        with pytest.raises(StoreUnavailable, match="no response"):
            queue.put("lost")
        assert drained(queue) == ["before"]


def test_pool_size_is_limited(proxy: Proxy, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with Queue(f"{url}&connections=2", f"shared {uuid.uuid4().hex}") as queue:
        with ThreadPoolExecutor(20) as pool:
            assert len({*pool.map(queue.put, range(100))}) == 100
        assert len(proxy.connections) <= 2
        monkeypatch.setattr(server_pool, "LOCK_TIMEOUT_SECONDS", 0.1)
        monkeypatch.setattr(server_pool, "MIN_CONNECT_SECONDS", 0.1)
        busy = queue._database.transaction(), queue._database.transaction()
        with busy[0], busy[1], pytest.raises(StoreUnavailable, match=r"all 2 connections .* \?connections=20"):
            queue.put("no way")


def test_first_ctrl_c_interrupts_a_hung_call(proxy: Proxy, url: str) -> None:
    code = f"""
from politics.jobs import Queue
with Queue({url!r}, "interrupted") as queue:
    while True: print("put", queue.put(1))"""
    with python(code) as program:
        program.line("put")
        with proxy.holding(proxy.answers):
            per_put = {b"INSERT INTO politics_jobs ": 1, b"SELECT @@read_only": 2}  # the second on MySQL only
            until(lambda: any(proxy.sent(sql) > n * len(program.lines) for sql, n in per_put.items()), "a hung request")
            program.popen.send_signal(signal.SIGINT)
            status, message = program.result()
    assert (status, "KeyboardInterrupt" in message) == (-signal.SIGINT, True)
