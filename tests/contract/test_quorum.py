"""What a quorum of memcacheds promises beyond the contract: a minority may be killed, restarted, frozen or flushed."""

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
from election.stores import idle_connection
from election.stores.memcached import protocol
from election.stores.memcached.protocol import gets, items_in
from election.stores.quorum import register as quorum
from election.stores.quorum.cells import Ballot, Sight, decode
from election.stores.quorum.parallel import end_of_round, prefix_of
from election.stores.quorum.rules import Version
from politics.ops.doctor import probe
from politics.ops.doctor.quorums import check_quorum
from tests.contract.conftest import client
from tests.contract.test_faults import answered, landed
from tests.support import warm
from tests.support.servers.memcached import VERSIONS, Memcached
from tests.support.servers.memcached_proxy import Behind, MemcachedProxy
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until

Client = quorum.QuorumRegister


class Three:
    """Three memcacheds of a test's own, and clients that are closed after it. `servers` are in the quorum's order."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        made = [stack.enter_context(Memcached("-m", "8", "-o", "no_lru_maintainer,no_lru_crawler")) for _ in range(3)]
        self.servers = sorted(made, key=lambda server: server.port)
        self.url = f"quorum+memcached://{','.join(server.address for server in made)}"

    def client(self, options: str = "?timeout=10") -> Client:
        """Open one more client, which is patient unless it is told otherwise."""
        made = open_register(self.url + options)
        assert isinstance(made, Client)
        return self._stack.enter_context(contextlib.closing(made))

    def counts(self, what: str) -> list[int]:
        """What each of the servers that run has counted."""
        return [int(server.stats()[what]) for server in self.servers if server.runs]

    def key(self, name: str, server: Memcached) -> str:
        """The key of a cell on this server."""
        return protocol.key(name, prefix_of(server.address)).decode()

    def put(self, name: str, server: Memcached, item: bytes) -> None:
        """Write over the cell on this server."""
        with socket.create_connection(("127.0.0.1", server.port)) as stranger:
            stranger.sendall(b"set %b 0 0 %d\r\n%b\r\n" % (self.key(name, server).encode(), len(item), item))
            assert stranger.recv(100) == b"STORED\r\n"


@pytest.fixture
def three() -> Iterator[Three]:
    """Three memcacheds that may be killed, frozen and flushed."""
    with contextlib.ExitStack() as stack:
        yield Three(stack)


def write(register: Client, name: str, data: bytes) -> Version:
    """Write over what is there, until all servers have it; return the version."""
    cell = register.read(name)
    version = register.swap(name, data, cell.version if cell else None)

    def written() -> bool:
        nonlocal version
        register.version(name)  # which finds out what has become of the connections
        version = register.swap(name, data, version)
        assert version is not None
        return in_step(register, name) and bool(version.promised)

    until(written, "servers in step")
    assert version is not None
    return version


def in_step(register: Client, name: str) -> bool:
    """Whether all servers have the same accepted proposal, and each knows all others."""
    cells = [sight.cell for sight in register.sights(name) if isinstance(sight, Sight) and sight.cell]
    return len(cells) == 3 and all(
        cell.accepted == cells[0].accepted and cell.seen == tuple(each.incarnation for each in cells) for cell in cells
    )


def renew(register: Client, name: str, times: int) -> None:
    """Write like a leader: over the version that the last write returned."""
    cell = register.read(name)
    assert cell is not None
    version = cell.version
    for number in range(times):
        version = register.swap(name, b"%d" % number, version)
        assert version is not None


def repair(register: Client, name: str) -> None:
    """Renew twice, which repairs a server. On a busy machine it may answer too late, and is repaired by later ones."""

    def repaired() -> bool:
        renew(register, name, 2)
        return in_step(register, name)

    until(repaired, "a repair")


def test_one_killed_for_good(three: Three) -> None:
    """With one of three killed, a renewal is one swap and a look is one question to each of the others."""
    register = three.client()
    version = write(register, "a", b"0")
    three.servers[1].stop()
    version = register.swap("a", b"1", version)
    swaps, reads, refused = (three.counts(each) for each in ("cas_hits", "get_hits", "cas_badval"))
    for _ in range(20):
        version = register.swap("a", b"2", version)
        assert version is not None
    assert three.counts("cas_hits") == [count + 20 for count in swaps]
    assert (three.counts("cas_misses"), three.counts("cas_badval")) == ([0, 0], refused)
    reads = [count + 20 for count in reads]  # each write asks for its version
    assert three.counts("get_hits") == reads
    assert [register.version("a") for _ in range(20)] == [version] * 20
    assert three.counts("get_hits") == [count + 20 for count in reads]


@pytest.mark.parametrize("place", [0, 1, 2])
def test_one_restarted_is_repaired(three: Three, place: int) -> None:
    """A server that was restarted takes part again after a look and two renewals: then another one may die."""
    register = three.client()
    assert register.identity() == three.client().identity()
    write(register, "a", b"before")
    three.servers[place].restart()
    register.version("a")

    def is_repaired() -> bool:
        repair(register, "a")
        return in_step(register, quorum.IDENTITY_KEY)

    until(is_repaired, "a repair of the name")
    identity = register.identity()
    three.servers[place - 1].stop()
    for each in (register, three.client()):
        assert each.read("a").data == b"1"  # type: ignore[union-attr]
        assert each.identity() == identity
    later = three.client()
    assert later.swap("a", b"later", later.version("a")) is not None
    assert register.read("a").data == b"later"  # type: ignore[union-attr]


def test_one_after_the_other(three: Three) -> None:
    """All servers may be restarted one after the other, if the cell is renewed in between: nothing is lost."""
    register, other = three.client(), three.client()
    write(register, "a", b"kept")
    for server in three.servers * 2:
        server.restart()
        assert other.read("a") is not None
        register.version("a")
        repair(register, "a")
    assert other.read("a").data == b"1"  # type: ignore[union-attr]


def test_a_flush_and_an_eviction(three: Three) -> None:
    """A server that dropped one cell, or all of them, is repaired like one that was restarted."""
    register = three.client()
    write(register, "a", b"kept")
    three.servers[0].evict(three.key("a", three.servers[0]))
    assert register.read("a").data == b"kept"  # type: ignore[union-attr]
    repair(register, "a")
    assert three.servers[1].ask("flush_all") == "OK"
    repair(register, "a")


def test_a_blank_server_does_not_count(three: Three) -> None:
    """Of two servers of which one has forgotten the cell, nobody takes it for written: only with the third it is."""
    register = three.client()
    write(register, "a", b"kept")
    three.servers[0].restart()
    three.servers[1].freeze()
    other = three.client("?timeout=0.2")
    # As A2 says, too many have failed at once: that is a loss, never an old value.
    assert landed(other, "a") is None
    three.servers[1].thaw()
    until(lambda: landed(other, "a") == b"kept", "the two that remember")


def test_one_frozen(three: Three) -> None:
    """A frozen server costs no call an error, and is closed once it owes an answer for longer than the timeout."""
    register = three.client("?timeout=3")
    version: Version | None = write(register, "a", b"0")
    three.servers[2].freeze()
    link = register._process.links.each[2]

    def goes_on() -> bool:
        nonlocal version
        version = register.swap("a", b"1", version)
        assert version is not None
        assert register.version("a") == version
        return link.trouble == "timed out"

    until(goes_on, "the end of patience with it")
    three.servers[2].thaw()

    def repaired() -> bool:
        goes_on()
        return in_step(register, "a")

    until(repaired, "the frozen server in step again")


def test_two_frozen(three: Three) -> None:
    """Each error names both, also when they are connected again, and nothing was sent since versions are void then."""
    register = three.client("?timeout=0.1")
    version = answered(lambda: write(register, "a", b"0"))
    for server in three.servers[1:]:
        server.freeze()
    calls: list[Callable[[], object]] = [lambda: register.version("a"), lambda: register.swap("a", b"1", version)]
    for call in calls:
        with pytest.raises(StoreUnavailable, match="did not: timed out") as raised:
            call()
        assert all(server.address in str(raised.value) for server in three.servers[1:])


def test_two_killed(three: Three) -> None:
    """Without a majority each call raises StoreUnavailable, names who is silent, and works again with one back."""
    register = three.client("?timeout=10")
    version = write(register, "a", b"0")
    gone = three.servers[1:]
    for server in gone:
        server.stop()
    calls: list[Callable[[], object]] = [
        lambda: register.read("a"),
        lambda: register.versions(["a", "b"]),
        lambda: register.swap("a", b"1", version),
        lambda: register.swap("b", b"1", None),
        register.identity,
    ]
    for call in calls:
        with pytest.raises(StoreUnavailable, match="2 of 3 memcacheds must answer") as raised:
            call()
        assert all(server.address in str(raised.value) for server in gone)
    swaps = [Swap("a", b"1", version), Swap("b", b"1", None)]
    assert all(isinstance(each, StoreUnavailable) for each in register.swap_many(swaps))


@pytest.mark.parametrize("delay", [0.0, quorum.REPAIR_LIMIT], ids=["prompt", "responses outstanding"])
def test_servers_that_close_idle_connections(delay: float, three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    """All of them have done so since the last use: the next look is answered, and the next swap lands."""
    monkeypatch.setattr(idle_connection, "BRIEF", -1.0)
    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(Proxy(server.port)) for server in three.servers]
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


def test_two_restarted_at_once(three: Three) -> None:
    """If a majority has forgotten the cell, it is empty, and what the third remembers is never seen again."""
    register = three.client()
    version = write(register, "a", b"old")
    three.servers[0].restart()
    three.servers[1].restart()
    other = three.client()
    assert other.read("a") is None
    assert other.swap("a", b"new", None) is not None
    with contextlib.suppress(StoreUnavailable):  # it learns that the connections are gone
        assert register.swap("a", b"late", version) is None
    assert register.swap("a", b"late", version) is None
    repair(other, "a")
    three.servers[0].stop()
    assert three.client().read("a").data == b"1"  # type: ignore[union-attr]


class Overtaken(MemcachedProxy):
    """Passes everything on. Where `value` has landed, somebody promises a ballot before its version is asked for."""

    value = b""

    def answer(self, line: bytes, more: BinaryIO, behind: Sequence[Behind]) -> bytes:
        """Return the answer of the server, which has the promise by then."""
        said = super().answer(line, more, behind)
        if line.startswith(b"cas ") and said == b"STORED\r\n":
            key = line.split()[1]
            found = items_in(behind[0].ask(gets(key)))
            cell = found and decode(found[0][key].data)
            assert cell
            if cell.value == self.value:
                data = cell._replace(promised=Ballot(cell.promised.round + 1, "other")).encode()
                assert behind[0].ask(b"set %b 0 0 %d\r\n%b\r\n" % (key, len(data), data)) == b"STORED\r\n"
                self.value = b""
        return said


def test_writes_that_are_overtaken(three: Three) -> None:
    """What was written counts as written, although its version is old before it is known. The next write lands too."""
    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(Overtaken(server)) for server in three.servers]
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
def test_a_proxy_is_refused(three: Three, proxies: int) -> None:
    """It is asked for no cell. The others go on if they are a majority, and otherwise the reason ends a worker."""
    with contextlib.ExitStack() as stack:
        behind = [stack.enter_context(MemcachedProxy(server, says_so=True)) for server in three.servers[:proxies]]
        listed = ",".join(each.address for each in [*behind, *three.servers[proxies:]])
        register = stack.enter_context(client(f"quorum+memcached://{listed}"))
        assert isinstance(register, Client)
        if proxies == 1:
            write_to_two(register)
            reason = "it is a proxy: name the memcached itself"
            said = {each.subject: each.text for each in check_quorum(probe.measure_quorum(register, []))}
            assert said[f"quorum server {behind[0].address}"] == f"is not used: {reason}"
        else:
            with pytest.raises(StoreUnavailable, match="it is a proxy: name the memcached itself") as raised:
                register.read("a")
            assert raised.value.permanent
    assert [int(server.stats()["cmd_get"]) for server in three.servers[:proxies]] == [0] * proxies


def write_to_two(register: Register) -> None:
    """Create a cell and write over it, where two of three servers can be used."""
    version = register.swap("a", b"0", None)
    assert version is not None
    assert register.swap("a", b"1", version) is not None
    assert register.read("a").data == b"1"  # type: ignore[union-attr]


@pytest.mark.parametrize("version", ["", *VERSIONS])
def test_servers_without_cas_are_refused(version: str) -> None:
    """They would compare nothing, so the first write ends a worker with the reason."""
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(Memcached("-C", version=version)) for _ in range(3)]
        register = stack.enter_context(client(f"quorum+memcached://{','.join(each.address for each in servers)}"))
        with pytest.raises(StoreUnavailable, match="start it without -C") as raised:
            register.swap("a", b"0", None)
        assert raised.value.permanent


def test_servers_of_different_versions() -> None:
    """The oldest and the newest keep a cell together, and any one may be restarted."""
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(Memcached(version=version)) for version in (*VERSIONS[:2], VERSIONS[-1])]
        register = stack.enter_context(client(f"quorum+memcached://{','.join(each.address for each in servers)}"))
        assert isinstance(register, Client)
        write(register, "a", b"kept")
        for server in servers:
            server.restart()
            register.version("a")
            repair(register, "a")


def test_another_list(three: Three) -> None:
    """Whoever names another list that shares a server is told what to do, and changes nothing."""
    register = three.client()
    write(register, "a", b"kept")
    with Memcached("-m", "8") as fourth:
        listed = ",".join(server.address for server in [fourth, *three.servers[:2]])
        with client(f"quorum+memcached://{listed}") as other:
            for call in (lambda: other.read("a"), lambda: other.version("a")):
                with pytest.raises(StoreUnavailable, match="stop every worker, wait for a lease, restart") as raised:
                    call()
                assert raised.value.permanent
            assert other.swap("a", b"theirs", None) is None
    assert register.read("a").data == b"kept"  # type: ignore[union-attr]


def test_a_cell_of_a_newer_version(three: Three) -> None:
    """Whoever finds one on any server is told to upgrade, and changes nothing."""
    three.put("a", three.servers[0], b"q2 whatever")
    register = three.client()
    with pytest.raises(StoreUnavailable, match="upgrade this one") as raised:
        register.read("a")
    assert raised.value.permanent
    assert register.swap("a", b"theirs", None) is None
    server = three.servers[0]
    assert server.ask(f"get {three.key('a', server)}").endswith(f" 0 {len('q2 whatever')}")


def test_the_order_of_the_list_does_not_matter(three: Three) -> None:
    """Two workers that name the same servers in another order use one store."""
    write(three.client(), "a", b"shared")
    listed = ",".join(server.address.replace("127.0.0.1", "LOCALHOST") for server in three.servers[::-1])
    with client(f"quorum+memcached://{listed}") as other:
        assert other.read("a").data == b"shared"  # type: ignore[union-attr]
        assert other.identity() == three.client().identity()


@pytest.mark.parametrize("garbage", [b"", b"q1 ", b"\xff" * 100, b"q1 a b c 1.d 1.e\nx", b"x" * 900_000])
def test_garbage(three: Three, garbage: bytes) -> None:
    """What a stranger has written into one server's cell counts as forgotten there, and is overwritten."""
    register = three.client()
    write(register, "a", b"kept")
    three.put("a", three.servers[0], garbage)
    assert three.client().read("a").data == b"kept"  # type: ignore[union-attr]
    repair(register, "a")


