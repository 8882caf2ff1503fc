"""When a lock with a timeout gives up: after a rejected or late swap, and behind dead and live readers."""

import contextlib
import os
from collections.abc import Callable

import pytest

from election import Lock, NotElected, ReadWriteLock, Register, Semaphore, request_queue
from election.cell import LeaseCell, write_orders
from election.clock import SystemClock
from election.lease import LeasePolicy
from election.locks.candidates import LockCandidate, SharedCandidate
from election.locks.waiting import WaitStrategy
from election.testing import FaultyStore
from politics.testing import Rehearsal


class NeverSleeps(WaitStrategy):
    def pause(self, seconds: float) -> None:
        assert seconds == 0, "the winner could release the lock during this pause"


@pytest.fixture
def store() -> FaultyStore:
    return FaultyStore(SystemClock())


def overtaken(store: FaultyStore, rival: Callable[[], object], times: int = 1) -> Register:
    """Return a client that lets `rival` run just before each of its first swaps."""
    pending = [rival] * times

    def before(method: str) -> None:
        if method == "swap" and pending:
            pending.pop()()

    link = store.link()
    link.before = before
    return link


@pytest.mark.parametrize("was_used", [False, True])
@pytest.mark.parametrize(
    ("lease", "make"),
    [
        ("x", lambda link: Lock("x", store=link)),
        ("x/0", lambda link: Semaphore("x", 1, store=link)),
        ("x", lambda link: ReadWriteLock("x", store=link).read),
    ],
    ids=["lock", "semaphore", "reader"],
)
def test_loser_of_a_race_gives_up(store, lease, make, was_used):
    winner = Lock(lease, store=store.link(), ttl=600)
    if was_used:
        winner.acquire().resign()
    with contextlib.ExitStack() as held:
        loser = make(overtaken(store, lambda: held.enter_context(winner.acquire())))
        with pytest.raises(NotElected):
            loser.wait_for(0, waiting=NeverSleeps())


def test_vacant_record_does_not_win_the_race(store):
    link = overtaken(store, lambda: LeaseCell(store.link(), "x").post_vacancy(0, ttl=10, note={}, before=None))
    with Lock("x", store=link).wait_for(0, waiting=NeverSleeps()) as term:
        assert term.valid


def test_command_does_not_win_the_race(store):
    Lock("x", store=store.link()).acquire().resign()
    link = overtaken(store, lambda: write_orders(store.link(), "x", lambda _record: {"paused": False}))
    with Lock("x", store=link).wait_for(0, waiting=NeverSleeps()) as term:
        assert term.valid


def exclusive(link, **options):
    return Lock("x", store=link, **options)


def permit(link, **options):
    return Semaphore("x", 1, store=link, **options)


def reader(link, **options):
    return ReadWriteLock("x", store=link, **options).read


def loses_five_races(store, make):
    """Return a lock whose rival comes and goes between each of its first five reads and swaps."""
    rival = make(store.link(), ttl=600)
    rival.acquire().resign()
    return make(overtaken(store, lambda: rival.acquire().resign(), times=5), ttl=600)


@pytest.mark.parametrize("make", [exclusive, permit])
def test_overdue_caller_gives_up_if_others_keep_winning(store, make, monkeypatch):
    monkeypatch.setattr(request_queue, "MIN_QUEUE_SECONDS", 0.0)
    with pytest.raises(NotElected):
        loses_five_races(store, make).acquire(timeout=0)


@pytest.mark.parametrize(("make", "queue_seconds"), [(exclusive, 600), (permit, 600), (reader, 0)])
def test_races_are_retried_until_the_queue_deadline_and_always_by_readers(store, make, queue_seconds, monkeypatch):
    monkeypatch.setattr(request_queue, "MIN_QUEUE_SECONDS", queue_seconds)
    with loses_five_races(store, make).acquire(timeout=0) as term:
        assert term.valid


def test_overdue_caller_retries_races_that_no_holder_has_won(store, monkeypatch):
    monkeypatch.setattr(request_queue, "MIN_QUEUE_SECONDS", 0.0)
    exclusive(store.link()).acquire().resign()
    link = overtaken(store, lambda: write_orders(store.link(), "x", lambda _record: {"number": link.calls}), times=5)
    with exclusive(link).acquire(timeout=0) as term:
        assert term.valid


