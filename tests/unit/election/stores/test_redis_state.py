"""What the Redis adapter concludes from `INFO`. `tests/contract` checks the same rules against real servers."""

import pytest

from election.stores.redis.server_state import (
    NotMaster,
    ReplicaCount,
    UnsuitableRedis,
    check_confirmed,
    count_replicas,
    generation_alias,
    parse_state,
)
from politics.ops.doctor.findings import Level
from politics.ops.doctor.redis import check_evictions, check_replicas

MASTER = {
    "run_id": "a",
    "role": "master",
    "master_replid": "b",
    "sync_full": 2,
    "sync_partial_ok": 0,
    "evicted_keys": 0,
}
LIVE = "ip=192.0.2.5,port=6379,state=online,offset=9,lag=1"
SILENT = "ip=192.0.2.6,port=6379,state=online,offset=9,lag=30"


def info(*replicas: str, **changes: object) -> bytes:
    """Return a master's `INFO all`. A field that is changed to None is left out."""
    fields = MASTER | {"connected_slaves": len(replicas)} | changes
    fields |= {f"slave{number}": replica for number, replica in enumerate(replicas)}
    lines = [f"{name}:{value}\r\n" for name, value in fields.items() if value is not None]
    return "".join(["# Commandstats\r\n", *lines]).encode()


@pytest.mark.parametrize(
    ("other", "count"),
    [
        pytest.param(LIVE, (2, 2), id="at the same address"),
        pytest.param(SILENT, (1, 2), id="silent"),
        pytest.param("ip=192.0.2.6,port=6379,state=wait_bgsave,offset=0,lag=30", (2, 2), id="synchronizing"),
        pytest.param("ip=192.0.2.6,port=0,state=online,offset=9,lag=0", (2, 2), id="without a TCP port"),
        pytest.param("a format of the future", (2, 2), id="unreadable"),
        pytest.param("ip=192.0.2.6,port=0,state=wait_bgsave,offset=0,lag=0", (1, 1), id="redis-cli --rdb"),
        pytest.param("ip=192.0.2.5,port=6379,state=wait_bgsave,offset=0,lag=0,type=rdb-channel", (1, 1), id="Valkey"),
    ],
)
def test_every_connection_that_may_be_a_replica_is_counted(other: str, count: tuple[int, int]) -> None:
    assert count_replicas(info(LIVE, other)) == count


def test_replicas_are_counted_without_their_list() -> None:
    assert count_replicas(info(connected_slaves=3)) == ReplicaCount(3, 3)
    assert count_replicas(info(connected_slaves=None)) == ReplicaCount(0, 0)


def test_silent_replica_raises_the_advice_but_does_not_stop_elections() -> None:
    assert parse_state(info(LIVE, LIVE, SILENT), 0, replicas=2).generation
    with pytest.raises(UnsuitableRedis, match="replicas=3"):
        parse_state(info(LIVE, LIVE, SILENT), 0, replicas=1)
    for declared in (0, 2):
        (finding,) = check_replicas(declared, connected=2, listed=3)
        assert finding.level is Level.ADVICE
        assert "replicas=3" in finding.remedy


@pytest.mark.parametrize(
    ("changes", "error", "keyword"),
    [
        ({"sentinel_masters": 1}, UnsuitableRedis, "Sentinel"),
        ({"cluster_enabled": 1}, UnsuitableRedis, "Cluster"),
        ({"role": "slave"}, NotMaster, "slave"),
        ({"role": None}, UnsuitableRedis, "report role"),
        ({"role": None, "run_id": None, "master_replid": None}, UnsuitableRedis, "run_id"),  # Upstash
        ({"run_id": None}, UnsuitableRedis, "run_id"),
        ({"sync_full": None}, UnsuitableRedis, "sync_full"),
    ],
)
def test_unsuitable_server_is_rejected(changes: dict[str, object], error: type, keyword: str) -> None:
    with pytest.raises(UnsuitableRedis, match=keyword) as caught:
        parse_state(info(**changes), 0, replicas=2)
    assert caught.type is error


def test_generation_changes_with_whatever_may_roll_cells_back() -> None:
    changes = [{}, {"run_id": "restarted"}, {"master_replid": "promoted"}, {"sync_full": 3}, {"sync_partial_ok": 1}]
    assert len({parse_state(info(**change), 0, replicas=2).generation for change in changes}) == len(changes)
    assert parse_state(info(sync_full=3), 0) == parse_state(info(), 0), "without replicas=, they are not tracked"


