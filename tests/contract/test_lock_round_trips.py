"""How many round trips a free lock costs, and that the saving never starves a waiter."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

import election.locks.claims
from election import Lock, ReadWriteLock
from election.locks.gate import PAUSE_SECONDS
from tests.support.registers import client, with_prefix
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, until

TTL = 1.0
SAMPLES = 5


def use(register, name, ttl=TTL):
    Lock(name, store=register, ttl=ttl).acquire().resign()


def warm_up(register):
    """Win a lock, and wait until the store grants new names."""
    use(register, "first")
    until(lambda: register.remembers(1.1 * TTL))
    use(register, "second")


@pytest.mark.parametrize(
    ("new_server", "expected"),
    [(RedisServer, (2, 2, 2)), (PostgreSQLServer, (2, 2, 2)), (Memcached, (3, 2, 3))],
    ids=["redis", "postgresql", "memcached"],
)
def test_round_trips_of_a_name_that_is_new_or_was_last_used_here_or_elsewhere(new_server, expected):
    with new_server() as server, Proxy(server.port) as proxy:
        url = with_prefix(server.url, "shop")
        with client(url.replace(f":{server.port}", f":{proxy.port}")) as ours, client(url) as theirs:

            def round_trips(name):
                before = proxy.request_count
                use(ours, name)
                return proxy.request_count - before

            def fewest_round_trips(stem):  # a stalled host may add a renewal
                time.sleep(PAUSE_SECONDS)
                return min(round_trips(f"{stem}-{number}") for number in range(SAMPLES))

            warm_up(ours)
            for number in range(SAMPLES):
                use(theirs, f"foreign-{number}")
            assert tuple(map(fewest_round_trips, ["order", "order", "foreign"])) == expected
            assert {f"order-{number}" for number in range(SAMPLES)} <= set(theirs.names())


@pytest.mark.parametrize("new_server", [RedisServer, PostgreSQLServer, Memcached])
def test_read_lock_takes_four_round_trips(new_server):
    with (
        new_server() as server,
        Proxy(server.port) as proxy,
        client(server.url.replace(f":{server.port}", f":{proxy.port}")) as register,
    ):

        def round_trips():
            before = proxy.request_count
            with ReadWriteLock("prices", store=register, ttl=TTL).read:
                pass
            return proxy.request_count - before

        warm_up(register)
        assert min(round_trips() for _ in range(SAMPLES)) == 4


def test_occasional_lock_of_a_task_starts_no_thread_and_none_outlasts_the_loop():
    def store_threads():
        return {thread for thread in threading.enumerate() if thread.name in ("election-sender", "election-renewer")}

    async def take(name):
        async with Lock(name, store=register, ttl=TTL):
            return store_threads() - earlier

    async def main():
        first = await take("order-1")
        await asyncio.sleep(TTL)  # beyond the time at which its renewal was due
        assert await take("order-2") == first
        assert len(first) == 2

    with RedisServer() as server, client(server.url) as register:
        earlier = store_threads()
        warm_up(register)
        asyncio.run(main())
        until(lambda: store_threads() <= earlier)


@pytest.fixture
def two_clients():
    with RedisServer() as server, client(server.url) as one, client(server.url) as other:
        warm_up(one)
        warm_up(other)
        yield one, other


@pytest.fixture
def claims():
    with patch.object(election.locks.claims, "send_claim", wraps=election.locks.claims.send_claim) as send_claim:
        yield send_claim


def test_only_the_first_lock_of_a_tight_loop_claims(two_clients, claims):
    register, _ = two_clients
    with patch("election.locks.memory.PAUSE_SECONDS", DEADLINE):
        for _ in range(5):
            use(register, "busy")
    assert claims.call_count == 1


def test_callers_stop_claiming_a_lock_that_they_have_found_held(two_clients, claims):
    holder, waiter = two_clients
    use(holder, "busy")
    with Lock("busy", store=holder, ttl=60):
        claims.reset_mock()
        lock = Lock("busy", store=waiter, ttl=60)
        assert lock.try_acquire() is None
        assert lock.try_acquire() is None
    lock.acquire().resign()
    assert claims.call_count == 1


def test_waiter_gets_turns_beside_a_loop(two_clients):
    looper, waiter = two_clients
    has_finished = threading.Event()
    turns = []

    def loop():
        while not has_finished.is_set():
            use(looper, "busy")
            turns.append("loop")

    with ThreadPoolExecutor() as pool:
        looping = pool.submit(loop)
        try:
            for _ in range(5):
                turns.clear()
                until(lambda: len(turns) > 3)
                Lock("busy", store=waiter, ttl=TTL).acquire(timeout=DEADLINE).resign()
        finally:
            has_finished.set()
        looping.result()
