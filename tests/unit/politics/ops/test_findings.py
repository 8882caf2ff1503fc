"""What the doctor makes of what was measured."""

from dataclasses import replace
from typing import Any

import pytest

from election import open_register
from politics.ops.doctor.findings import (
    ClockTick,
    File,
    Finding,
    Level,
    MemcachedServer,
    check_memcached_server,
    of_choice,
    of_file,
    rate,
    to_reach,
)
from politics.ops.doctor.host import Machine, of_machine
from politics.ops.doctor.network import MachineNetwork, of_network
from politics.ops.doctor.probe import any_server
from politics.ops.doctor.servers import StoreServer, of_any_server

TEN = ClockTick(10, 0.0, 0.01)
MACHINE = Machine("CLOCK_BOOTTIME", counts_sleep=True, slept=0.0)
NETWORK = MachineNetwork({"eth0": True}, hosts=["10.0.0.5"], has="eth0 (10.0.0.5)")
STATS = {
    "pid": "1", "uptime": "1000", "curr_items": "5", "total_items": "7", "cmd_flush": "0", "evictions": "0",
    "bytes": "1000", "limit_maxbytes": "67108864", "store_no_memory": "0", "store_too_large": "0",
    "slab_reassign_busy_deletes": "0",
}  # fmt: skip
SERVER = MemcachedServer(
    "10.0.0.5:11211",
    round_trips=(0.0001, 0.0002, 0.5),
    version="1.6.18",
    processes=(("1", 100), ("1", 101), ("1", 100)),
    stats=STATS,
    settings={"evictions": "on"},
    ours=3,
    ticks=(TEN, ClockTick(13, 3.0, 3.01)),
)
FILE = File("/var/lib/leases.db", filesystem="ext4", leases=2, round_trips=(0.001,))


def worse(findings: Any) -> list[tuple[Level, str]]:
    """What is not fine."""
    found: list[Finding] = list(findings)
    assert all(finding.remedy for finding in found if finding.level is not Level.FINE), "each trouble has a remedy"
    return [(finding.level, f"{finding.text} -> {finding.remedy}") for finding in found if finding.level != Level.FINE]


def test_nothing_is_found_where_all_is_well() -> None:
    """A sound machine with a sound store gets no advice, and the reasons why it is fine."""
    assert not worse(of_machine(MACHINE))
    assert not worse(of_network(NETWORK))
    assert not worse(check_memcached_server(SERVER, 10))
    assert not worse(of_file(FILE, 10))
    assert not worse(of_choice("memcached", named=True))
    texts = " / ".join(finding.text for finding in check_memcached_server(SERVER, 10))
    for text in ("0.20 ms (median of 3)", "version 1.6.18, up for 17 min", "items of ours: 3", "within 0."):
        assert text in texts


@pytest.mark.parametrize(
    ("change", "level", "text"),
    [
        ({"counts_sleep": False}, Level.DANGER, "may stand still while the machine sleeps"),
        ({"slept": 3600.0}, Level.ADVICE, "has slept for 3600 s"),
    ],
)
def test_a_machine_that_is_not_sound(change: dict[str, Any], level: Level, text: str) -> None:
    """Each trouble of the machine is one line."""
    [(found, said)] = worse(of_machine(replace(MACHINE, **change)))
    assert found is level
    assert text in said


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"links": {"eth0": True, "wlan0": False}}, "does not work on wlan0"),
        ({"links": {}}, "no interface"),
        ({"links": {"en0": False}, "asks_for_permission": True}, "Security > Local Network"),
        ({"links": {}, "hosts": ["127.0.0.1"]}, "no other machine reaches"),
        ({"hosts": ["fe80::1"]}, "give it an address"),
        ({"links": {"eth0": True}, "noted": 2}, "workers on 2 other machines are known from the store alone"),
        ({"chosen": ["10.0.0.9"], "missing": ["10.0.0.9"]}, "names 10.0.0.9, and this machine has eth0 (10.0.0.5)"),
    ],
)
def test_a_network_with_a_trouble(change: dict[str, Any], text: str) -> None:
    """Each trouble is one piece of advice, since leases need none of this."""
    [(found, said)] = worse(of_network(replace(NETWORK, **change)))
    assert found is Level.ADVICE
    assert text in said


def test_many_interfaces_are_one_line() -> None:
    """A machine with containers may have hundreds."""
    names, hosts = [f"br{number}" for number in range(30)], [f"172.{number}.0.1" for number in range(30)]
    found = [finding.text for finding in of_network(replace(NETWORK, links=dict.fromkeys(names, True), hosts=hosts))]
    assert found[0] == "others reach this machine at 172.0.0.1, 172.1.0.1, 172.2.0.1 and 27 more"
    assert "br0, br1, br2 and 27 more; nothing on another machine" in found[1]


