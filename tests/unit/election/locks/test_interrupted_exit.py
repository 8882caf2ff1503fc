"""A signal handler raises while a lock's `with` block exits, as for Ctrl-C or Celery's soft time limit."""

import contextlib
import itertools
import sys
import uuid

import pytest

from election import Candidate, Lock, ReadWriteLock, Semaphore, look, open_register
from election.record import State
from election.term import let_expire

pytestmark = pytest.mark.usefixtures("no_garbage_collection")  # a finalizer would swallow the interruption

TTL = 600
BLOCKS = {
    "lock": lambda store: Lock("x", store=store, ttl=TTL),
    "permit": lambda store: Semaphore("x", 1, store=store, ttl=TTL),
    "reader": lambda store: ReadWriteLock("x", store=store, ttl=TTL).read,
    "acquired lock": lambda store: Lock("x", store=store, ttl=TTL).acquire(),
    "acquired reader": lambda store: ReadWriteLock("x", store=store, ttl=TTL).read.acquire(),
    "campaign": lambda store: Candidate(store, "x").campaign(),
}


class Interruption(BaseException):
    pass


def new_store():
    return contextlib.closing(open_register(f"memory://{uuid.uuid4()}"))


def interrupt_exit(block, step):
    """Raise at the `step`-th place in `__exit__` where Python runs signal handlers, and return the block's term.

    Step 0 precedes its first statement, so no code can guard it. Return None once the term had ended before that step.
    """
    places = itertools.count()

    def interrupt(_frame, event, argument):
        if event == "c_return" and argument.__name__ == "__enter__":
            return  # newer Pythons report this to a profiler, but 3.15 runs no signal handler here
        if event in ("call", "c_return") and term.valid and next(places) > step:  # `setprofile` returns first
            raise Interruption

    try:
        with block as term:
            sys.setprofile(interrupt)
    except Interruption:
        return term
    finally:
        sys.setprofile(None)
    return None


@pytest.mark.parametrize("kind", BLOCKS)
def test_term_ends_wherever_the_exit_is_interrupted_and_can_still_be_released(kind):
    for step in itertools.count(1):
        with new_store() as store:
            term = interrupt_exit(BLOCKS[kind](store), step)
            if term is None:
                break
            assert not term.valid, step
            term.resign()
            assert look(store, term.name).state is State.OPEN, step
    assert step > 5


def test_enclosing_block_keeps_its_permit():
    with new_store() as store:
        semaphore = Semaphore("x", 2, store=store, ttl=TTL)
        for step in itertools.count(1):
            with semaphore as outer:
                inner = interrupt_exit(semaphore, step)
                assert outer.valid, step
            assert outer.resigned, step
            if inner is None:
                break
            inner.resign()
    assert step > 5


@pytest.mark.parametrize("kind", ["lock", "permit", "reader"])
def test_lease_is_not_renewed_and_the_same_thread_gets_it_again(fake_clock, fake_store, kind):
    store = fake_store.link()
    term = interrupt_exit(BLOCKS[kind](store), step=1)
    record = look(store, term.name)
    assert record.state is State.HELD

    fake_clock.advance(TTL + 1)
    term.resign()  # too late to write

    assert look(store, term.name) == record
    with Lock(term.name, store=store, ttl=TTL, timeout=0) as later:
        assert later.fence > term.fence


def test_lease_is_released_only_once():
    """After a loss of data, a second release could replace the vacant record that protects the next holder."""
    with new_store() as store:
        term = BLOCKS["acquired lock"](store)
        let_expire(term)
        term.resign()
        released = store.read("x")
        let_expire(term)
        term.resign()
        assert store.read("x") == released
