"""Who writes the witness and who accepts it, on a fake clock. `tests/contract` tries the real fingerprints."""

import pytest

from election import Candidate, LeasePolicy
from election.locks.candidates import LockCandidate
from election.testing import FakeClock, FaultyStore
from election.testing.fakes import Fault, FaultyRegister
from election.witness import WITNESS_CELL, confirm_no_loss

POLICY = LeasePolicy(ttl=10)


class Client(FaultyRegister):
    """A new process's connection to a store whose fingerprint never changes."""

    def __init__(self, store: FaultyStore, clock: FakeClock) -> None:
        super().__init__(store)
        self.clock = clock
        self.connected_at = clock.now()

    def loss_fingerprint(self) -> tuple[str, float]:
        return "f00d", self.clock.now() - self.connected_at

    def remembers(self, seconds: float) -> bool:
        return self.loss_fingerprint()[1] > seconds


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def store(clock: FakeClock) -> FaultyStore:
    return FaultyStore(clock)


def candidate(kind: type[Candidate], client: Client, name: str) -> Candidate:
    return kind(client, name, POLICY, clock=client.clock, renew_with=lambda *_: None)


@pytest.mark.parametrize("first", [Candidate, LockCandidate])
def test_any_completed_wait_spares_later_locks_but_not_workers(
    store: FaultyStore, clock: FakeClock, first: type[Candidate]
) -> None:
    """A worker infers from its wait that an iteration may have been lost."""
    waiter = candidate(first, Client(store, clock), "first")
    assert not waiter.attempt()
    clock.advance(10.2)
    assert waiter.attempt()
    assert candidate(LockCandidate, Client(store, clock), "lock").attempt()
    assert not candidate(Candidate, Client(store, clock), "worker").attempt()


def test_worker_waits_out_a_restored_open_record(store: FaultyStore, clock: FakeClock) -> None:
    client = Client(store, clock)
    candidate(Candidate, client, "job").campaign().resign()
    store.restore(store.cells)
    clock.advance(60)
    assert not candidate(Candidate, client, "job").attempt()
    assert candidate(LockCandidate, client, "job").attempt()


def test_witness_allows_for_its_writers_drift_and_a_longer_lease_raises_it(
    store: FaultyStore, clock: FakeClock
) -> None:
    writer = Client(store, clock)
    clock.advance(12)
    assert confirm_no_loss(writer, 11, drift=0.1)
    assert confirm_no_loss(Client(store, clock), 10.9, drift=0)
    assert not confirm_no_loss(Client(store, clock), 11, drift=0)
    clock.advance(60)
    assert confirm_no_loss(writer, 60, drift=0.1)
    assert confirm_no_loss(Client(store, clock), 60, drift=0)


def test_unreadable_witness_is_replaced_even_after_a_failed_write(store: FaultyStore, clock: FakeClock) -> None:
    store.corrupt(WITNESS_CELL, b"f00d inf")
    writer = Client(store, clock)
    assert not confirm_no_loss(writer, 10, drift=0)
    clock.advance(11)
    writer.fail(Fault.DROPPED)
    assert confirm_no_loss(writer, 10, drift=0)
    assert not confirm_no_loss(Client(store, clock), 10, drift=0)
    assert confirm_no_loss(writer, 10, drift=0)
    reader = Client(store, clock)
    assert confirm_no_loss(reader, 10, drift=0)
    assert confirm_no_loss(reader, 10, drift=0)
    assert reader.calls == 1, "a process reads the witness once"
