"""Shared leases: joining, leaving and record loss."""

import functools

import pytest

from election import BadPolicy, LeaseTerm, StoreUnavailable, ask_to_resign, look
from election.cell import write_orders
from election.clock import wall_ms
from election.locks.candidates import SharedCandidate
from election.locks.rules import (
    DUE_KEY,
    LAST_HOLD_KEY,
    LAST_SUCCESS_KEY,
    MAX_LISTED_SHARERS,
    ON_TIME_KEY,
    UNLISTED_SHARERS,
    shared_metadata,
    sharers,
    with_me,
)
from election.record import MAX_NUMBER, Record, State
from election.testing import Fault, FaultyRegister
from tests.support.fakes import NAME, World


@pytest.fixture
def world() -> World:
    return World()


def sharer(world: World, link: FaultyRegister | None = None) -> SharedCandidate:
    renew_with = lambda _register, term: world.renewer.add(term)  # noqa: E731
    return SharedCandidate(link or world.store.link(), NAME, world.policy, clock=world.clock, renew_with=renew_with)


def share(world: World) -> LeaseTerm:
    term = sharer(world).attempt()
    assert term is not None
    return term


def record(world: World) -> Record:
    found = look(world.store.link(), NAME)
    assert found is not None
    return found


def test_sharers_hold_one_fence_until_the_last_one_leaves(world: World) -> None:
    terms = [share(world) for _ in range(3)]
    other = world.candidate()
    for _ in range(3):
        world.live(world.policy.ttl)
        assert all(term.valid for term in terms)
        assert other.attempt() is None
    assert len({term.fence for term in terms}) == 1
    for term in terms:
        assert other.attempt() is None
        term.resign()
        assert not term.valid
    after = other.attempt()
    assert after is not None
    assert after.fence > terms[0].fence


def test_exclusive_lease_cannot_be_joined_even_with_a_copied_note(world: World) -> None:
    share(world)
    copied = record(world).note
    world.clock.advance(11)
    assert sharers(record(world))
    alone = world.candidate()
    assert alone.attempt(lambda _view: copied) is None  # the wait starts at the first poll
    world.clock.advance(11)
    assert alone.attempt(lambda _view: copied)
    assert sharer(world).attempt() is None


def test_lease_with_a_dead_sharer_expires_instead_of_opening(world: World) -> None:
    dead = SharedCandidate(
        world.store.link(), NAME, world.policy, clock=world.clock, renew_with=lambda _register, _term: None
    ).attempt()
    alive = share(world)
    world.live(3 * world.policy.ttl)
    assert dead is not None
    assert (dead.valid, alive.valid) == (False, True)
    alive.resign()
    other = world.candidate()
    assert other.attempt() is None
    world.clock.advance(world.policy.ttl * 1.02)
    assert other.attempt()


def test_sharer_that_restores_a_lost_record_does_not_open_the_lease(world: World) -> None:
    first = share(world)
    second = share(world)
    world.store.flush()
    first.renew()  # unaware of the second sharer
    first.resign()
    other = world.candidate()
    assert other.attempt() is None
    assert second.valid
    world.live(3 * world.policy.ttl)
    assert second.valid
    assert other.attempt() is None
    second.resign()
    assert other.attempt() is None
    world.clock.advance(world.policy.ttl * 1.02)
    assert other.attempt()


def test_request_to_resign_reaches_all_sharers_and_blocks_new_ones(world: World) -> None:
    terms = [share(world) for _ in range(3)]
    assert ask_to_resign(world.store.link(), NAME)
    world.live(world.policy.ttl / 2)
    assert [term.reason for term in terms] == ["asked to hand over"] * 3
    assert all(term.valid for term in terms)
    assert sharer(world).attempt() is None
    for term in terms:
        term.resign()
    assert share(world)


def test_all_sharers_preserve_orders(world: World) -> None:
    terms = [share(world) for _ in range(3)]
    write_orders(world.store.link(), NAME, lambda _record: {"stop": True})
    world.live(2 * world.policy.ttl)
    assert [term.orders for term in terms] == [{"stop": True}] * 3
    assert record(world).orders == {"stop": True}


