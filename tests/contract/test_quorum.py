"""Quorum-specific behaviour: a minority of the servers may be killed, restarted, frozen or flushed."""

import contextlib
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import BinaryIO

import pytest

from election import BadStoreURL, StoreUnavailable, open_register
from election.register import Register, Swap
from election.stores.connections import idle_connection
from election.stores.memcached import protocol
from election.stores.memcached.protocol import gets, parse_items
from election.stores.quorum import parallel, polls
from election.stores.quorum import register as quorum
from election.stores.quorum.cells import Ballot, Snapshot, decode
from election.stores.quorum.parallel import STRAGGLER_WAIT_SECONDS, end_of_round, key_prefix
from election.stores.quorum.rules import Version, is_consistent
from politics.ops.doctor import probe
from politics.ops.doctor.quorums import check_quorum
from tests.support import warm
from tests.support.registers import client, read_data, retry_until_available
from tests.support.servers.memcached import VERSIONS, Memcached
from tests.support.servers.memcached_proxy import BackendConnection, MemcachedProxy
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until

Client = quorum.QuorumRegister
JOBS = [f"job {number}" for number in range(polls.CELLS_PER_COMMAND + 3)]
"""Enough names for a poll that remembers."""


class Cluster:
    """Three dedicated memcached servers, in the quorum's order, and their clients.

    The clients wait for every running server, so that a write has reached them all before the test injects a fault.
    """

    def __init__(self, stack: contextlib.ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
        self._stack = stack
        self._monkeypatch = monkeypatch
        made = [stack.enter_context(Memcached("-m", "8", "-o", "no_lru_maintainer,no_lru_crawler")) for _ in range(3)]
        self.servers = sorted(made, key=lambda server: server.port)
        self.url = f"quorum+memcached://{','.join(server.address for server in made)}"

    def client(self, options: str = "?timeout=10") -> Client:
        """Open a client that is closed after the test."""
        made = open_register(self.url + options)
        assert isinstance(made, Client)
        return self._stack.enter_context(contextlib.closing(made))

    def allow_stragglers(self) -> None:
        """From now on, let the clients continue without a slow server, as they do in production."""
        self._monkeypatch.setattr(parallel, "STRAGGLER_WAIT_SECONDS", STRAGGLER_WAIT_SECONDS)

    def freeze(self, *places: int) -> None:
        """Freeze these servers, and stop waiting for them."""
        self.allow_stragglers()
        for place in places:
            self.servers[place].freeze()

    def counts(self, what: str) -> list[int]:
        """Return this counter from each running server."""
        return [int(server.stats()[what]) for server in self.servers if server.runs]

    def key(self, name: str, server: Memcached) -> str:
        return protocol.key(name, key_prefix(server.address)).decode()

    def put(self, name: str, server: Memcached, item: bytes) -> None:
        """Overwrite the cell on one server, bypassing the protocol."""
        with socket.create_connection(("127.0.0.1", server.port)) as sock:
            sock.sendall(b"set %b 0 0 %d\r\n%b\r\n" % (self.key(name, server).encode(), len(item), item))
            assert sock.recv(100) == b"STORED\r\n"


@pytest.fixture
def cluster(no_stragglers: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    with contextlib.ExitStack() as stack:
        yield Cluster(stack, monkeypatch)


def write(register: Client, name: str, data: bytes) -> Version:
    """Write repeatedly until every server has the value, and return the version."""
    cell = register.read(name)
    version = register.swap(name, data, cell.version if cell else None)

    def written() -> bool:
        nonlocal version
        register.version(name)  # detects broken connections
        version = register.swap(name, data, version)
        assert version is not None
        return in_sync(register, name) and bool(version.promised)

    until(written, "servers in sync")
    assert version is not None
    return version


def in_sync(register: Client, name: str) -> bool:
    """Return whether all servers have accepted the same ballot and know each other's incarnations."""
    cells = [snapshot.cell for snapshot in register.snapshots(name) if isinstance(snapshot, Snapshot) and snapshot.cell]
    return len(cells) == 3 and all(
        cell.accepted == cells[0].accepted and cell.seen == tuple(each.incarnation for each in cells) for cell in cells
    )


def all_servers_count(register: Client, name: str) -> bool:
    """Return whether all three servers are in the consistent set, so that any one of them may fail."""
    snapshots = dict(enumerate(register.snapshots(name)))
    all_responded = all(isinstance(snapshot, Snapshot) and snapshot.cell for snapshot in snapshots.values())
    return all_responded and is_consistent(snapshots, range(3))


def renew(register: Client, name: str, times: int) -> None:
    """Swap repeatedly on the last write's version, as a leader does."""
    cell = register.read(name)
    assert cell is not None
    version = cell.version
    for number in range(times):
        version = register.swap(name, b"%d" % number, version)
        assert version is not None


def repair(register: Client, name: str) -> None:
    """Renew until the servers are in sync. Two renewals suffice unless a server responds late."""

    def repaired() -> bool:
        renew(register, name, 2)
        return in_sync(register, name)

    until(repaired, "a repair")


@pytest.mark.usefixtures("listed")
def test_renewal_and_read_take_one_round_with_one_server_down(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    register = cluster.client()
    version = write(register, "a", b"0")
    cluster.servers[1].stop()
    version = register.swap("a", b"1", version)
    monkeypatch.setattr(quorum, "REPAIR_RETRY_SECONDS", DEADLINE)  # or a slow run would count the next attempt too
    swaps, reads, refused = (cluster.counts(each) for each in ("cas_hits", "get_hits", "cas_badval"))
    for _ in range(20):
        version = register.swap("a", b"2", version)
        assert version is not None
    assert cluster.counts("cas_hits") == [count + 20 for count in swaps]
    assert (cluster.counts("cas_misses"), cluster.counts("cas_badval")) == ([0, 0], refused)
    reads = [count + 20 for count in reads]  # each write asks for its version
    assert cluster.counts("get_hits") == reads
    assert [register.version("a") for _ in range(20)] == [version] * 20
    assert cluster.counts("get_hits") == [count + 20 for count in reads]


@pytest.mark.parametrize("place", [0, 1, 2])
def test_restarted_server_is_repaired_so_that_another_may_fail(cluster: Cluster, place: int) -> None:
    register = cluster.client()
    assert register.identity() == cluster.client().identity()
    write(register, "a", b"before")
    cluster.servers[place].restart()
    register.version("a")

    def is_repaired() -> bool:
        repair(register, "a")
        # Not `in_sync`: if the last repair times out, the server keeps the same value under an older ballot.
        return all_servers_count(register, quorum.IDENTITY_KEY)

    until(is_repaired, "a repair of the identity")
    identity = register.identity()
    cluster.servers[place - 1].stop()
    for each in (register, cluster.client()):
        assert each.read("a").data == b"1"  # type: ignore[union-attr]
        assert each.identity() == identity
    later = cluster.client()
    assert later.swap("a", b"later", later.version("a")) is not None
    assert register.read("a").data == b"later"  # type: ignore[union-attr]


def test_rolling_restart_loses_nothing(cluster: Cluster) -> None:
    register, other = cluster.client(), cluster.client()
    write(register, "a", b"kept")
    for server in cluster.servers * 2:
        server.restart()
        assert other.read("a") is not None
        register.version("a")
        repair(register, "a")
    assert other.read("a").data == b"1"  # type: ignore[union-attr]


def test_eviction_and_flush_are_repaired(cluster: Cluster) -> None:
    register = cluster.client()
    write(register, "a", b"kept")
    cluster.servers[0].evict(cluster.key("a", cluster.servers[0]))
    assert register.read("a").data == b"kept"  # type: ignore[union-attr]
    repair(register, "a")
    assert cluster.servers[1].ask("flush_all") == "OK"
    repair(register, "a")


def test_server_that_lost_the_cell_does_not_count_towards_a_majority(cluster: Cluster) -> None:
    register = cluster.client()
    write(register, "a", b"kept")
    cluster.servers[0].restart()
    cluster.freeze(1)
    other = cluster.client("?timeout=0.2")
    # Too many servers failed together. Assumption A2 of the proof allows a loss here, but never a stale value.
    assert read_data(other, "a") is None
    cluster.servers[1].thaw()
    until(lambda: read_data(other, "a") == b"kept", "the two that remember")


def test_one_frozen_server_fails_no_call_and_is_disconnected(cluster: Cluster) -> None:
    register = cluster.client("?timeout=3")
    version: Version | None = write(register, "a", b"0")
    cluster.freeze(2)
    link = register._process.get().links.members[2]

    def renew_until_timeout() -> bool:
        nonlocal version
        version = register.swap("a", b"1", version)
        assert version is not None
        assert register.version("a") == version
        return link.error == "timed out"

    until(renew_until_timeout, "the link to time out")
    cluster.servers[2].thaw()

    def repaired() -> bool:
        renew_until_timeout()
        return in_sync(register, "a")

    until(repaired, "the frozen server in sync again")


def test_errors_name_both_frozen_servers(cluster: Cluster) -> None:
    register = cluster.client("?timeout=0.1")
    version = retry_until_available(lambda: write(register, "a", b"0"))
    cluster.freeze(1, 2)
    calls: list[Callable[[], object]] = [lambda: register.version("a"), lambda: register.swap("a", b"1", version)]
    for call in calls:
        with pytest.raises(StoreUnavailable, match="timed out") as raised:
            call()
        assert all(server.address in str(raised.value) for server in cluster.servers[1:])


def test_every_call_fails_without_a_majority(cluster: Cluster) -> None:
    register = cluster.client("?timeout=10")
    version = write(register, "a", b"0")
    gone = cluster.servers[1:]
    for server in gone:
        server.stop()
    calls: list[Callable[[], object]] = [
        lambda: register.read("a"),
        lambda: register.versions(["a", "b"]),
        lambda: register.versions(JOBS),
        lambda: register.swap("a", b"1", version),
        lambda: register.swap("b", b"1", None),
        register.identity,
    ]
    for call in calls:
        with pytest.raises(StoreUnavailable, match="2 of 3") as raised:
            call()
        assert all(server.address in str(raised.value) for server in gone)
    swaps = [Swap("a", b"1", version), Swap("b", b"1", None)]
    assert all(isinstance(each, StoreUnavailable) for each in register.swap_many(swaps))


@pytest.mark.parametrize("delay", [0.0, quorum.REPAIR_TIMEOUT_SECONDS], ids=["prompt", "responses outstanding"])
def test_idle_disconnects_fail_no_call(delay: float, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idle_connection, "IDLE_CHECK_SECONDS", -1.0)
    monkeypatch.setattr(quorum, "REPAIR_TIMEOUT_ROUND_TRIPS", 0)
    cluster.allow_stragglers()
    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(Proxy(server.port)) for server in cluster.servers]
        listed = ",".join(f"127.0.0.1:{proxy.port}" for proxy in proxies)
        register = stack.enter_context(client(f"quorum+memcached://{listed}"))
        for proxy in proxies:
            proxy.delay = delay  # the swap returns before the servers respond to its update of the name list
        version = register.swap("a", b"0", None)
        for number in range(1, 5):
            for proxy in proxies:
                proxy.delay = 0.0
                proxy.hang_up()
            if number % 2:
                assert register.read("a").data == b"%d" % (number - 1)  # type: ignore[union-attr]
            version = register.swap("a", b"%d" % number, version)
            assert version is not None


def test_cell_lost_by_a_majority_never_comes_back(cluster: Cluster) -> None:
    register = cluster.client()
    version = write(register, "a", b"old")
    cluster.servers[0].restart()
    cluster.servers[1].restart()
    other = cluster.client()
    assert other.read("a") is None
    assert other.swap("a", b"new", None) is not None
    with contextlib.suppress(StoreUnavailable):  # the first call discovers the broken connections
        assert register.swap("a", b"late", version) is None
    assert register.swap("a", b"late", version) is None
    repair(other, "a")
    cluster.servers[0].stop()
    assert cluster.client().read("a").data == b"1"  # type: ignore[union-attr]


class OvertakingProxy(MemcachedProxy):
    """A proxy that injects a rival's promise between a write of `value` and the read of its version."""

    value = b""

    def answer(self, line: bytes, more: BinaryIO, behind: Sequence[BackendConnection]) -> bytes:
        output = super().answer(line, more, behind)
        if line.startswith(b"cas ") and output == b"STORED\r\n":
            key = line.split()[1]
            found = parse_items(behind[0].ask(gets(key)))
            cell = found and decode(found[0][key].data)
            assert cell
            if cell.value == self.value:
                data = cell._replace(promised=Ballot(cell.promised.round + 1, "other")).encode()
                assert behind[0].ask(b"set %b 0 0 %d\r\n%b\r\n" % (key, len(data), data)) == b"STORED\r\n"
                self.value = b""
        return output


def test_immediately_overwritten_write_counts_as_successful(cluster: Cluster) -> None:
    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(OvertakingProxy(server)) for server in cluster.servers]
        register = stack.enter_context(client(f"quorum+memcached://{','.join(proxy.address for proxy in proxies)}"))
        assert isinstance(register, Client)
        version: Version | None = write(register, "a", b"0")
        for value in (b"1", b"2", b"3"):
            for proxy in proxies:
                proxy.value = value
            version = register.swap("a", value, version)
            assert version is not None
            assert [proxy.value for proxy in proxies].count(b"") >= 2
            assert register.read("a").data == value  # type: ignore[union-attr]


@pytest.mark.parametrize("proxies", [1, 2])
def test_proxies_are_excluded_and_fatal_only_as_a_majority(cluster: Cluster, proxies: int) -> None:
    with contextlib.ExitStack() as stack:
        behind = [stack.enter_context(MemcachedProxy(server, own_stats=True)) for server in cluster.servers[:proxies]]
        listed = ",".join(each.address for each in [*behind, *cluster.servers[proxies:]])
        register = stack.enter_context(client(f"quorum+memcached://{listed}"))
        assert isinstance(register, Client)
        if proxies == 1:
            write_to_two(register)
            output = {each.subject: each.text for each in check_quorum(probe.measure_quorum(register, []))}
            assert "it is a proxy" in output[f"quorum server {behind[0].address}"]
        else:
            with pytest.raises(StoreUnavailable, match="it is a proxy") as raised:
                register.read("a")
            assert raised.value.permanent
    assert [int(server.stats()["cmd_get"]) for server in cluster.servers[:proxies]] == [0] * proxies


def write_to_two(register: Register) -> None:
    """Create, swap and read a cell."""
    version = register.swap("a", b"0", None)
    assert version is not None
    assert register.swap("a", b"1", version) is not None
    assert register.read("a").data == b"1"  # type: ignore[union-attr]


@pytest.mark.parametrize("version", ["", *VERSIONS])
def test_servers_without_cas_are_rejected(version: str) -> None:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(Memcached("-C", version=version)) for _ in range(3)]
        register = stack.enter_context(client(f"quorum+memcached://{','.join(each.address for each in servers)}"))
        with pytest.raises(StoreUnavailable, match="without -C") as raised:
            register.swap("a", b"0", None)
        assert raised.value.permanent


