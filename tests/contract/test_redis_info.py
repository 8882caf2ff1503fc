"""The store asks Redis only for the sections of `INFO` that it needs, unless the server does not support that."""

from collections.abc import Iterator

import pytest

from election import Register, StoreUnavailable
from election.stores.redis.server_state import STATE_SECTIONS, parse_state
from tests.support.registers import client
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import SOON

FULL_INFO = b"INFO\r\n$3\r\nall\r\n"
SHORT_INFO = b"\r\nCommandstats\r\n"


@pytest.fixture
def server() -> Iterator[RedisServer]:
    with RedisServer("--maxmemory-policy", "volatile-lru") as server:
        if server.client.info()["redis_version"].startswith(("5.", "6.")):
            pytest.skip("lists of sections need Redis 7")
        yield server


@pytest.fixture
def proxy(server: RedisServer) -> Iterator[Proxy]:
    with Proxy(server.port) as proxy:
        yield proxy


@pytest.fixture
def register(proxy: Proxy) -> Iterator[Register]:
    with client(f"redis://127.0.0.1:{proxy.port}?timeout={SOON:g}") as register:
        assert register.swap("a", b"1", None) is not None
        yield register


def assert_notices_a_flush(register: Register, server: RedisServer) -> None:
    assert register.remembers(0)
    server.client.flushall()
    assert not register.remembers(0)
    assert register.remembers(0)


def test_all_sections_are_requested_once(register: Register, server: RedisServer, proxy: Proxy) -> None:
    assert_notices_a_flush(register, server)
    assert proxy.sent(FULL_INFO) == 1


def test_listed_sections_give_the_same_state(server: RedisServer) -> None:
    server.client.flushall()
    server.client.config_set("maxmemory-policy", "volatile-ttl")
    server.client.set_response_callback("INFO", bytes)
    full = server.client.execute_command("INFO", "all")
    short = server.client.execute_command("INFO", *STATE_SECTIONS)
    options = {"db": 0, "replicas": 2, "volatile_evictions": True}
    assert parse_state(short, **options) == parse_state(full, **options)


def test_rejected_list_is_not_sent_again(register: Register, server: RedisServer, proxy: Proxy) -> None:
    server.client.execute_command("ACL SETUSER", "default", "-info", "+info|all")
    assert_notices_a_flush(register, server)
    assert proxy.sent(SHORT_INFO) == 1


def test_incomplete_response_is_not_used(register: Register, server: RedisServer, proxy: Proxy) -> None:
    def hide_a_section_once(data: bytes) -> bytes:
        proxy.alter = bytes
        return data.replace(b"# Commandstats", b"# ------------")

    proxy.alter = hide_a_section_once
    assert_notices_a_flush(register, server)
    assert proxy.sent(SHORT_INFO) == 1


def test_list_is_not_sent_again_after_a_hang_up(register: Register, server: RedisServer, proxy: Proxy) -> None:
    proxy.lose_answer_to(SHORT_INFO)
    with pytest.raises(StoreUnavailable):
        register.remembers(0)
    assert_notices_a_flush(register, server)
    assert proxy.sent(SHORT_INFO) == 1
