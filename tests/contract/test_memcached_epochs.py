"""What a restarted memcached makes of earlier versions, behind a proxy that keeps the connections of its clients."""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from election import Candidate, LeasePolicy, LeaseTerm, Register, StoreUnavailable, look
from election.record import Record, State
from election.register import Swap
from tests.contract.conftest import client
from tests.support.servers.memcached import VERSIONS, Memcached
from tests.support.servers.memcached_proxy import MemcachedProxy
from tests.support.waiting import DEADLINE


def held(holder: str, seq: int = 1) -> bytes:
    """The record of a leader."""
    return Record(fence=1, holder=holder, seq=seq, ttl_ms=1000, state=State.HELD, note={"slot": 7}).encode()


def unkept(register: Register) -> LeaseTerm:
    """A term that nobody renews."""
    return Candidate(register, "a", LeasePolicy(600), renew_with=lambda _register, _term: None).campaign(DEADLINE)


def test_a_version_that_matches_again(own_memcached: Memcached) -> None:
    """A swap over it may land, but nobody is told that it has succeeded, and nobody believes what it wrote."""
    with MemcachedProxy(own_memcached) as proxy, client(proxy.url) as kept, client(own_memcached.url) as other:
        old = kept.swap("a", held("old"), None)
        assert old
        own_memcached.restart()
        new = other.swap("a", held("new"), None)
        assert new
        assert (new.life, new.cas) == (other.identity(), old.cas)
        with pytest.raises(StoreUnavailable, match="restarted"):
            kept.swap("a", held("old", 2), old)
        for register in (kept, other):
            found = look(register, "a")
            assert found
            assert (found.state, found.forgotten, found.note) == (State.VACANT, True, {"slot": 7})
            assert found.key == ("old", 1, 2)
        assert other.swap("a", held("new", 2), new) is None
        assert kept.swap("a", held("old", 3), old) is None


def test_a_leader_puts_its_record_back_over_a_stray_one(own_memcached: Memcached) -> None:
    """It goes on with the same fence, and others wait for it."""
    with MemcachedProxy(own_memcached) as proxy, client(proxy.url) as kept, client(own_memcached.url) as other:
        old = kept.swap("a", held("old"), None)
        own_memcached.restart()
        opened = Record(fence=1, holder="x", seq=1, ttl_ms=1, state=State.OPEN).encode()
        assert other.swap("a", opened, None)
        term = unkept(other)
        # This server has counted on since, so take the id that the old one would have reached.
        matching = old._replace(cas=other.version("a").cas)  # type: ignore[union-attr]
        with pytest.raises(StoreUnavailable):
            kept.swap("a", opened, matching)
        assert Candidate(kept, "a", LeasePolicy(600)).attempt() is None
        term.renew()
        assert term.valid
        found = look(kept, "a")
        assert found
        assert (found.state, found.fence) == (State.HELD, term.fence)


def test_a_server_that_has_forgotten_its_identity_alone(own_memcached: Memcached) -> None:
    """It counts as another server: its leases have to be waited out, and their leaders go on."""
    with client(own_memcached.url) as register, client(own_memcached.url) as other:
        assert register.swap("a", Record(1, "x", 1, 1, State.OPEN).encode(), None)
        term = unkept(register)
        before = register.identity()
        assert own_memcached.ask("delete politics-identity") == "DELETED"
        assert Candidate(other, "a", LeasePolicy(600)).attempt() is None
        assert other.identity() == register.identity() != before
        term.renew()
        assert term.valid
        assert look(other, "a").state is State.HELD  # type: ignore[union-attr]


def test_one_identity_for_all(own_memcached: Memcached) -> None:
    """Several that find a new server at once give it one name."""
    start = threading.Barrier(16)

    def name() -> str:
        with client(own_memcached.url) as register:
            start.wait(DEADLINE)
            return register.identity()

    with ThreadPoolExecutor(16) as pool:
        assert len({each.result() for each in [pool.submit(name) for _ in range(16)]}) == 1


def test_a_proxy_that_says_so(own_memcached: Memcached) -> None:
    """Its age is not that of the server, so nothing is remembered."""
    with MemcachedProxy(own_memcached, says_so=True) as proxy, client(proxy.url) as register:
        assert register.swap("a", b"", None)
        assert not register.remembers(-3)


def test_a_proxy_that_spreads_the_keys(own_memcached: Memcached) -> None:
    """It is refused, whatever it says, and whatever the servers have counted so far."""
    with Memcached() as another, MemcachedProxy(own_memcached, another) as proxy:
        for _ in range(3):
            assert "a proxy for several servers" in refused(proxy.url)
            with client(own_memcached.url) as register:
                assert None not in register.swap_many([Swap(str(uuid.uuid4()), b"", None) for _ in range(100)])


@pytest.mark.parametrize("version", [*VERSIONS, ""])
def test_a_server_that_cannot_compare(version: str) -> None:
    """One without CAS ids is refused before anything is written there."""
    with Memcached("-C", version=version) as server:
        assert "without -C" in refused(server.url)
        assert server.ask("get politics:a") == "END"


@pytest.mark.parametrize("version", [*VERSIONS, ""])
def test_an_item_that_is_too_large(version: str) -> None:
    """What does not fit now will not fit later, and replaces nothing."""
    with Memcached(version=version) as server, client(server.url) as register:
        small = register.swap("a", b"x", None)
        for expected in (None, small):
            with pytest.raises(StoreUnavailable, match="larger -I") as caught:
                register.swap("a" if expected else "b", b"x" * (1 << 21), expected)
            assert caught.value.permanent
        assert register.read("a").data == b"x"  # type: ignore[union-attr]


def refused(url: str) -> str:
    """Why a server is refused for good."""
    with client(url) as register, pytest.raises(StoreUnavailable) as caught:
        register.read("a")
    assert caught.value.permanent
    return str(caught.value)


def test_wait_on_a_new_server_is_logged_once(own_memcached, caplog):
    caplog.set_level("INFO", "election")
    with client(own_memcached.url) as register:
        for name in "aab":
            assert Candidate(register, name, LeasePolicy(600)).attempt() is None
    (message,) = caplog.messages
    assert "just started" in message
    assert 590 < int(message.partition("up to ")[2].split()[0]) < 620
