"""`strict_timeout`: the caller is refused on time, and a thread frees the lease later."""

import logging
import threading
import time
from collections.abc import Callable

import pytest

from election import (
    BadPolicy,
    Candidate,
    LeasePolicy,
    Lock,
    NotElected,
    ReadWriteLock,
    Semaphore,
    StoreUnavailable,
    look,
    request_queue,
)
from election.cell import write_orders
from election.locks import recovery
from election.locks.candidates import LockCandidate
from election.locks.rules import LAST_SUCCESS_KEY
from election.record import Record, State
from election.runtime.loggers import warn_once
from politics.testing import Rehearsal


@pytest.fixture
def test(politics_rehearsal: Rehearsal) -> Rehearsal:
    warn_once.cache_clear()
    return politics_rehearsal


def crash(test: Rehearsal, *leases: str, note: dict[str, object] | None = None) -> None:
    """Leave a holder that has been dead for a minute in each lease."""
    for lease in leases:
        Candidate(test.store.link(), lease, renew_with=lambda *_: None).campaign(plan=lambda _view: note or {})
    test.clock.advance(60)


def strict(name: str = "x", **options: object) -> Lock:
    return Lock(name, strict_timeout=True, **options)  # type: ignore[arg-type]


def record(test: Rehearsal, name: str = "x") -> Record:
    found = look(test.store.link(), name)
    assert found
    return found


def threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "election-lock-recovery"]


@pytest.mark.parametrize("timeout", [0, 2])
@pytest.mark.parametrize(
    "fault", [lambda test: crash(test, "x"), lambda test: test.store.restart()], ids=["crash", "restart"]
)
def test_caller_is_refused_on_time_and_the_lease_opens_after_one_ttl(
    test: Rehearsal, fault: Callable[[Rehearsal], None], timeout: float
) -> None:
    fault(test)
    started = test.clock.now()
    with pytest.raises(NotElected):
        strict().acquire(timeout)
    assert test.clock.now() - started == pytest.approx(timeout, abs=0.1)
    test.clock.advance(10 - timeout)
    assert record(test).state is not State.OPEN
    test.clock.advance(0.2)
    assert record(test).state is State.OPEN


def test_lease_is_opened_with_one_swap_that_keeps_what_the_record_knew(test):
    crash(test, "x", note={LAST_SUCCESS_KEY: 1234, "command": "backup"})
    dead = write_orders(test.store.link(), "x", lambda _record: {"paused": True})
    link = test.store.link()
    methods = []
    link.before = methods.append
    assert strict(store=link).try_acquire() is None
    test.clock.advance(11)
    opened = record(test)
    assert methods.count("swap") == 1
    assert (opened.state, opened.fence, opened.orders) == (State.OPEN, dead.fence, dead.orders)
    assert opened.note == {LAST_SUCCESS_KEY: 1234}
    assert opened.takeover.predecessor == f"{dead.host}:{dead.pid}"


def test_holder_that_restores_its_record_keeps_the_lock(test):
    holder = Lock("x").acquire()
    test.store.restart()
    with pytest.raises(NotElected):
        strict().acquire(0)
    test.clock.advance(60)
    assert holder.valid
    assert record(test).state is State.HELD


def test_loss_during_the_wait_keeps_the_lease_closed(test):
    crash(test, "x")
    assert strict().try_acquire() is None
    test.clock.advance(9)
    test.store.restart()
    assert Candidate(test.store.link(), "x").attempt() is None
    test.clock.advance(5)
    assert record(test).state is State.VACANT


def test_later_refusals_do_not_postpone_the_opening(test):
    crash(test, "x")
    for _ in range(10):
        assert strict().try_acquire() is None
        test.clock.advance(1)
    test.clock.advance(0.2)
    assert record(test).state is State.OPEN


def test_shorter_wait_overtakes_a_longer_one(test):
    test.store.restart()
    for name, ttl in (("long", 600), ("short", 5)):
        with pytest.raises(NotElected):
            strict(name, ttl=ttl).acquire(0)
        test.clock.advance(1)
    test.clock.advance(5)
    assert [record(test, name).state for name in ("long", "short")] == [State.VACANT, State.OPEN]


def test_semaphore_frees_only_the_permits_of_dead_holders(test):
    crash(test, "x/0", "x/1")
    holder = Lock("x/2").acquire()
    assert Semaphore("x", 3, strict_timeout=True).try_acquire() is None
    test.clock.advance(11)
    assert [record(test, f"x/{number}").state for number in range(3)] == [State.OPEN, State.OPEN, State.HELD]
    assert holder.valid


