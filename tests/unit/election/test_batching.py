"""What a candidate, a term and a lock do when the batch with their swap fails. `tests/contract` uses real batches."""

import threading

import pytest

from election import Candidate, LeasePolicy, Lock, ReadWriteLock, Register, StoreUnavailable, look
from election.batching import BatchFailed, batching_register
from election.cell import write_orders
from election.clock import SystemClock
from election.record import State, decode
from election.register import Cell
from tests.support.waiting import until

TTL = 600
each_fate = pytest.mark.parametrize("fate", ["lost", "landed", "late"])


class Store(Register):
    """One lease's batch fails on demand. Its swap is lost, has landed, or lands just before the next swap."""

    def __init__(self):
        self.cells = {}
        self.sent = []
        self.batched = []
        self.is_down = False
        self.fails_alone = False
        self._failure = None
        self._late = []

    def fail_batch(self, state, fate, then=lambda: None):
        self._failure = state, fate, then

    def go_down(self):
        self.is_down = True

    def remembers(self, seconds):
        return True

    def read(self, name):
        if self.is_down:
            raise StoreUnavailable("down")
        return self.cells.get(name)

    def swap(self, name, data, expected):
        assert data not in self.sent, "a swap was resent"
        self.sent.append(data)
        self.batched.append(batching_register() is self)
        if self._late:
            self._write(*self._late.pop())
        if self._failure and self.batched[-1] and decode(name, data).state is self._failure[0]:
            _state, fate, then = self._failure
            self._failure = None
            if fate == "landed":
                self._write(name, data, expected)
            elif fate == "late":
                self._late.append((name, data, expected))
            then()
            raise BatchFailed("a neighbor's row is locked")
        version = self._write(name, data, expected)
        if self.fails_alone and not self.batched[-1]:
            raise StoreUnavailable("its own error")
        return version

    def _write(self, name, data, expected):
        if self.version(name) != expected:
            return None
        self.cells[name] = Cell(data, version=data)
        return data


@pytest.fixture
def store():
    return Store()


def candidate(store):
    return Candidate(store, "job", LeasePolicy(ttl=TTL), renew_with=lambda *_: None)


def test_only_attempts_notes_and_releases_join_batches(store):
    def plan(_view):
        store.swap("the application's cell", b"data", None)
        return {}

    term = candidate(store).attempt(plan)
    assert store.batched == [False, True, True]
    term.renew()
    term.proclaim({"done": 1})
    term.resign()
    write_orders(store, "job", lambda _record: {"paused": 1})
    assert store.batched[3:] == [False, True, True, False]


@each_fate
def test_new_lease_is_taken_although_its_vacant_record_failed(store, fate):
    store.fail_batch(State.VACANT, fate)
    assert candidate(store).attempt().valid


@each_fate
def test_takeover_plans_once_and_counts_from_its_first_try(store, fate):
    failed_at = []
    notes = iter([{"tick": 1}])
    store.fail_batch(State.HELD, fate, then=lambda: failed_at.append(SystemClock().now()))
    term = candidate(store).attempt(lambda _view: next(notes))
    assert term.written_at <= failed_at[0]
    assert term.is_unchanged()
    assert look(store, "job").note == {"tick": 1}
    assert True not in store.batched[2:]


def test_takeover_yields_to_a_rival_that_won_meanwhile(store):
    rival = candidate(store)
    store.fail_batch(State.HELD, "lost", then=rival.attempt)
    assert candidate(store).attempt() is None
    assert look(store, "job").holder == rival.id


@pytest.mark.parametrize("fate", ["lost", "late"])
def test_either_try_is_adopted_after_both_have_failed(store, fate):
    ours = candidate(store)
    store.fail_batch(State.HELD, fate)
    store.fails_alone = True
    with pytest.raises(StoreUnavailable, match="its own"):
        ours.attempt()
    assert ours.attempt().valid


@each_fate
def test_note_is_written(store, fate):
    term = candidate(store).attempt()
    store.fail_batch(State.HELD, fate)
    term.proclaim({"done": 1})
    assert look(store, "job").note == {"done": 1}
    assert term.is_unchanged()


@each_fate
def test_release_opens_the_lease_with_its_added_order(store, fate):
    term = candidate(store).attempt()
    term.add_order("bid", 1)
    store.fail_batch(State.OPEN, fate)
    assert term.resign()
    record = look(store, "job")
    assert (record.state, record.orders) == (State.OPEN, {"bid": 1})


@each_fate
def test_release_that_was_overtaken_joins_another_batch(store, fate):
    term = candidate(store).attempt()
    write_orders(store, "job", lambda _record: {"paused": 1})
    store.batched.clear()
    read = store.read

    def fail_next_batch(name):
        store.read = read
        store.fail_batch(State.OPEN, fate)
        return read(name)

    store.read = fail_next_batch
    assert term.resign()
    assert store.batched[:2] == [True, True]
    record = look(store, "job")
    assert (record.state, record.orders) == (State.OPEN, {"paused": 1})


def test_second_release_keeps_an_operators_order(store):
    term = candidate(store).attempt()
    store.fail_batch(State.OPEN, "lost", then=lambda: write_orders(store, "job", lambda _record: {"paused": 1}))
    term.resign()
    record = look(store, "job")
    assert (record.state, record.orders) == (State.OPEN, {"paused": 1})


def test_second_release_leaves_the_vacant_record_of_a_later_leader(store):
    def elect_another_and_lose_its_record():
        assert candidate(store).attempt()
        store.cells.clear()
        store.remembers = lambda _seconds: False
        assert candidate(store).attempt() is None

    term = candidate(store).attempt()
    store.fail_batch(State.OPEN, "landed", then=elect_another_and_lose_its_record)
    term.resign()
    assert look(store, "job").state is State.VACANT


@each_fate
def test_readers_join_and_leave(store, fate):
    lock = ReadWriteLock("job", store=store, ttl=TTL, timeout=0)
    with lock.read.acquire():
        store.fail_batch(State.HELD, fate)
        with lock.read.acquire():
            store.fail_batch(State.HELD, fate)
        assert lock.write.locked()
        store.fail_batch(State.OPEN, fate)
    assert not lock.write.locked()


def is_withdrawing():
    return any(thread.name == "election-release-job" for thread in threading.enumerate())


def test_lock_that_gave_up_withdraws_its_takeover_after_the_outage(store):
    store.fail_batch(State.HELD, "landed", then=store.go_down)
    with pytest.raises(StoreUnavailable):
        Lock("job", store=store, ttl=30).acquire(timeout=0)
    store.is_down = False
    until(lambda: not is_withdrawing())
    assert look(store, "job").state is State.OPEN


def test_withdrawal_ends_with_the_lease(store):
    store.fail_batch(State.HELD, "landed", then=store.go_down)
    with pytest.raises(StoreUnavailable):
        Lock("job", store=store, ttl=0.3).acquire(timeout=0)
    until(lambda: not is_withdrawing())