def test_alias_is_the_generation_of_a_client_with_the_other_url() -> None:
    assert generation_alias(info(), 0, replicas=0) == parse_state(info(), 0, replicas=2).generation
    assert generation_alias(info(), 0, replicas=2) == parse_state(info(), 0, replicas=0).generation


def test_fingerprint_changes_with_every_loss_and_is_empty_if_losses_are_hidden() -> None:
    changes = [{}, {"run_id": "restarted"}, {"evicted_keys": 1}, {"cmdstat_flushdb": "calls=1"}]
    assert len({parse_state(info(**change), 0).fingerprint for change in changes}) == len(changes)
    for hidden in ({"evicted_keys": None}, {"cmdstat_config|resetstat": "calls=1"}):
        assert parse_state(info(**hidden), 0).fingerprint == ""


def test_request_is_confirmed_by_a_majority_that_no_replica_has_joined() -> None:
    state = parse_state(info(), 0, replicas=3)
    check_confirmed(state, 3, acks=2, stats=info())
    with pytest.raises(ConnectionError, match="requires 2"):
        check_confirmed(state, 3, acks=1, stats=info())
    with pytest.raises(ConnectionError, match="attached"):
        check_confirmed(state, 3, acks=3, stats=info(sync_full=3))


def declared_fingerprint(policy: str | None, **changes: object) -> str:
    return parse_state(info(maxmemory_policy=policy, **changes), 0, volatile_evictions=True).fingerprint


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction", None])
def test_declared_evictions_change_nothing_without_a_volatile_policy(policy: str | None) -> None:
    assert declared_fingerprint(policy, evicted_keys=7) == parse_state(info(evicted_keys=7), 0).fingerprint


def test_volatile_policy_counts_its_changes_instead_of_evictions() -> None:
    first = declared_fingerprint("volatile-lru")
    assert declared_fingerprint("volatile-lru", evicted_keys=7) == first
    assert declared_fingerprint("volatile-lru", **{"cmdstat_config|get": "calls=1"}) == first
    assert declared_fingerprint("volatile-lru", **{"cmdstat_config|set": "calls=0,rejected_calls=1"}) == first
    assert declared_fingerprint("volatile-lru", **{"cmdstat_config|set": "calls=2"}) != first
    assert declared_fingerprint("volatile-ttl") != first
    assert declared_fingerprint("volatile-lru", cmdstat_config="calls=1") == "", "Redis 6 may have reset the counters"


@pytest.mark.parametrize(
    ("policy", "evicted", "is_declared", "level", "suggests_option"),
    [
        ("volatile-lru", 7, False, Level.ADVICE, True),
        ("volatile-lru", 7, True, Level.FINE, False),
        ("volatile-lru", 0, False, Level.FINE, False),
        ("volatile-lru", None, False, Level.ADVICE, False),
        ("allkeys-lru", 7, False, Level.ADVICE, True),
        ("allkeys-lru", 0, True, Level.ADVICE, False),
        ("noeviction", 7, True, Level.FINE, False),
        (None, 7, False, Level.ADVICE, False),
    ],
)
def test_doctor_suggests_the_option_where_it_helps(policy, evicted, is_declared, level, suggests_option) -> None:
    state = parse_state(info(maxmemory_policy=policy, evicted_keys=evicted), 0, volatile_evictions=is_declared)
    finding = check_evictions(state, volatile_evictions=is_declared)
    assert finding.level is level
    assert (policy or "hidden") in finding.text
    assert ("evictions=volatile" in finding.remedy) == suggests_option


@pytest.mark.parametrize(
    ("version", "pending", "blocked", "may_be_flushing"),
    [
        ("8.0.1", 9, 1, True),
        ("7.4.0", 9, 1, True),
        ("7.2.4", 9, 1, False),
        ("8.0.1", 0, 1, False),
        ("8.0.1", 9, 0, False),
    ],
)
def test_flush_may_be_uncounted_while_memory_is_freed(version, pending, blocked, may_be_flushing) -> None:
    state = parse_state(info(redis_version=version, lazyfree_pending_objects=pending, blocked_clients=blocked), 0)
    assert state.may_be_flushing == may_be_flushing
    assert bool(state.loss_fields) != may_be_flushing


def test_claim_watches_the_lazy_frees_only_where_flushes_are_counted_late() -> None:
    assert b"lazyfreed_objects: 5\n" in parse_state(info(redis_version="8.0.1", lazyfreed_objects=5), 0).loss_fields
    assert b"lazyfree" not in parse_state(info(redis_version="7.0.15", lazyfreed_objects=5), 0).loss_fields
