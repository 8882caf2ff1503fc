"""How the doctor turns measurements into findings."""

from dataclasses import replace
from typing import Any

import pytest

from election import open_register
from politics.ops.doctor.findings import (
    Finding,
    Level,
    SQLiteMeasurements,
    check_sqlite_file,
    check_store_choice,
    connection_remedy,
)
from politics.ops.doctor.host import Host, check_host
from politics.ops.doctor.memcached import ClockTick, MemcachedServer, check_memcached_server, clock_rate_bounds
from politics.ops.doctor.network import HostNetwork, check_network, count_hosts
from politics.ops.doctor.probe import measure_store
from politics.ops.doctor.servers import StoreServer, check_generic_store

TEN = ClockTick(10, 0.0, 0.01)
MACHINE = Host("CLOCK_BOOTTIME", counts_sleep=True, slept=0.0)
NETWORK = HostNetwork({"eth0": True}, hosts=["192.0.2.5"], available="eth0 (192.0.2.5)")
STATS = {
    "pid": "1", "uptime": "1000", "curr_items": "5", "total_items": "7", "cmd_flush": "0", "evictions": "0",
    "bytes": "1000", "limit_maxbytes": "67108864", "store_no_memory": "0", "store_too_large": "0",
    "slab_reassign_busy_deletes": "0",
}  # fmt: skip
SERVER = MemcachedServer(
    "192.0.2.5:11211",
    round_trips=(0.0001, 0.0002, 0.5),
    version="1.6.18",
    processes=(("1", 100), ("1", 101), ("1", 100)),
    stats=STATS,
    settings={"evictions": "on"},
    ours=3,
    ticks=(TEN, ClockTick(13, 3.0, 3.01)),
)
FILE = SQLiteMeasurements("/var/lib/leases.db", filesystem="ext4", leases=2, round_trips=(0.001,))


def problems(findings: Any) -> list[tuple[Level, str]]:
    """Return the level and text of each finding that needs action."""
    found: list[Finding] = list(findings)
    assert all(finding.remedy for finding in found if finding.level is not Level.FINE), "each problem has a remedy"
    return [(finding.level, f"{finding.text} -> {finding.remedy}") for finding in found if finding.level != Level.FINE]


def test_healthy_setup_has_no_problems() -> None:
    assert not problems(check_host(MACHINE))
    assert not problems(check_network(NETWORK))
    assert not problems(check_memcached_server(SERVER, 10))
    assert not problems(check_sqlite_file(FILE, 10))
    assert not problems(check_store_choice("memcached", named=True))
    texts = " / ".join(finding.text for finding in check_memcached_server(SERVER, 10))
    for text in ("0.20 ms (median of 3)", "version 1.6.18, up for 16 min", "politics items: 3", "within 0."):
        assert text in texts


@pytest.mark.parametrize(
    ("change", "level", "text"),
    [
        ({"counts_sleep": False}, Level.DANGER, "may stop during suspend"),
        ({"slept": 3600.0}, Level.ADVICE, "suspended for 3600 s"),
    ],
)
def test_host_problem_is_one_finding(change: dict[str, Any], level: Level, text: str) -> None:
    [(found, message)] = problems(check_host(replace(MACHINE, **change)))
    assert found is level
    assert text in message


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"links": {"eth0": True, "wlan0": False}}, "does not work on wlan0"),
        ({"links": {}}, "no interface"),
        ({"links": {"en0": False}, "asks_for_permission": True}, "Security > Local Network"),
        ({"links": {}, "hosts": ["127.0.0.1"]}, "loopback"),
        ({"hosts": ["fe80::1"]}, "link-local"),
        ({"links": {"eth0": True}, "store_only": 2}, "2 other hosts"),
        ({"chosen": ["192.0.2.9"], "missing": ["192.0.2.9"]}, "192.0.2.9, but this host has eth0 (192.0.2.5)"),
    ],
)
def test_network_problem_is_only_advice(change: dict[str, Any], text: str) -> None:
    [(found, message)] = problems(check_network(replace(NETWORK, **change)))
    assert found is Level.ADVICE
    assert text in message


def test_long_interface_lists_are_truncated() -> None:
    names, hosts = [f"br{number}" for number in range(30)], [f"192.0.2.{number}" for number in range(30)]
    found = [finding.text for finding in check_network(replace(NETWORK, links=dict.fromkeys(names, True), hosts=hosts))]
    assert found[0].endswith("192.0.2.0, 192.0.2.1, 192.0.2.2 and 27 more")
    assert "br0, br1, br2 and 27 more; no other host" in found[1]


def test_remote_services_prove_that_multicast_works() -> None:
    _, found = check_network(replace(NETWORK, services=True))
    assert (found.level, "services on other hosts" in found.text) == (Level.FINE, True)