def test_one_daemon_thread_exists_only_during_the_waits(test):
    before = set(threads())
    with Lock("live").acquire():
        assert strict("live").try_acquire() is None
    assert set(threads()) <= before
    crash(test, "x", "y")
    assert [strict(name).try_acquire() for name in "xy"] == [None, None]
    (thread,) = set(threads()) - before
    assert thread.daemon
    test.clock.advance(11)
    thread.join(30)
    assert not thread.is_alive()


def test_leases_beyond_the_limit_are_turned_away(test, monkeypatch):
    monkeypatch.setattr(recovery, "MAX_PENDING_LEASES", 2)
    crash(test, *"xyz")
    assert [strict(name).try_acquire() for name in "xyz"] == [None] * 3
    test.clock.advance(11)
    assert [record(test, name).state for name in "xyz"] == [State.OPEN, State.OPEN, State.HELD]
    assert strict("z").try_acquire()


def test_outage_is_logged_and_spares_the_other_leases(test, own_log):
    crash(test, "x", "y")
    for name in "xy":
        assert strict(name).try_acquire() is None
        test.clock.advance(3)
    test.store.cut()
    test.clock.advance(5)
    test.store.heal()
    test.clock.advance(5)
    assert [record(test, name).state for name in "xy"] == [State.HELD, State.OPEN]
    assert StoreUnavailable.__name__ in own_log.text
    assert strict("x").try_acquire()


def test_next_refusal_starts_the_thread_that_could_not_be_started(test, monkeypatch):
    def fail(*_: object) -> None:
        raise RuntimeError("can't start new thread")

    crash(test, "x")
    with monkeypatch.context() as patched:
        patched.setattr(recovery, "new_thread", fail)
        assert strict().try_acquire() is None
    assert strict().try_acquire() is None
    test.clock.advance(11)
    assert record(test).state is State.OPEN


def test_wait_on_the_real_clock_is_not_finished_on_a_fake_one():
    """A thread that starts during a test gets the fake clock, even if the thread that starts it has the real one."""
    pending = recovery.Recovery()
    with Rehearsal() as test:
        crash(test, "x")
        candidate = LockCandidate(test.store.link(), "x", LeasePolicy())
        assert candidate.attempt() is None
        pending.add(candidate)
        test.clock.advance(11)
        assert record(test).state is State.HELD


def test_warning_comes_once_and_names_the_reason_and_both_limits(test, own_log):
    crash(test, "x")
    assert [strict().try_acquire(), strict().try_acquire()] == [None, None]
    (warning,) = [line.getMessage() for line in own_log.records if line.levelno == logging.WARNING]
    assert [word for word in ("dead", "short-lived", "new name") if word not in warning] == []


def test_lock_without_a_timeout_waits_as_usual(test):
    crash(test, "x")
    with strict() as term:
        assert term.valid


def test_invalid_uses_are_rejected():
    with pytest.raises(BadPolicy, match="True or False"):
        Lock("x", strict_timeout=5)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="strict_timeout"):
        ReadWriteLock("x", strict_timeout=True)  # type: ignore[call-arg]


@pytest.mark.parametrize("strict_timeout", [False, True])
def test_only_a_strict_caller_leaves_a_failing_queue_at_its_timeout(test, monkeypatch, strict_timeout):
    monkeypatch.setattr(request_queue, "MIN_QUEUE_SECONDS", 3600)
    is_overdue = []
    link = test.store.link()
    link.before = lambda _method: is_overdue.append(time.monotonic() >= request_queue.current_deadline())
    Lock("x", store=link, strict_timeout=strict_timeout).acquire(0).resign()
    assert is_overdue[0] is strict_timeout


def test_wait_after_a_restart_names_the_restart(test):
    test.store.restart()
    with pytest.raises(NotElected, match=r"first start.*restart"):
        strict().acquire(0)


def test_semaphore_accepts_a_mixin_that_predates_strict_timeout():
    class Prefixed(Lock):
        def __init__(self, name, *, store, ttl, timeout, fast_failover):
            super().__init__(f"app/{name}", store=store, ttl=ttl, timeout=timeout, fast_failover=fast_failover)

    class PrefixedSemaphore(Semaphore, Prefixed):
        pass

    assert PrefixedSemaphore("x", 2).name == "app/x"