def test_a_network_with_services_alone() -> None:
    """They prove that multicast reaches other machines, as workers do."""
    _, found = of_network(replace(NETWORK, services=True))
    assert (found.level, found.text) == (Level.FINE, "works on eth0: services on other machines are heard")


def test_a_container_is_told_how_others_reach_it() -> None:
    """On one machine all is well as it is. Once it has published ports, the doctor says where others reach them."""
    found, _ = of_network(replace(NETWORK, in_container=True))
    assert found.level is Level.FINE
    assert found.text.endswith("only with --network host, an overlay or $POLITICS_ADVERTISE")
    found, _ = of_network(replace(NETWORK, in_container=True, published="web1"))
    assert found.text == "others reach this machine at web1, as $POLITICS_ADVERTISE says"


@pytest.mark.parametrize(
    ("where", "error", "text"),
    [
        ("10.0.0.5:11211", "[Errno 111] Connection refused", "let it listen on this address"),
        ("127.0.0.1:11211", "[Errno 111] Connection refused", "start it, or correct the address"),
        ("[::1]:11211", "[Errno 111] Connection refused", "start it, or correct the address"),
        ("10.0.0.5:11211", "timed out", "through the firewall"),
        ("db.example:5432", "Name or service not known", "start it, or correct the address"),
    ],
)
def test_what_to_do_about_a_server_that_is_not_reached(where: str, error: str, text: str) -> None:
    """Most often it runs, and listens on its own machine alone."""
    assert text in to_reach(where, error)


@pytest.mark.parametrize(
    ("change", "level", "text"),
    [
        ({"error": "refused", "reached": False}, Level.DANGER, "does not answer: refused -> start it"),
        ({"error": "closed"}, Level.DANGER, "something listens, but does not answer as memcached does: closed"),
        ({"round_trips": (0.4,)}, Level.ADVICE, "answers in 400.00 ms (median of 1), much for a lease of 10 s"),
        ({"version": "mcrouter 41"}, Level.DANGER, "not memcached itself: it calls itself 'mcrouter 41'"),
        ({"stats": {}}, Level.DANGER, "not memcached itself"),
        ({"settings": {"proxy_enabled": "yes"}}, Level.ADVICE, "runs as a proxy"),
        ({"processes": (("1", 100), ("2", 100))}, Level.DANGER, "is 2 different servers behind one address"),
        ({"processes": (("1", 100), ("1", 200))}, Level.DANGER, "is 2 different servers behind one address"),
        ({"version": "1.2.8"}, Level.DANGER, "is version 1.2.8 -> use 1.4 or later"),
        ({"commands": "create is answered b'ERROR'"}, Level.DANGER, "create is answered b'ERROR'"),
        (
            {"ticks": (TEN, ClockTick(13, 2.8, 2.81))},
            Level.DANGER,
            "1.068 to 1.075 times the speed of ours",
        ),
        (
            {"ticks": (TEN, ClockTick(13, 3.2, 3.21))},
            Level.DANGER,
            "0.935 to 0.940 times the speed",
        ),
        (
            {"stats": {name: value for name, value in STATS.items() if name != "store_no_memory"}},
            Level.ADVICE,
            "does not count all that it drops, so each first election waits one lease -> use 1.6.13",
        ),
        ({"ticks": (TEN,)}, Level.ADVICE, "its clock was not seen to run"),
        ({"behind": 7200.0}, Level.ADVICE, "differ by 2 h -> run NTP"),
        ({"behind": -61.0}, Level.ADVICE, "differ by 61 s"),
    ],
)
def test_a_server_that_is_not_sound(change: dict[str, Any], level: Level, text: str) -> None:
    """Each trouble of a memcached server is one line."""
    [(found, said)] = worse(check_memcached_server(replace(SERVER, **change), 10))
    assert found is level
    assert text in said


