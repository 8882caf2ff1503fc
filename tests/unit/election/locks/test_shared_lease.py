"""Several hold one lease together: who joins, who leaves, and what becomes of them when the record is lost."""

import functools

import pytest

from election import BadPolicy, LeaseTerm, StoreUnavailable, ask_to_resign, look
from election.cell import write_orders
from election.clock import wall_ms
from election.locks.rules import (
    LAST_SUCCESS_KEY,
    MAX_LISTED_SHARERS,
    UNLISTED_SHARERS,
    shared_metadata,
    sharers,
    with_me,
)
from election.locks.shared_lease import SharedCandidate
from election.record import MAX_NUMBER, Record, State
from election.testing import Fault, FaultyRegister
from tests.support.fakes import NAME, World


@pytest.fixture
def world() -> World:
    """A store that remembers, and a lease of 10 s."""
    return World()


def sharer(world: World, link: FaultyRegister | None = None) -> SharedCandidate:
    """One more who wants to share the lease."""
    renew_with = lambda _register, term: world.renewer.add(term)  # noqa: E731
    return SharedCandidate(link or world.store.link(), NAME, world.policy, clock=world.clock, renew_with=renew_with)


def share(world: World) -> LeaseTerm:
    """The term of a new sharer, who must get it at once."""
    term = sharer(world).attempt()
    assert term is not None
    return term


def record(world: World) -> Record:
    """What is in the cell."""
    found = look(world.store.link(), NAME)
    assert found is not None
    return found


def test_they_hold_it_together_for_longer_than_a_lease_and_with_one_fence(world: World) -> None:
    """Nobody else gets it meanwhile, and whoever comes next at once when the last of them has left."""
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


def test_nobody_joins_who_holds_it_alone(world: World) -> None:
    """Not even if its holder has copied the note of those who shared it before."""
    share(world)
    copied = record(world).note
    world.clock.advance(11)
    assert sharers(record(world))
    alone = world.candidate()
    assert alone.attempt(lambda _view: copied) is None  # the wait begins with the first look
    world.clock.advance(11)
    assert alone.attempt(lambda _view: copied)
    assert sharer(world).attempt() is None


def test_one_that_died_does_not_open_the_lease_and_does_not_keep_it(world: World) -> None:
    """It runs out, one lease after the last of the others has left."""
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


def test_who_puts_a_lost_record_back_does_not_know_all(world: World) -> None:
    """So the lease of one that joined just before the loss is not opened by another who leaves just after it."""
    first = share(world)
    second = share(world)
    world.store.flush()
    first.renew()  # it has not heard of the second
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


def test_a_request_to_hand_over_reaches_all_and_nobody_joins_then(world: World) -> None:
    """Whoever of them finds it first passes it on."""
    terms = [share(world) for _ in range(3)]
    assert ask_to_resign(world.store.link(), NAME)
    world.live(world.policy.ttl / 2)
    assert [term.reason for term in terms] == ["asked to hand over"] * 3
    assert all(term.valid for term in terms)
    assert sharer(world).attempt() is None
    for term in terms:
        term.resign()
    assert share(world)


def test_orders_of_an_operator_stay_in_the_record(world: World) -> None:
    """All of them carry these on, whoever has seen them first."""
    terms = [share(world) for _ in range(3)]
    write_orders(world.store.link(), NAME, lambda _record: {"stop": True})
    world.live(2 * world.policy.ttl)
    assert [term.orders for term in terms] == [{"stop": True}] * 3
    assert record(world).orders == {"stop": True}


def test_their_looks_cause_no_writes(world: World) -> None:
    """Although each sees that the cell has changed: a lease is renewed three times in its length by each, no more."""
    for _ in range(4):
        share(world)
    before = next(world.store._versions)
    world.live(10 * world.policy.ttl)
    assert next(world.store._versions) - before < 4 * 35


def test_one_more_joins_although_the_answer_was_lost(world: World) -> None:
    """It is not named twice, and leaves as anybody does."""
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


def test_all_of_them_have_the_same_ttl(world: World) -> None:
    """Who waits for them reads from the record how long their leases last."""
    share(world)
    other = World(ttl=5.0)
    candidate = SharedCandidate(world.store.link(), NAME, other.policy, clock=world.clock)
    with pytest.raises(BadPolicy, match="shared with a ttl of 10 s: use that, not 5"):
        candidate.attempt()


def test_a_note_of_one_sharer_is_refused(world: World) -> None:
    """It would replace the names of all."""
    with pytest.raises(BadPolicy, match="no room for a note"):
        share(world).proclaim({"mine": 1})
    assert sharers(record(world))


def test_more_than_the_record_names_can_share(world: World) -> None:
    """Then nobody opens the lease, and it runs out after the last of them."""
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


def test_there_is_room_for_the_names_whatever_else_is_in_the_record() -> None:
    """A record that is as long as its fields allow can be written."""
    names = functools.reduce(with_me, (f"{number:012x}" for number in range(MAX_LISTED_SHARERS + 1)), frozenset[str]())
    note = shared_metadata("f" * 32, names, {LAST_SUCCESS_KEY: MAX_NUMBER}, True)
    Record(
        fence=MAX_NUMBER,
        holder="f" * 32,
        seq=MAX_NUMBER,
        ttl_ms=3_600_000,
        state=State.VACANT,
        host="\N{LATIN SMALL LETTER A WITH DIAERESIS}" * 64,
        pid=MAX_NUMBER,
        at_ms=wall_ms(),
        forgotten=True,
        note=note,
        store="s" * 64,
    ).encode()
