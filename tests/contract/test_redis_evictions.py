"""`evictions=volatile`: a full cache delays no lock, and each condition of the proof is broken on a real server."""

import secrets
from collections.abc import Iterator

import pytest

from election import BadStoreURL, LeasePolicy, Register, open_register
from election.locks.candidates import LockCandidate
from election.stores.descriptions import address_of, public_url
from election.witness import WITNESS_CELL, Witness
from politics.ops.doctor.checks import check_store
from politics.ops.doctor.findings import Level
from tests.support.registers import client, wait_for_cell
from tests.support.servers.redis import PERMISSIONS, RedisServer, ReplicatedRedis, Sentinel
from tests.support.waiting import until

POLICY = LeasePolicy(600)
CACHE_OPTIONS = ("--maxmemory", "4mb", "--maxmemory-policy", "volatile-random")
Cache = tuple[RedisServer, str]
"""The master, and the store's URL with the option."""


@pytest.fixture(params=["alone", pytest.param("sentinel", marks=pytest.mark.nightly)])
def cache(request: pytest.FixtureRequest) -> Iterator[Cache]:
    if request.param == "sentinel":
        with ReplicatedRedis(*CACHE_OPTIONS) as master, Sentinel(master.port) as sentinel:
            yield master, f"redis+sentinel://{sentinel.address}/mymaster?evictions=volatile"
    else:
        with RedisServer(*CACHE_OPTIONS) as server:
            yield server, f"{server.url}?evictions=volatile"


def cache_a_page(server: RedisServer) -> None:
    server.client.set(f"page:{secrets.token_hex(8)}", b"x" * 50_000, ex=3600)
    if isinstance(server, ReplicatedRedis):
        server.client.wait(2, 0)  # or their buffers could take all the memory


def evict_a_page(server: RedisServer) -> None:
    before = server.client.info("stats")["evicted_keys"]
    while server.client.info("stats")["evicted_keys"] == before:
        cache_a_page(server)


def evict_the_lock(server: RedisServer) -> None:
    while server.client.exists("politics:order"):
        cache_a_page(server)


def lock(register: Register, name: str = "order") -> LockCandidate:
    return LockCandidate(register, name, POLICY, renew_with=lambda *_: None)


def pass_a_lease(register: Register) -> None:
    """Write the witness of a process that has seen the current fingerprint for a whole lease."""
    fingerprint, _ = register.loss_fingerprint()
    assert register.swap(WITNESS_CELL, Witness(fingerprint, 2 * POLICY.ttl).encode(), register.version(WITNESS_CELL))


def test_evictions_delay_a_new_name_only_without_the_option(cache: Cache) -> None:
    server, url = cache
    with client(url) as declared, client(url) as newcomer, client(url.partition("?")[0]) as plain:
        pass_a_lease(plain)
        evict_a_page(server)
        waiter = lock(plain, "invoice")
        assert waiter.attempt() is None
        assert "volatile-random" in waiter.doubt()
        assert "evictions=volatile" in waiter.doubt()

        pass_a_lease(declared)
        evict_a_page(server)
        assert lock(newcomer).attempt()
        assert lock(plain).attempt() is None
        assert declared.identity() == plain.identity()
        assert declared.version("order") == plain.version("order")
        assert {server.client.ttl(key) for key in server.client.keys("politics:*")} == {-1}


def change_the_policy(server: RedisServer) -> None:
    server.client.config_set("maxmemory-policy", "allkeys-random")
    evict_the_lock(server)


def change_the_policy_and_back(server: RedisServer) -> None:
    change_the_policy(server)
    server.client.config_set("maxmemory-policy", "volatile-random")


def reset_the_count_of_changes(server: RedisServer) -> None:
    change_the_policy_and_back(server)
    server.client.config_resetstat()


def flush(server: RedisServer) -> None:
    server.client.flushdb()


def swap_databases(server: RedisServer) -> None:
    server.client.swapdb(0, 1)


@pytest.mark.parametrize(
    "lose",
    [
        change_the_policy,
        change_the_policy_and_back,
        reset_the_count_of_changes,
        flush,
        swap_databases,
        RedisServer.restart,
    ],
)
def test_lost_lock_keeps_one_holder(cache: Cache, lose) -> None:
    server, url = cache
    with client(url) as register:
        pass_a_lease(register)
        term = lock(register).attempt()  # the register now knows the witness, even if the server loses it
        lose(server)
        register.close()  # on the old connection, a new generation may fail one request
        assert register.read("order") is None
        assert lock(register).attempt() is None
        assert term.valid