def test_quorum_can_mix_memcached_versions() -> None:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(Memcached(version=version)) for version in (*VERSIONS[:2], VERSIONS[-1])]
        register = stack.enter_context(client(f"quorum+memcached://{','.join(each.address for each in servers)}"))
        assert isinstance(register, Client)
        write(register, "a", b"kept")
        for server in servers:
            server.restart()
            register.version("a")
            repair(register, "a")


def test_overlapping_server_list_is_rejected(cluster: Cluster) -> None:
    register = cluster.client()
    write(register, "a", b"kept")
    with Memcached("-m", "8") as fourth:
        listed = ",".join(server.address for server in [fourth, *cluster.servers[:2]])
        with client(f"quorum+memcached://{listed}") as other:
            for call in (lambda: other.read("a"), lambda: other.version("a"), lambda: other.versions([*JOBS, "a"])):
                with pytest.raises(StoreUnavailable, match="different server list") as raised:
                    call()
                assert raised.value.permanent
            assert other.swap("a", b"theirs", None) is None
    assert register.read("a").data == b"kept"  # type: ignore[union-attr]


def test_cell_in_a_newer_format_is_never_overwritten(cluster: Cluster) -> None:
    cluster.put("a", cluster.servers[0], b"q2 whatever")
    register = cluster.client()
    with pytest.raises(StoreUnavailable, match="Upgrade") as raised:
        register.read("a")
    assert raised.value.permanent
    assert register.swap("a", b"theirs", None) is None
    server = cluster.servers[0]
    assert server.ask(f"get {cluster.key('a', server)}").endswith(f" 0 {len('q2 whatever')}")