def test_multicast_is_not_fine_while_mdns_cannot_start() -> None:
    _, found = check_network(NETWORK, "another process has bound UDP port 5353")
    assert (found.level, found.subject, "5353" in found.text) == (Level.ADVICE, "multicast", True)


def test_container_finding_explains_how_to_be_reachable() -> None:
    found, _ = check_network(replace(NETWORK, in_container=True))
    assert found.level is Level.FINE
    assert found.text.endswith("only with --network host, an overlay or $POLITICS_ADVERTISE")
    found, _ = check_network(replace(NETWORK, in_container=True, published="web1"))
    assert "advertises web1" in found.text


@pytest.mark.parametrize(
    ("where", "error", "text"),
    [
        ("192.0.2.5:11211", "[Errno 111] Connection refused", "listen on this address"),
        ("127.0.0.1:11211", "[Errno 111] Connection refused", "start it, or correct the address"),
        ("[::1]:11211", "[Errno 111] Connection refused", "start it, or correct the address"),
        ("192.0.2.5:11211", "timed out", "firewall"),
        ("db.example.com:5432", "Name or service not known", "start it, or correct the address"),
    ],
)
def test_connection_error_has_a_specific_remedy(where: str, error: str, text: str) -> None:
    assert text in connection_remedy(where, error)


@pytest.mark.parametrize(
    ("change", "level", "text"),
    [
        ({"error": "refused", "reached": False}, Level.DANGER, "unreachable: refused -> start it"),
        ({"error": "closed"}, Level.DANGER, "like memcached: closed"),
        ({"round_trips": (0.4,)}, Level.ADVICE, "400.00 ms"),
        ({"version": "mcrouter 41"}, Level.DANGER, "'mcrouter 41'"),
        ({"stats": {}}, Level.DANGER, "not memcached"),
        ({"settings": {"proxy_enabled": "yes"}}, Level.ADVICE, "runs as a proxy"),
        ({"processes": (("1", 100), ("2", 100))}, Level.DANGER, "is 2 different servers behind one address"),
        ({"processes": (("1", 100), ("1", 200))}, Level.DANGER, "is 2 different servers behind one address"),
        ({"version": "1.2.8"}, Level.DANGER, "is version 1.2.8 -> use 1.4 or later"),
        ({"commands": "add returned b'ERROR'"}, Level.DANGER, "add returned b'ERROR'"),
        (
            {"ticks": (TEN, ClockTick(13, 2.8, 2.81))},
            Level.DANGER,
            "1.068 to 1.075 times",
        ),
        (
            {"ticks": (TEN, ClockTick(13, 3.2, 3.21))},
            Level.DANGER,
            "0.935 to 0.940 times",
        ),
        (
            {"stats": {name: value for name, value in STATS.items() if name != "store_no_memory"}},
            Level.ADVICE,
            "1.6.13",
        ),
        ({"ticks": (TEN,)}, Level.ADVICE, "could not be measured"),
        ({"ticks": (TEN, ClockTick(13, 2.0, 4.0))}, Level.ADVICE, "inconclusive"),
        ({"commands": "add returned b'SERVER_ERROR out of memory'"}, Level.DANGER, "is out of memory"),
        ({"commands": "timed out", "settings": {"cas_enabled": "yes"}}, Level.DANGER, "fails at"),
        ({"refusal": "several memcacheds share this address"}, Level.DANGER, "several memcacheds"),
        ({"behind": 7200.0}, Level.ADVICE, "differ by 2 h"),
        ({"behind": -61.0}, Level.ADVICE, "differ by 1 min 1 s"),
    ],
)
def test_memcached_problem_is_one_finding(change: dict[str, Any], level: Level, text: str) -> None:
    [(found, message)] = problems(check_memcached_server(replace(SERVER, **change), 10))
    assert found is level
    assert text in message


@pytest.mark.parametrize(
    ("stats", "settings", "level", "text"),
    [
        ({"evictions": "7"}, "on", Level.ADVICE, "has dropped 7 items for lack of memory, so each first"),
        ({"store_no_memory": "2"}, "off", Level.ADVICE, "has dropped 2 items"),
        ({"cmd_flush": "2"}, "on", Level.ADVICE, "was flushed 2 times"),
        ({"total_items": "4"}, "on", Level.DANGER, "stats reset"),
        ({"uptime": "5"}, "on", Level.ADVICE, "one lease (10 s)"),
        ({"bytes": "60000000"}, "on", Level.ADVICE, "89% of its memory is used, and it evicts"),
        ({"bytes": "60000000"}, "off", Level.ADVICE, "89% of its memory is used, and renewals fail"),
    ],
)
def test_memcached_counters_reveal_data_loss(stats: dict[str, str], settings: str, level: Level, text: str) -> None:
    server = replace(SERVER, stats=STATS | stats, settings={"evictions": settings})
    [(found, message)] = problems(check_memcached_server(server, 10))
    assert found is level
    assert text in message


