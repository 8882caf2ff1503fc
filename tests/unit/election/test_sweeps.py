"""A leader's polls: how many requests they take, and how soon they find an order."""

import pytest

from election import Candidate, LeasePolicy, ask_to_resign
from election.register import Register
from election.renewer import MAX_BATCH_SIZE, MAX_POLLS_PER_SECOND
from election.stores.plugins import PluginRegister
from election.stores.prefix import PrefixedRegister
from election.testing.fakes import FaultyRegister
from tests.support.fakes import World

POLL = 0.25
RENEW_EVERY = 10 / 3
STEP = 0.01


class WithoutBatches(FaultyRegister):
    versions = Register.versions
    watch = Register.watch


class NotifyingWithoutBatches(FaultyRegister):
    versions = Register.versions


class Throttled(FaultyRegister):
    """Like Kubernetes, whose `versions` lists a whole namespace."""

    min_poll_seconds = 1.0


def advance(world, seconds):
    for _ in range(round(seconds / STEP)):
        world.clock.advance(STEP)
        world.renewer.renew_due()


def hold(world, link, count, *, apart=0.0):
    terms = []
    for number in range(count):
        terms.append(world.leader(f"lease {number}", link))
        advance(world, apart)
    return terms


def polls_during(world, link, seconds):
    methods = []
    link.before = methods.append
    advance(world, seconds)
    return methods.count("read")


@pytest.mark.parametrize("apart", [0.0, 0.03])
def test_hundred_leases_take_one_request_for_each_poll_interval(apart):
    world = World()
    link = world.store.link()
    terms = hold(world, link, 100, apart=apart)
    assert 30 <= polls_during(world, link, 10) <= 10 / POLL
    assert all(term.valid for term in terms)


def test_order_for_any_lease_is_noticed_within_a_poll_interval():
    world = World()
    terms = hold(world, world.store.link(), 40, apart=0.07)
    for number, term in enumerate(terms):
        if number % 2:
            term.proclaim({"step": 1})
        ask_to_resign(world.store.link(), term.name)
        advance(world, POLL + 2 * STEP)
        assert [other.lost.is_set() for other in terms] == [index <= number for index in range(len(terms))]


def test_leader_subscribes_to_nothing():
    world = World()
    world.store.hints = True
    hold(world, world.store.link(), 3)
    advance(world, 5)
    assert not world.store._watches


def test_lease_that_ends_before_its_first_poll_costs_none():
    world = World()
    link = world.store.link()
    for number in range(20):
        term = world.leader(f"lease {number}", link)
        assert polls_during(world, link, POLL - 2 * STEP) == 0
        term.resign()


def test_release_of_a_young_lease_does_not_wait_for_a_sweep():
    world = World()
    link = world.store.link()
    (old,) = hold(world, link, 1, apart=0.2)
    young = world.leader("young", link)
    seen = []
    link.before = lambda _method: seen.append((old.renewal_lock.locked(), young.renewal_lock.locked()))
    advance(world, 0.1)
    assert seen == [(True, False)]


def plain(link):
    return link


def prefixed(link):
    return PrefixedRegister(link, "shop")


def plugin(link):
    return prefixed(PluginRegister("example", "example://", lambda _url: link))


@pytest.mark.parametrize(
    ("kind", "polls_per_renewal", "wrap"),
    [
        *((FaultyRegister, 13, wrap) for wrap in (plain, prefixed, plugin)),
        *((WithoutBatches, 5 * 13, wrap) for wrap in (plain, prefixed, plugin)),
        *((NotifyingWithoutBatches, 0, wrap) for wrap in (plain, prefixed, plugin)),
        *((Throttled, 0, wrap) for wrap in (plain, prefixed)),
    ],
)
def test_store_without_batches_is_asked_no_more_often_than_by_a_standby(kind, polls_per_renewal, wrap):
    world = World()
    link = kind(world.store)
    hold(world, wrap(link), 5, apart=0.03)
    assert 0.9 * polls_per_renewal <= polls_during(world, link, 3 * RENEW_EVERY) / 3 <= 1.05 * polls_per_renewal


@pytest.mark.parametrize("ttl", [10, 600])
@pytest.mark.parametrize("kind", [NotifyingWithoutBatches, Throttled])
def test_rarely_polled_store_still_delivers_an_order_within_seconds(kind, ttl):
    world = World(ttl)
    (term,) = hold(world, kind(world.store), 1)
    ask_to_resign(world.store.link(), term.name)
    advance(world, 3.5 + STEP)
    assert term.lost.is_set()


def test_short_lease_does_not_speed_up_the_polls_of_a_long_one_without_batches():
    world = World()
    link = WithoutBatches(world.store)
    hold(world, link, 1)
    world.renewer.add(
        Candidate(
            link, "rare", LeasePolicy(600, poll_every=60), clock=world.clock, renew_with=lambda *_: None
        ).campaign()
    )
    assert polls_during(world, link, 10) <= 10 / POLL


@pytest.mark.parametrize(("kind", "size"), [(WithoutBatches, 1), (FaultyRegister, MAX_BATCH_SIZE)])
def test_poll_rate_is_capped(kind, size):
    world = World(ttl=30)
    link = kind(world.store)
    hold(world, link, 5 * MAX_BATCH_SIZE)
    assert 0.7 < polls_during(world, link, 8) * size / (8 * MAX_POLLS_PER_SECOND) < 1.1


def test_poll_that_made_way_for_a_renewal_follows_it():
    world = World()
    link = world.store.link()
    first, second = hold(world, link, 2, apart=1.5)
    link.after = lambda _method: world.clock.advance(0.1)
    while first.renew_at - world.clock.now() > 0.15:
        advance(world, STEP)
    ask_to_resign(world.store.link(), second.name)
    renewal_at = first.renew_at
    while not second.lost.is_set():
        advance(world, STEP)
    assert first.written_at == pytest.approx(renewal_at, abs=STEP)
    assert world.clock.now() < renewal_at + POLL + 0.5