def test_server_order_does_not_matter(cluster: Cluster) -> None:
    write(cluster.client(), "a", b"shared")
    listed = ",".join(server.address.replace("127.0.0.1", "LOCALHOST") for server in cluster.servers[::-1])
    with client(f"quorum+memcached://{listed}") as other:
        assert other.read("a").data == b"shared"  # type: ignore[union-attr]
        assert other.identity() == cluster.client().identity()


@pytest.mark.parametrize("garbage", [b"", b"q1 ", b"\xff" * 100, b"q1 a b c 1.d 1.e\nx", b"x" * 900_000])
def test_garbage_on_one_server_is_repaired(cluster: Cluster, garbage: bytes) -> None:
    register = cluster.client()
    write(register, "a", b"kept")
    cluster.put("a", cluster.servers[0], garbage)
    assert cluster.client().read("a").data == b"kept"  # type: ignore[union-attr]
    repair(register, "a")


def test_concurrent_swaps_have_at_most_one_winner(cluster: Cluster) -> None:
    cluster.allow_stragglers()
    clients = [cluster.client() for _ in range(4)]
    write(clients[0], "a", b"begin")
    for turn in range(20):
        won = list[bytes]()
        barrier = threading.Barrier(len(clients))

        def duel(number: int, client: Client, turn: int, won: list[bytes], barrier: threading.Barrier) -> None:
            data = b"%d of %d" % (turn, number)
            cell = client.read("a")
            barrier.wait()
            with contextlib.suppress(StoreUnavailable):
                if cell and client.swap("a", data, cell.version) is not None:
                    won.append(data)

        threads = [
            threading.Thread(target=duel, args=(number, client, turn, won, barrier))
            for number, client in enumerate(clients)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(won) <= 1
        cell = clients[0].read("a")
        assert cell is not None
        assert not won or cell.data == won[0]


def test_late_response_is_matched_to_its_request(cluster: Cluster) -> None:
    register = cluster.client("?timeout=5")
    version = write(register, "a", b"0")
    written = cluster.counts("cas_hits")
    cluster.freeze(0)
    version = register.swap("a", b"1", version)
    cluster.servers[0].thaw()
    until(lambda: _arrived(register), "the late answer")
    version = register.swap("a", b"2", version)
    register._process.get().links.drain()
    assert version is not None
    assert in_sync(register, "a")
    assert cluster.counts("cas_hits") == [count + 2 for count in written]
    assert register.read("a").data == b"2"  # type: ignore[union-attr]


def _arrived(register: Client) -> bool:
    register._process.get().links.drain()
    return not any(link.pending for link in register._process.get().links.members)


def test_busy_readers_do_not_fail_prompt_renewals(cluster: Cluster) -> None:
    cluster.allow_stragglers()
    leader, stop, seen = cluster.client(), threading.Event(), list[bytes]()
    version, following, slow = write(leader, "a", b"0"), None, False

    def stand_by(client: Client) -> None:
        while not stop.is_set():
            if cell := client.read("a"):
                seen.append(cell.data)

    threads = [threading.Thread(target=stand_by, args=(cluster.client(),)) for _ in range(2)]
    for thread in threads:
        thread.start()
    try:
        until(lambda: len(seen) > 1, "readers")
        for number in range(300):
            begun, before = time.monotonic(), slow
            try:
                following = leader.swap("a", b"%d" % number, version)
            except StoreUnavailable:
                following = None
            slow = time.monotonic() - begun > 0.1  # long enough for a reader to settle the write
            assert following is not None or slow or before
            version = following or leader.version("a")
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def test_reader_settles_only_a_write_that_it_sees_repeatedly(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    reader, writer, under_way = cluster.client(), cluster.client(), []
    write(writer, "a", b"whole")
    cluster.servers[2].stop()  # or a read might miss the server with the unfinished write

    def write_to_one(*_: object, **__: object) -> float:
        """Start another unfinished write during each of the reader's pauses."""
        found = writer.snapshots("a")[0]
        assert isinstance(found, Snapshot)
        assert found.cell
        assert found.cell.value in (b"whole", *under_way), "the reader wrote"
        if len(under_way) < 2 * quorum.READS_BEFORE_SETTLING:
            under_way.append(b"%d" % len(under_way))
            ballot = Ballot(found.cell.accepted.round + 1, "somebody")
            item = found.cell._replace(promised=ballot, accepted=ballot, value=under_way[-1]).encode()
            cluster.put("a", cluster.servers[0], item)
        return 0.0

    monkeypatch.setattr(quorum, "backoff", write_to_one)
    write_to_one()
    cell = reader.read("a")
    assert cell is not None
    assert (cell.data, len(under_way)) == (under_way[-1], 2 * quorum.READS_BEFORE_SETTLING)


@pytest.mark.parametrize(
    ("listed", "keyword"),
    [
        ("a:1,b:1", "3, 5, 7 or 9"),
        ("a", "3, 5, 7 or 9"),
        ("a,b,c,d", "3, 5, 7 or 9"),
        ("a:1,b:1,a:1", "a:1 is listed twice"),
        ("a,b,A:11211", "a:11211 is listed twice"),
        ("localhost,127.0.0.1,b", "127.0.0.1:11211 is listed twice"),
        ("a,b,c:x", "'c:x' is not host:port"),
        ("a,b,c?timeout=0", "timeout=0"),
        ("a,b,c?retries=1", "unknown option retries"),
    ],
)
def test_invalid_server_list_is_rejected(listed: str, keyword: str) -> None:
    with pytest.raises(BadStoreURL, match=keyword):
        open_register(f"quorum+memcached://{listed}")


@pytest.mark.parametrize("name", ["nobody.invalid", "a..b", "x" * 64])
def test_unresolvable_host_counts_as_down(cluster: Cluster, name: str) -> None:
    cluster.allow_stragglers()  # the resolver may be slow
    listed = ",".join([*(server.address for server in cluster.servers[:2]), f"{name}:11211"])
    with client(f"quorum+memcached://{listed}") as register:
        assert register.swap("a", b"0", None) is not None
        renew(register, "a", 3)  # type: ignore[arg-type]


def test_error_explains_an_invalid_host_name(cluster: Cluster) -> None:
    with (
        client(f"quorum+memcached://{cluster.servers[0].address},a..b,c..d") as register,
        pytest.raises(StoreUnavailable, match=r"a\.\.b:11211: .*label"),
    ):
        register.read("a")


def test_ip_addresses_suffice_when_no_resolver_thread_can_start(cluster: Cluster) -> None:
    listed = ",".join([*(server.address for server in cluster.servers[:2]), "nobody.invalid:11211"])
    code = f"""
import threading
from election import open_register
def start(self): raise RuntimeError("can't start new thread")
threading.Thread.start = start
register = open_register("quorum+memcached://{listed}?timeout=10")
assert register.swap("a", b"0", None) is not None
"""
    done = warm.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(("responded", "end"), [(0.001, 0.006), (0.1, 0.2), (0.4, 0.5), (0.6, 0.5)])
def test_wait_for_stragglers_is_bounded(responded: float, end: float) -> None:
    assert end_of_round(started=0.0, responded=responded, latest=0.5) == pytest.approx(end)


def test_ctrl_c_leaves_no_stale_response(cluster: Cluster) -> None:
    register = cluster.client("?timeout=30")
    write(register, "a", b"kept")
    links = register._process.get().links.members
    cluster.freeze(1, 2)

    def interrupt() -> None:
        until(lambda: len(links[1].pending) == len(links[2].pending) == 1, "pending requests")
        os.kill(os.getpid(), signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        register.swap("b", b"other", None)
    thread.join()
    for server in cluster.servers[1:]:
        server.thaw()
    assert [register.read("a").data for _ in range(3)] == [b"kept"] * 3  # type: ignore[union-attr]
    write(register, "b", b"new")
    assert register.read("b").data == b"new"  # type: ignore[union-attr]


def test_forked_child_does_not_use_its_parents_ballot(cluster: Cluster) -> None:
    register = cluster.client()
    version = write(register, "a", b"parent")
    (promised,), proposer = version.promised, register._process.get().setup.proposer
    child = os.fork()
    if child == 0:
        try:
            os._exit(0 if register.swap("a", b"child", version) else 1)
        finally:
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    ballots = [
        snapshot.cell.accepted
        for snapshot in register.snapshots("a")
        if isinstance(snapshot, Snapshot) and snapshot.cell
    ]
    assert promised.proposer == proposer
    assert len([ballot for ballot in ballots if ballot.proposer != proposer]) >= 2
    assert promised not in ballots
    with contextlib.suppress(StoreUnavailable):  # one server that missed the child's write may accept it
        assert register.swap("a", b"parent again", version) is None
    cell = register.read("a")
    assert cell is not None
    assert cell.data == b"child"
    assert register.swap("a", b"parent again", cell.version) is not None


def test_response_received_between_calls_is_not_a_timeout(cluster: Cluster) -> None:
    register = cluster.client("?timeout=3")
    write(register, "a", b"kept")
    link = register._process.get().links.members[0]
    number = link.number
    cluster.freeze(0)
    version = register.swap("a", b"later", register.version("a"))
    assert version is not None
    asked = time.monotonic()
    cluster.servers[0].thaw()
    until(lambda: select.select([link.socket], [], [], 0)[0], "the answer")
    until(lambda: time.monotonic() - asked > 3, "the end of the timeout")
    assert register.version("a") == version
    assert link.number == number
    assert not link.error


@pytest.mark.usefixtures("listed")
def test_index_survives_a_minority_loss_and_refills_after_a_total_one(cluster: Cluster) -> None:
    one, other = cluster.client(), cluster.client()
    assert other.names() == []
    names = sorted(f"order {number}" for number in range(300))
    assert None not in one.swap_many([Swap(name, b"", None) for name in names])
    assert other.names() == names
    cluster.servers[0].restart()
    assert other.names() == names
    for server in cluster.servers:
        server.restart()
    write(cluster.client(), "order 7", b"")
    assert cluster.client().names() == ["order 7"]


@pytest.mark.usefixtures("listed")
def test_full_index_page_drops_the_oldest_names(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quorum, "INDEX_CELLS", ["\0names"])
    monkeypatch.setattr("election.stores.memcached.listed_names.PAGE_BYTES", 10)
    register = cluster.client()
    for name in ("first", "second", "third"):
        assert register.swap(name, b"", None)
    assert register.names() == ["third"]


def test_distant_client_indexes_its_names_and_repairs_a_server(cluster: Cluster) -> None:
    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(Proxy(server.port)) for server in cluster.servers]
        for proxy in proxies:
            proxy.delay = 0.04
        listed = ",".join(f"127.0.0.1:{proxy.port}" for proxy in proxies)
        register = stack.enter_context(client(f"quorum+memcached://{listed}"))
        assert isinstance(register, Client)

        def is_indexed() -> bool:
            write(register, "a", b"kept")
            return register.names() == ["a"]

        until(is_indexed, "the name in the index")
        assert cluster.servers[0].ask("flush_all") == "OK"
        repair(register, "a")


def test_waiting_for_a_frozen_server_does_not_lengthen_repairs(cluster: Cluster) -> None:
    cluster.freeze(2)

    def has_shortest_limit() -> bool:
        register = cluster.client("?timeout=0.3")
        links = register._process.get().links
        links.round_trip_seconds = DEADLINE
        register.snapshots("a")  # waits for all three
        return quorum._repair_limit(links) == quorum.REPAIR_TIMEOUT_SECONDS

    until(has_shortest_limit, "a prompt majority")


def create_jobs(register: Client) -> list[Version]:
    """Create `JOBS` on every server, and return their versions."""
    versions = register.swap_many([Swap(name, b"idle", None) for name in JOBS])
    until(lambda: all(in_sync(register, name) for name in JOBS), "servers in sync")
    return versions


def test_poll_evaluates_only_the_cells_that_have_changed(cluster: Cluster) -> None:
    writer, poller = cluster.client(), cluster.client()
    versions = create_jobs(writer)
    *first, missing = poller.versions([*JOBS, "missing"])
    assert (first, missing) == (versions, None)
    versions[-1] = write(writer, JOBS[-1], b"changed")
    second = poller.versions(JOBS)
    assert second == versions
    assert [name for name, old, new in zip(JOBS, first, second, strict=True) if old is not new] == JOBS[-1:]


@pytest.mark.usefixtures("listed")
def test_poll_notices_new_cells_although_restarted_servers_reuse_their_cas_ids(cluster: Cluster) -> None:
    poller = cluster.client()
    for _ in range(2):
        versions = create_jobs(cluster.client())
        assert retry_until_available(lambda: poller.versions(JOBS)) == versions
        for server in cluster.servers:
            server.restart()
    assert retry_until_available(lambda: poller.versions(JOBS)) == [None] * len(JOBS)


def test_poll_notices_a_change_while_a_server_is_frozen(cluster: Cluster) -> None:
    writer, poller = cluster.client(), cluster.client()
    versions = create_jobs(writer)
    assert poller.versions(JOBS) == versions
    cluster.freeze(0)
    for data in (b"1", b"2"):
        versions[0] = writer.swap(JOBS[0], data, versions[0])
        assert poller.versions(JOBS) == versions


def test_swap_on_a_polled_version_reads_the_servers_again(cluster: Cluster) -> None:
    register = cluster.client()
    create_jobs(register)
    polled = register.versions(JOBS)[0]
    assert not any(isinstance(snapshot, Snapshot) for snapshot in polled.snapshots())
    assert register.swap(JOBS[0], b"first", polled) is not None
    assert register.swap(JOBS[0], b"second", polled) is None
    assert read_data(register, JOBS[0]) == b"first"