def test_uncountable_items_are_reported_as_unknown() -> None:
    texts = [finding.text for finding in check_memcached_server(replace(SERVER, ours=None), 10)]
    assert any("politics items: unknown" in text for text in texts)


def test_quorum_member_may_fail_and_its_clock_is_not_checked() -> None:
    frozen, slow = replace(SERVER, error="timed out"), replace(SERVER, ticks=(TEN,))
    assert [finding.level for finding in check_memcached_server(frozen, 10)] == [Level.DANGER]
    assert [finding.level for finding in check_memcached_server(frozen, 10, standalone=False)] == [Level.ADVICE]
    assert any("its clock" in finding.text for finding in check_memcached_server(slow, 10))
    assert not any("its clock" in finding.text for finding in check_memcached_server(slow, 10, standalone=False))


def test_clock_rate_is_a_lower_and_an_upper_bound() -> None:
    assert clock_rate_bounds(ClockTick(10, 0.0, 0.5), ClockTick(12, 2.0, 2.5)) == (2 / 2.5, 2 / 1.5)


@pytest.mark.parametrize(
    ("change", "level", "text"),
    [
        ({"error": "readonly"}, Level.DANGER, "cannot be used: readonly"),
        ({"filesystem": "nfs4", "is_on_network_drive": True}, Level.DANGER, "network file system (nfs4)"),
        ({"filesystem": "overlay"}, Level.ADVICE, "container"),
        ({"old_enough": False}, Level.ADVICE, "one lease (10 s)"),
    ],
)
def test_sqlite_problem_is_one_finding(change: dict[str, Any], level: Level, text: str) -> None:
    [(found, message)] = problems(check_sqlite_file(replace(FILE, **change), 10))
    assert found is level
    assert text in message


@pytest.mark.parametrize(
    ("kind", "named", "expected"),
    [
        ("memory", True, [Level.DANGER]),
        ("sqlite", True, []),
        ("sqlite", False, [Level.ADVICE]),
        ("memcached", True, []),
    ],
)
def test_default_and_memory_stores_are_flagged(kind: str, named: bool, expected: list[Level]) -> None:
    assert [level for level, _ in problems(check_store_choice(kind, named))] == expected


@pytest.mark.parametrize(
    ("server", "level", "text"),
    [
        (StoreServer("etcd", error="etcd at h:1 does not answer"), Level.DANGER, "etcd at h:1 does not answer"),
        (StoreServer("etcd", reads=(0.001, 0.5, 0.6)), Level.ADVICE, "a read in 500.00 ms"),
        (StoreServer("etcd", reads=(0.001,), swaps=(0.4,)), Level.ADVICE, "a no-op write in 400.00 ms"),
        (StoreServer("etcd", identity="etcd:1", generation="g"), Level.FINE, "is the store etcd:1, generation g"),
        (StoreServer("etcd", hints=True), Level.FINE, "sends change notifications"),
        (StoreServer("etcd", hints=False), Level.ADVICE, "notifications do not arrive"),
        (StoreServer("etcd", leases=1), Level.FINE, "1 lease"),
    ],
)
def test_generic_store_findings(server: StoreServer, level: Level, text: str) -> None:
    found = list(check_generic_store(server, 10.0))
    assert [finding.level for finding in found if text in finding.text] == [level]
    assert all(finding.level is Level.FINE for finding in found if text not in finding.text)


def test_missing_kubernetes_notifications_suggest_the_watch_permission() -> None:
    assert any(
        "`watch`" in finding.remedy for finding in check_generic_store(StoreServer("kubernetes", hints=False), 10)
    )


@pytest.mark.parametrize("kind", ["redis", "postgresql", "mysql", "etcd"])
def test_probe_reports_the_kind_of_store(kind: str) -> None:
    assert measure_store(open_register(f"{kind}://127.0.0.1:1/?timeout=0.2")).kind == kind


@pytest.mark.parametrize(
    ("addresses", "hosts"),
    [(["192.0.2.1", "192.0.2.99"], 1), (["192.0.2.1"], 1), (["192.0.2.2"], 2), (["192.0.2.2", "192.0.2.99"], 2)],
    ids=["same host", "one of its interfaces", "clone", "clone with the same bridge"],
)
def test_hosts_with_one_name_are_told_apart_by_their_addresses(addresses: list[str], hosts: int) -> None:
    assert count_hosts([("web", ["192.0.2.1", "192.0.2.99"]), ("web", addresses)]) == hosts