@pytest.mark.parametrize(
    ("stats", "settings", "level", "text"),
    [
        ({"evictions": "7"}, "on", Level.ADVICE, "has dropped 7 items for lack of memory, so each first"),
        ({"store_no_memory": "2"}, "off", Level.ADVICE, "has dropped 2 items"),
        ({"cmd_flush": "2"}, "on", Level.ADVICE, "was flushed 2 times"),
        ({"total_items": "4"}, "on", Level.DANGER, "stats reset"),
        ({"uptime": "5"}, "on", Level.ADVICE, "up for 5 s only, so a first election waits one lease of 10 s"),
        ({"bytes": "60000000"}, "on", Level.ADVICE, "89% of its memory is used, and then it evicts"),
        ({"bytes": "60000000"}, "off", Level.ADVICE, "89% of its memory is used, and then renewals fail"),
    ],
)
def test_what_a_server_counts(stats: dict[str, str], settings: str, level: Level, text: str) -> None:
    """Its counters say what has been lost, and what may be."""
    server = replace(SERVER, stats=STATS | stats, settings={"evictions": settings})
    [(found, said)] = worse(check_memcached_server(server, 10))
    assert found is level
    assert text in said


def test_items_that_cannot_be_counted_are_not_guessed() -> None:
    """Too many to look through, or a server that does not list them."""
    texts = [finding.text for finding in check_memcached_server(replace(SERVER, ours=None), 10)]
    assert any("items of ours: unknown" in text for text in texts)


def test_one_server_of_a_quorum() -> None:
    """Of several servers one that is frozen is advice, and nobody relies on their clocks."""
    frozen, slow = replace(SERVER, error="timed out"), replace(SERVER, ticks=(TEN,))
    assert [each.level for each in check_memcached_server(frozen, 10)] == [Level.DANGER]
    assert [each.level for each in check_memcached_server(frozen, 10, alone=False)] == [Level.ADVICE]
    assert any("its clock" in each.text for each in check_memcached_server(slow, 10))
    assert not any("its clock" in each.text for each in check_memcached_server(slow, 10, alone=False))


def test_clock_rates_are_bounds_and_not_guesses() -> None:
    """What was seen late may have happened earlier, by as much as a look takes."""
    assert rate(ClockTick(10, 0.0, 0.5), ClockTick(12, 2.0, 2.5)) == (2 / 2.5, 2 / 1.5)


@pytest.mark.parametrize(
    ("change", "level", "text"),
    [
        ({"error": "readonly"}, Level.DANGER, "cannot be used: readonly"),
        ({"filesystem": "nfs4"}, Level.DANGER, "network file system (nfs4)"),
        ({"filesystem": "overlay"}, Level.ADVICE, "container's own layer"),
        ({"old_enough": False}, Level.ADVICE, "younger than a lease of 10 s"),
    ],
)
def test_a_file_that_is_not_sound(change: dict[str, Any], level: Level, text: str) -> None:
    """Each trouble of an SQLite store is one line."""
    [(found, said)] = worse(of_file(replace(FILE, **change), 10))
    assert found is level
    assert text in said


@pytest.mark.parametrize(
    ("kind", "named", "expected"),
    [
        ("memory", True, [Level.DANGER]),
        ("sqlite", True, []),
        ("sqlite", False, [Level.ADVICE]),
        ("memcached", True, []),
    ],
)
def test_the_choice_of_a_store(kind: str, named: bool, expected: list[Level]) -> None:
    """A store that nobody named elects a leader of each machine; one in memory, a leader of each process."""
    assert [level for level, _ in worse(of_choice(kind, named))] == expected


@pytest.mark.parametrize(
    ("server", "level", "text"),
    [
        (StoreServer("etcd", error="etcd at h:1 does not answer"), Level.DANGER, "etcd at h:1 does not answer"),
        (StoreServer("etcd", reads=(0.001, 0.5, 0.6)), Level.ADVICE, "a read in 500.00 ms"),
        (StoreServer("etcd", reads=(0.001,), swaps=(0.4,)), Level.ADVICE, "a swap that is refused in 400.00 ms"),
        (StoreServer("etcd", identity="etcd:1", generation="g"), Level.FINE, "is the store etcd:1, generation g"),
        (StoreServer("etcd", hints=True), Level.FINE, "sends hints"),
        (StoreServer("etcd", hints=False), Level.ADVICE, "hints of changes do not arrive"),
        (StoreServer("etcd", leases=1), Level.FINE, "keeps 1 lease"),
    ],
)
def test_a_store_of_another_kind(server: StoreServer, level: Level, text: str) -> None:
    """Of any other store the doctor says whether it can be used, how fast it answers, what it is and what it keeps."""
    found = list(of_any_server(server, 10.0))
    assert [each.level for each in found if text in each.text] == [level]
    assert all(each.level is Level.FINE for each in found if text not in each.text)


@pytest.mark.parametrize("kind", ["redis", "postgresql", "mysql", "etcd"])
def test_a_store_is_called_by_its_kind(kind: str) -> None:
    """A finding names the kind of store, wherever its register is written."""
    assert any_server(open_register(f"{kind}://127.0.0.1:1/?timeout=0.2")).kind == kind