def test_duels(three: Three) -> None:
    """Of many who write over one version at once, one at most wins, and the cell has what it wrote."""
    clients = [three.client() for _ in range(4)]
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


def test_late_answers_belong_to_their_own_question(three: Three) -> None:
    """What a paused server answers later is counted for the write that asked, so that it stays in step."""
    register = three.client("?timeout=5")
    version = write(register, "a", b"0")
    written = three.counts("cas_hits")
    three.servers[0].freeze()
    version = register.swap("a", b"1", version)
    three.servers[0].thaw()
    until(lambda: _arrived(register), "the late answer")
    version = register.swap("a", b"2", version)
    register._process.links.drain()
    assert version is not None
    assert in_step(register, "a")
    assert three.counts("cas_hits") == [count + 2 for count in written]
    assert register.read("a").data == b"2"  # type: ignore[union-attr]


def _arrived(register: Client) -> bool:
    register._process.links.drain()
    return not any(link.owed for link in register._process.links.each)


def test_standbys_do_not_defeat_the_leader(three: Three) -> None:
    """While others read as fast as they can, each renewal succeeds at once, unless it makes no progress for long."""
    leader, stop, seen = three.client(), threading.Event(), list[bytes]()
    version, following, slow = write(leader, "a", b"0"), None, False

    def stand_by(client: Client) -> None:
        while not stop.is_set():
            if cell := client.read("a"):
                seen.append(cell.data)

    threads = [threading.Thread(target=stand_by, args=(three.client(),)) for _ in range(2)]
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
            slow = time.monotonic() - begun > 0.1  # less is not enough for the seven looks of a reader who finishes it
            assert following is not None or slow or before
            version = following or leader.version("a")
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def test_a_look_does_not_disturb_a_leader_who_writes_all_the_time(
    three: Three, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A look may find another write under way each time. It finishes one only if it has seen that one seven times."""
    reader, writer, under_way = three.client(), three.client(), []
    write(writer, "a", b"whole")
    three.servers[2].stop()  # or a look may find the other two, and nothing under way

    def write_to_one(*_: object, **__: object) -> float:
        """Take the place of the reader's pauses."""
        found = writer.sights("a")[0]
        assert isinstance(found, Sight)
        assert found.cell
        assert found.cell.value in (b"whole", *under_way), "the reader has not written"
        if len(under_way) < 2 * quorum.LOOKS:
            under_way.append(b"%d" % len(under_way))
            ballot = Ballot(found.cell.accepted.round + 1, "somebody")
            item = found.cell._replace(promised=ballot, accepted=ballot, value=under_way[-1]).encode()
            three.put("a", three.servers[0], item)
        return 0.0

    monkeypatch.setattr(quorum, "backoff", write_to_one)
    write_to_one()
    cell = reader.read("a")
    assert cell is not None
    assert (cell.data, len(under_way)) == (under_way[-1], 2 * quorum.LOOKS)


@pytest.mark.parametrize(
    ("listed", "told"),
    [
        ("a:1,b:1", "3, 5, 7 or 9"),
        ("a", "3, 5, 7 or 9"),
        ("a,b,c,d", "3, 5, 7 or 9"),
        ("a:1,b:1,a:1", "a:1 is named twice"),
        ("a,b,A:11211", "a:11211 is named twice"),
        ("localhost,127.0.0.1,b", "127.0.0.1:11211 is named twice"),
        ("a,b,c:x", "'c:x' is not host:port"),
        ("a,b,c?timeout=0", "timeout=0"),
        ("a,b,c?retries=1", "unknown option retries"),
    ],
)
def test_bad_lists(listed: str, told: str) -> None:
    """A list that cannot be a quorum is refused with a sentence that says why."""
    with pytest.raises(BadStoreURL, match=told):
        open_register(f"quorum+memcached://{listed}")


@pytest.mark.parametrize("name", ["nobody.invalid", "a..b", "x" * 64])
def test_a_name_that_nobody_knows(three: Three, name: str) -> None:
    """A host whose name cannot be looked up, or cannot be a name, is like one that is down."""
    listed = ",".join([*(server.address for server in three.servers[:2]), f"{name}:11211"])
    with client(f"quorum+memcached://{listed}") as register:
        assert register.swap("a", b"0", None) is not None
        renew(register, "a", 3)  # type: ignore[arg-type]


def test_a_name_that_cannot_be_a_name_is_called_that(three: Three) -> None:
    """Without a majority the error says of such a name what is wrong with it."""
    with (
        client(f"quorum+memcached://{three.servers[0].address},a..b,c..d") as register,
        pytest.raises(StoreUnavailable, match=r"a\.\.b:11211 did not: .*label"),
    ):
        register.read("a")


def test_no_thread_for_a_look_up(three: Three) -> None:
    """Where no thread can be started, as in an interpreter that exits, the hosts that have numbers are enough."""
    listed = ",".join([*(server.address for server in three.servers[:2]), "nobody.invalid:11211"])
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


@pytest.mark.parametrize(("answered", "end"), [(0.001, 0.006), (0.1, 0.2), (0.4, 0.5), (0.6, 0.5)])
def test_a_round_has_an_end(answered: float, end: float) -> None:
    """Once enough have answered, the others may have as long again, but the round never outlasts its time limit."""
    assert end_of_round(begun=0.0, answered=answered, latest=0.5) == pytest.approx(end)


def test_ctrl_c_leaves_no_answer_behind(three: Three) -> None:
    """Who is interrupted while two servers are silent finds each later answer to belong to its own question."""
    register = three.client("?timeout=30")
    write(register, "a", b"kept")
    links = register._process.links.each
    for server in three.servers[1:]:
        server.freeze()

    def interrupt() -> None:
        until(lambda: len(links[1].owed) == len(links[2].owed) == 1, "a question")
        os.kill(os.getpid(), signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        register.swap("b", b"other", None)
    thread.join()
    for server in three.servers[1:]:
        server.thaw()
    assert [register.read("a").data for _ in range(3)] == [b"kept"] * 3  # type: ignore[union-attr]
    write(register, "b", b"new")
    assert register.read("b").data == b"new"  # type: ignore[union-attr]


def test_a_forked_child_proposes_under_a_name_of_its_own(three: Three) -> None:
    """A child may swap over its parent's version, but never with the ballot that was promised to its parent."""
    register = three.client()
    version = write(register, "a", b"parent")
    (promised,), proposer = version.promised, register._process.setup.proposer
    child = os.fork()
    if child == 0:
        try:
            os._exit(0 if register.swap("a", b"child", version) else 1)
        finally:
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    ballots = [sight.cell.accepted for sight in register.sights("a") if isinstance(sight, Sight) and sight.cell]
    assert promised.proposer == proposer
    assert len([ballot for ballot in ballots if ballot.proposer != proposer]) >= 2
    assert promised not in ballots
    with contextlib.suppress(StoreUnavailable):  # a server that the child's write has not reached may take it, alone
        assert register.swap("a", b"parent again", version) is None
    cell = register.read("a")
    assert cell is not None
    assert cell.data == b"child"
    assert register.swap("a", b"parent again", cell.version) is not None


def test_an_answer_that_came_while_nobody_asked_is_in_time(three: Three) -> None:
    """A server whose answer arrived after its round had ended, but in time, is not taken for a silent one."""
    register = three.client("?timeout=3")
    write(register, "a", b"kept")
    link = register._process.links.each[0]
    number = link.number
    three.servers[0].freeze()
    version = register.swap("a", b"later", register.version("a"))
    assert version is not None
    asked = time.monotonic()
    three.servers[0].thaw()
    until(lambda: select.select([link.socket], [], [], 0)[0], "the answer")
    until(lambda: time.monotonic() - asked > 3, "the end of the timeout")
    assert register.version("a") == version
    assert link.number == number
    assert not link.trouble


@pytest.mark.usefixtures("listed")
def test_names_are_listed_while_a_minority_is_lost(three: Three) -> None:
    """By others, too. What is in use is listed again after a loss."""
    one, other = three.client(), three.client()
    assert other.names() == []
    names = sorted(f"order {number}" for number in range(300))
    assert None not in one.swap_many([Swap(name, b"", None) for name in names])
    assert other.names() == names
    three.servers[0].restart()
    assert other.names() == names
    for server in three.servers:
        server.restart()
    write(three.client(), "order 7", b"")
    assert three.client().names() == ["order 7"]


@pytest.mark.usefixtures("listed")
def test_a_list_of_names_has_an_end(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    """So that it costs little to add one."""
    monkeypatch.setattr(quorum, "LISTS", ["\0names"])
    monkeypatch.setattr("election.stores.memcached.listed_names.PAGE_BYTES", 10)
    register = three.client()
    for name in ("first", "second", "third"):
        assert register.swap(name, b"", None)
    assert register.names() == ["third"]
