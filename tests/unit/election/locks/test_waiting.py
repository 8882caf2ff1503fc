"""A try-lock whose swap is rejected decides without sleeping."""

import contextlib
from collections.abc import Callable

import pytest

from election import Lock, NotElected, ReadWriteLock, Register, Semaphore
from election.cell import LeaseCell, write_orders
from election.clock import SystemClock
from election.locks.waiting import WaitStrategy
from election.testing import FaultyStore


class NeverSleeps(WaitStrategy):
    def pause(self, seconds: float) -> None:
        assert seconds == 0, "the winner could release the lock during this pause"


@pytest.fixture
def store() -> FaultyStore:
    return FaultyStore(SystemClock())


def overtaken(store: FaultyStore, rival: Callable[[], object]) -> Register:
    """Return a client that lets `rival` run just before its first swap."""
    pending = [rival]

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