def test_polling_by_sharers_causes_no_extra_writes(world: World) -> None:
    for _ in range(4):
        share(world)
    before = next(world.store._versions)
    world.live(10 * world.policy.ttl)
    assert next(world.store._versions) - before < 4 * 35


def test_timed_out_join_lists_the_sharer_once(world: World) -> None:
    first, link = share(world), world.store.link()
    late = sharer(world, link)
    link.fail(Fault.UNANSWERED)
    with pytest.raises(StoreUnavailable):
        late.attempt()
    second = late.attempt()
    assert second is not None
    assert len(sharers(record(world))) == 2
    second.resign()
    first.resign()
    assert record(world).state is State.OPEN


def test_joining_with_a_different_ttl_is_rejected(world: World) -> None:
    share(world)
    other = World(ttl=5.0)
    candidate = SharedCandidate(world.store.link(), NAME, other.policy, clock=world.clock)
    with pytest.raises(BadPolicy, match=r"ttl of 10 s.* not 5"):
        candidate.attempt()


@pytest.fixture
def old_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every record look an hour old to a sharer."""
    monkeypatch.setattr("election.locks.candidates.wall_ms", lambda: wall_ms() + 3_600_000)


@pytest.mark.parametrize("ttl", [5.0, 20.0])
def test_dead_sharer_with_a_different_ttl_is_waited_out(world: World, old_records: None, ttl: float) -> None:
    dead = share(world)  # nothing renews it
    candidate = SharedCandidate(
        world.store.link(), NAME, World(ttl=ttl).policy, clock=world.clock, renew_with=lambda *_: None
    )
    assert candidate.attempt() is None
    world.clock.advance(9)
    assert candidate.attempt() is None
    world.clock.advance(2)
    term = candidate.attempt()
    assert term is not None
    assert term.fence > dead.fence
    assert record(world).ttl == ttl


def test_different_ttl_is_rejected_once_a_sharer_with_a_slow_clock_renews(world: World, old_records: None) -> None:
    share(world)
    candidate = SharedCandidate(world.store.link(), NAME, World(ttl=5.0).policy, clock=world.clock)
    assert candidate.attempt() is None
    world.live(world.policy.ttl / 2)
    with pytest.raises(BadPolicy, match="ttl of 10 s"):
        candidate.attempt()


def test_sharer_cannot_proclaim_a_note(world: World) -> None:
    with pytest.raises(BadPolicy, match="note"):
        share(world).proclaim({"mine": 1})
    assert sharers(record(world))


def test_lease_with_unlisted_sharers_expires_instead_of_opening(world: World) -> None:
    terms = [share(world) for _ in range(MAX_LISTED_SHARERS + 4)]
    assert UNLISTED_SHARERS in sharers(record(world))
    assert len(sharers(record(world))) == MAX_LISTED_SHARERS + 1
    world.live(2 * world.policy.ttl)
    assert all(term.valid for term in terms)
    for term in terms:
        term.resign()
    other = world.candidate()
    assert other.attempt() is None
    world.clock.advance(world.policy.ttl * 1.02)
    assert other.attempt()


@pytest.mark.parametrize(
    ("timestamps", "host_length"),
    [
        ([LAST_SUCCESS_KEY], 64),
        ([LAST_SUCCESS_KEY, DUE_KEY, ON_TIME_KEY, LAST_HOLD_KEY], 32),  # Linux limits a host name to 64 bytes
    ],
)
def test_full_sharer_list_fits_in_the_largest_record(timestamps: list[str], host_length: int) -> None:
    names = functools.reduce(with_me, (f"{number:012x}" for number in range(MAX_LISTED_SHARERS + 1)), frozenset[str]())
    note = shared_metadata("f" * 32, names, dict.fromkeys(timestamps, MAX_NUMBER), True)
    Record(
        fence=MAX_NUMBER,
        holder="f" * 32,
        seq=MAX_NUMBER,
        ttl_ms=3_600_000,
        state=State.VACANT,
        host="\N{LATIN SMALL LETTER A WITH DIAERESIS}" * host_length,
        pid=MAX_NUMBER,
        at_ms=wall_ms(),
        forgotten=True,
        note=note,
        store="s" * 64,
    ).encode()
