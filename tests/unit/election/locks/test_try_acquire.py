"""`try_acquire` returns None only if a holder is in the way."""

import pytest

from election import Candidate, Lock, ReadWriteLock, Semaphore, StoreUnavailable
from politics.testing import Rehearsal

every_kind = pytest.mark.parametrize(
    ("lease", "make"),
    [
        ("x", lambda: Lock("x", timeout=60)),
        ("x/0", lambda: Semaphore("x", 1, timeout=60)),
        ("x", lambda: ReadWriteLock("x", timeout=60).read),
        ("x", lambda: ReadWriteLock("x", timeout=60).write),
    ],
    ids=["lock", "semaphore", "reader", "writer"],
)


@pytest.fixture
def test(politics_rehearsal: Rehearsal) -> Rehearsal:
    return politics_rehearsal


@every_kind
def test_held_lock_gives_none_at_once_and_a_free_one_its_term(test, lease, make):
    started = test.clock.now()
    with Lock(lease).acquire():
        assert make().try_acquire() is None
    assert test.clock.now() - started < 0.01
    with make().try_acquire() as term:
        assert term.valid
    assert not Lock(lease).locked()


@every_kind
def test_outage_raises(test, lease, make):
    test.store.cut()
    with pytest.raises(StoreUnavailable):
        make().try_acquire()


@every_kind
def test_dead_holder_is_waited_out(test, lease, make):
    Candidate(test.store.link(), lease, renew_with=lambda *_: None).campaign()
    test.clock.advance(60)
    assert make().try_acquire()


def test_own_block_gives_none(test):
    with Lock("x"):
        assert Lock("x").try_acquire() is None


def test_new_store_is_waited_out_or_raises_if_the_lock_is_strict(test):
    test.store.restart()
    with pytest.raises(StoreUnavailable):
        Lock("x", strict_timeout=True).try_acquire()
    assert Lock("y").try_acquire()


@pytest.mark.parametrize("strict_timeout", [False, True])
def test_store_that_is_too_slow_for_the_ttl_raises(test, strict_timeout):
    Lock("x", ttl=1).acquire().resign()
    link = test.store.link()
    link.after = lambda method: test.clock.advance(1.5) if method == "swap" else None
    with pytest.raises(StoreUnavailable, match="ttl"):
        Lock("x", store=link, ttl=1, strict_timeout=strict_timeout).try_acquire()


def test_override_of_acquire_is_used(test):
    timeouts = []

    class Measured(Lock):
        def acquire(self, timeout=None, **unknown):
            timeouts.append(timeout)
            return super().acquire(timeout)

    assert Measured("x").try_acquire()
    assert timeouts == [0]