def test_full_semaphore_names_each_process_once(store):
    semaphore = Semaphore("x", 3, store=store.link(), ttl=600)
    with semaphore, semaphore, semaphore, pytest.raises(NotElected, match="3 of 3") as refusal:
        semaphore.acquire(timeout=0)
    assert str(refusal.value).count(f":{os.getpid()}") == 1


TTL = 10


def confirmed_late(test: Rehearsal, make, delays: list[float]):
    """Return a free lock. Each of its swaps takes the next of `delays`, and removes it from the list."""
    make(test.store.link(), ttl=TTL).acquire().resign()

    def before(method: str) -> None:
        if method == "swap" and delays:
            test.clock.advance(delays.pop())

    link = test.store.link()
    link.before = before
    return make(link, ttl=TTL)


@pytest.mark.parametrize("make", [exclusive, permit, reader])
def test_own_late_takeover_is_waited_out(make):
    with Rehearsal() as test, confirmed_late(test, make, [0.999 * TTL]).acquire(timeout=1) as term:
        assert term.valid


@pytest.mark.parametrize("make", [exclusive, permit, reader])
def test_second_late_takeover_blames_the_ttl(make):
    delays = [2 * TTL] * 10
    with Rehearsal() as test, pytest.raises(NotElected, match="too slow"):
        confirmed_late(test, make, delays).acquire(timeout=1)
    assert len(delays) == 8


def test_lock_without_a_timeout_warns_of_late_takeovers_and_outlasts_them(own_log):
    with Rehearsal() as test, confirmed_late(test, exclusive, [2 * TTL] * 3).acquire() as term:
        assert term.valid
    assert sum("too slow" in record.getMessage() for record in own_log.records) == 1


def take_and_die(test: Rehearsal, kind: type[LockCandidate], name: str) -> None:
    candidate = kind(test.store.link(), name, LeasePolicy(TTL), renew_with=lambda _register, _term: None)
    assert candidate.attempt()


def read_briefly(test: Rehearsal, lock: ReadWriteLock, seconds: int) -> None:
    """Let one reader come and go every second."""
    for _ in range(seconds):
        test.clock.advance(1)
        lock.read.acquire(timeout=0).resign()


def test_writer_with_half_a_ttl_outwaits_a_dead_reader_that_others_keep_listed():
    with Rehearsal() as test:
        take_and_die(test, SharedCandidate, "x")
        lock = ReadWriteLock("x", store=test.store.link(), ttl=TTL)
        read_briefly(test, lock, 3 * TTL)
        started = test.clock.now()
        with lock.write.acquire(timeout=TTL / 2):
            assert TTL < test.clock.now() - started < 1.1 * TTL


def test_writer_that_tries_again_outwaits_a_dead_reader_and_a_dead_waiting_writer():
    """No single attempt is long enough to take over the dead writer's turn."""
    with Rehearsal() as test:
        take_and_die(test, SharedCandidate, "x")
        lock = ReadWriteLock("x", store=test.store.link(), ttl=TTL)
        take_and_die(test, LockCandidate, "x/next")
        test.clock.advance(TTL)
        read_briefly(test, lock, 1)
        with pytest.raises(NotElected):
            lock.write.acquire(timeout=TTL / 2)
        read_briefly(test, lock, TTL)
        with lock.write.acquire(timeout=TTL / 2) as term:
            assert term.valid


@pytest.mark.parametrize("timeout", [0, TTL / 10, TTL / 2, 2 * TTL])
def test_writer_gives_up_on_time_behind_a_live_reader(timeout):
    with Rehearsal() as test, ReadWriteLock("x", store=test.store.link(), ttl=TTL).read.acquire():
        started = test.clock.now()
        with pytest.raises(NotElected):
            Lock("x", store=test.store.link(), ttl=TTL).acquire(timeout=timeout)
        assert test.clock.now() - started == pytest.approx(timeout, abs=0.1)


def test_writer_with_a_short_timeout_gives_up_on_time_behind_a_reader_that_has_just_died():
    with Rehearsal() as test:
        take_and_die(test, SharedCandidate, "x")
        writer = Lock("x", store=test.store.link(), ttl=TTL, timeout=1)
        for _ in range(8):
            with pytest.raises(NotElected):
                writer.acquire()
