"""memcached restarts behind a proxy that keeps client connections open, and other unsafe server setups."""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from election import Candidate, LeasePolicy, LeaseTerm, Register, StoreUnavailable, look
from election.record import Record, State
from election.register import Swap
from election.testing import FakeClock
from tests.support.registers import client, permanent_error
from tests.support.servers.memcached import VERSIONS, Memcached
from tests.support.servers.memcached_proxy import MemcachedProxy
from tests.support.waiting import DEADLINE


def held_record(holder: str, seq: int = 1) -> bytes:
    return Record(fence=1, holder=holder, seq=seq, ttl_ms=1000, state=State.HELD, note={"slot": 7}).encode()


def unrenewed_term(register: Register) -> LeaseTerm:
    """Acquire a term that is not renewed in the background."""
    return Candidate(register, "a", LeasePolicy(600), renew_with=lambda _register, _term: None).campaign(DEADLINE)


def test_swap_on_a_reused_cas_id_fails_and_reads_as_vacant(own_memcached: Memcached) -> None:
    with MemcachedProxy(own_memcached) as proxy, client(proxy.url) as proxied, client(own_memcached.url) as other:
        old = proxied.swap("a", held_record("old"), None)
        assert old
        own_memcached.restart()
        new = other.swap("a", held_record("new"), None)
        assert new
        assert (new.epoch, new.cas) == (other.identity(), old.cas)
        with pytest.raises(StoreUnavailable, match="restarted"):
            proxied.swap("a", held_record("old", 2), old)
        for register in (proxied, other):
            found = look(register, "a")
            assert found
            assert (found.state, found.forgotten, found.note) == (State.VACANT, True, {"slot": 7})
            assert found.fence == 1
        assert other.swap("a", held_record("new", 2), new) is None
        assert proxied.swap("a", held_record("old", 3), old) is None


def test_stray_copy_of_a_record_does_not_continue_the_wait_for_it(own_memcached: Memcached) -> None:
    """`politics resign` writes such a copy. Here it replaces the record of a leader from after the restart."""
    clock = FakeClock()
    with MemcachedProxy(own_memcached) as proxy, client(proxy.url) as proxied, client(own_memcached.url) as other:
        old = proxied.swap("a", held_record("old"), None)
        with client(proxy.url) as observed:
            observer = Candidate(observed, "a", LeasePolicy(1), clock=clock)
            assert observer.attempt() is None
            clock.advance(60)
            own_memcached.restart()
            assert other.swap("a", held_record("new"), None)
            with pytest.raises(StoreUnavailable, match="restarted"):
                proxied.swap("a", held_record("old"), old)
            assert observer.attempt() is None
            assert observer.view.is_vacant


def test_leader_overwrites_a_stray_write_and_keeps_its_fencing_token(own_memcached: Memcached) -> None:
    with MemcachedProxy(own_memcached) as proxy, client(proxy.url) as proxied, client(own_memcached.url) as other:
        old = proxied.swap("a", held_record("old"), None)
        own_memcached.restart()
        opened = Record(fence=1, holder="x", seq=1, ttl_ms=1, state=State.OPEN).encode()
        assert other.swap("a", opened, None)
        term = unrenewed_term(other)
        # The server's counter has moved on, so forge a version with the matching CAS ID.
        matching = old._replace(cas=other.version("a").cas)  # type: ignore[union-attr]
        with pytest.raises(StoreUnavailable):
            proxied.swap("a", opened, matching)
        assert Candidate(proxied, "a", LeasePolicy(600)).attempt() is None
        term.renew()
        assert term.valid
        found = look(proxied, "a")
        assert found
        assert (found.state, found.fence) == (State.HELD, term.fence)


def test_lost_identity_key_blocks_candidates_but_not_the_leader(own_memcached: Memcached) -> None:
    with client(own_memcached.url) as register, client(own_memcached.url) as other:
        assert register.swap("a", Record(1, "x", 1, 1, State.OPEN).encode(), None)
        term = unrenewed_term(register)
        before = register.identity()
        assert own_memcached.ask("delete politics-identity") == "DELETED"
        assert Candidate(other, "a", LeasePolicy(600)).attempt() is None
        assert other.identity() == register.identity() != before
        term.renew()
        assert term.valid
        assert look(other, "a").state is State.HELD  # type: ignore[union-attr]


def test_concurrent_clients_agree_on_a_new_identity(own_memcached: Memcached) -> None:
    start = threading.Barrier(16)

    def name() -> str:
        with client(own_memcached.url) as register:
            start.wait(DEADLINE)
            return register.identity()

    with ThreadPoolExecutor(16) as pool:
        assert len({each.result() for each in [pool.submit(name) for _ in range(16)]}) == 1


def test_proxy_uptime_is_not_trusted(own_memcached: Memcached) -> None:
    with MemcachedProxy(own_memcached, own_stats=True) as proxy, client(proxy.url) as register:
        assert register.swap("a", b"", None)
        own_memcached.backdate_first_use()
        assert not register.remembers(-3)


def test_sharding_proxy_is_rejected(own_memcached: Memcached) -> None:
    with Memcached() as another, MemcachedProxy(own_memcached, another) as proxy:
        for _ in range(3):
            assert "a proxy for several servers" in permanent_error(proxy.url)
            with client(own_memcached.url) as register:
                assert None not in register.swap_many([Swap(str(uuid.uuid4()), b"", None) for _ in range(100)])


@pytest.mark.parametrize("version", [*VERSIONS, ""])
def test_server_without_cas_is_rejected_before_any_write(version: str) -> None:
    with Memcached("-C", version=version) as server:
        assert "without -C" in permanent_error(server.url)
        assert server.ask("get politics:a") == "END"


@pytest.mark.parametrize("version", [*VERSIONS, ""])
def test_oversized_item_is_a_permanent_error_and_replaces_nothing(version: str) -> None:
    with Memcached(version=version) as server, client(server.url) as register:
        small = register.swap("a", b"x", None)
        for expected in (None, small):
            with pytest.raises(StoreUnavailable, match="larger -I") as caught:
                register.swap("a" if expected else "b", b"x" * (1 << 21), expected)
            assert caught.value.permanent
        assert register.read("a").data == b"x"  # type: ignore[union-attr]


def test_wait_on_a_new_server_is_logged_once(own_memcached, own_log):
    own_log.set_level("INFO", "election")
    with client(own_memcached.url) as register:
        for name in "aab":
            assert Candidate(register, name, LeasePolicy(600)).attempt() is None
    (message,) = own_log.messages
    assert "just started" in message
    assert 590 < int(message.partition("up to ")[2].split()[0]) < 620