def test_option_excuses_no_eviction_under_another_policy(cache: Cache) -> None:
    server, url = cache
    server.client.config_set("maxmemory-policy", "allkeys-random")
    with client(url) as register:
        pass_a_lease(register)
        assert lock(register).attempt()
        evict_the_lock(server)
        rival = lock(register)
        assert rival.attempt() is None
        assert "allkeys-random" in rival.doubt()


@pytest.mark.parametrize("is_declared", [False, True])
def test_evicted_lock_with_an_expiry_is_noticed_only_without_the_option(cache: Cache, is_declared: bool) -> None:
    """This is why the option is not the default."""
    server, url = cache
    with client(url if is_declared else url.partition("?")[0]) as register:
        pass_a_lease(register)
        assert lock(register).attempt()
        server.client.expire("politics:order", 3600)
        evict_the_lock(server)
        has_two_holders = lock(register).attempt() is not None
        assert has_two_holders == is_declared


def test_renamed_config_command_is_counted() -> None:
    renamed = RedisServer(*CACHE_OPTIONS, "--rename-command", "CONFIG", "SETTINGS")
    with renamed as server, client(f"{server.url}?evictions=volatile") as register:
        pass_a_lease(register)
        server.client.execute_command("SETTINGS", "SET", "maxmemory-policy", "volatile-random")
        waiter = lock(register)
        assert waiter.attempt() is None
        assert "CONFIG SET" in waiter.doubt()


@pytest.mark.nightly
def test_failover_voids_the_witness() -> None:
    quick = "sentinel down-after-milliseconds mymaster 500", "sentinel failover-timeout mymaster 2000"
    with ReplicatedRedis(*CACHE_OPTIONS) as master:
        with client(f"{master.url}&evictions=volatile") as register:
            pass_a_lease(register)
            assert lock(register).attempt()
        known = [f"sentinel known-replica mymaster 127.0.0.1 {replica.port}" for replica in master.replicas]
        with (
            Sentinel(master.port, *quick, *known) as sentinel,
            client(f"redis+sentinel://{sentinel.address}/mymaster?evictions=volatile") as register,
        ):
            master.stop()
            wait_for_cell(register, WITNESS_CELL)
            assert lock(register, "invoice").attempt() is None
            pass_a_lease(register)
            assert lock(register, "refund").attempt()


def test_new_policy_is_no_loss_without_the_option() -> None:
    with RedisServer() as server, client(server.url) as register:
        until(lambda: register.remembers(0))
        server.client.config_set("maxmemory-policy", "volatile-lru")
        assert register.remembers(0)


@pytest.mark.parametrize(
    ("policy", "options", "is_full", "level", "remedy"),
    [
        ("volatile-lru", "", True, Level.ADVICE, "evictions=volatile"),
        ("volatile-lru", "?evictions=volatile&prefix=staging", True, Level.FINE, ""),
        ("allkeys-lru", "?evictions=volatile", False, Level.ADVICE, "volatile-*"),
    ],
)
def test_doctor_names_the_policy(policy: str, options: str, is_full: bool, level: Level, remedy: str) -> None:
    with RedisServer("--maxmemory", "4mb", "--maxmemory-policy", policy) as server:
        server.client.execute_command("ACL", "SETUSER", "app", "on", ">secret", *PERMISSIONS.split())
        if is_full:
            evict_a_page(server)
        with client(f"redis://app:secret@{server.address}{options}") as register:
            (finding,) = [each for each in check_store(register, True, 10, []) if policy in each.text]
    assert finding.level is level
    assert remedy in finding.remedy


@pytest.mark.parametrize(
    "url",
    [
        "redis://localhost",
        "rediss://localhost",
        "valkey://localhost",
        "redis+unix:///run/redis.sock",
        "unix:///run/redis.sock",
        "redis+sentinel://localhost/mymaster",
        "rediss+sentinel://localhost/mymaster",
    ],
)
def test_every_scheme_takes_the_option(url: str) -> None:
    """No register connects here."""
    register = open_register(f"{url}?password=secret&evictions=volatile")
    assert register.volatile_evictions
    assert address_of(register).endswith("?password=***&evictions=volatile")
    assert public_url(register) == public_url(open_register(url))
    for wrong in ("", "volatile-lru", "none&evictions=volatile"):
        with pytest.raises(BadStoreURL, match=r"empty|Use evictions=volatile|conflicts"):
            open_register(f"{url}?evictions={wrong}")
