"""An uncontended lock subscribes to change notifications only if it lasts, and still notices a request to resign."""

import pytest

from election import Lock, ask_to_resign
from election.stores.memory import MemoryRegister
from tests.support.waiting import DEADLINE

FIRST_POLL_SECONDS = 0.25
AT_ONCE_SECONDS = 0.01


@pytest.fixture
def watched():
    return []


@pytest.fixture
def register(fake_store, watched):
    """Return a client that appends the name of each subscription to `watched`."""
    link = fake_store.link()
    watch = link.watch
    link.watch = lambda name, news: watched.append(name) or watch(name, news)
    return link


def test_brief_lock_never_subscribes(fake_clock, register, watched):
    with Lock("x", store=register):
        fake_clock.advance(0.2)
    fake_clock.advance(60)
    assert watched == []


@pytest.mark.parametrize("ttl", [1, 10, 3600])
@pytest.mark.parametrize("writes", [False, True])
def test_early_request_to_resign_is_noticed_by_the_first_poll(fake_clock, fake_store, register, ttl, writes):
    with Lock("x", store=register, ttl=ttl) as term:
        fake_clock.advance(0.02)
        if writes:  # a recent write normally counts as a poll
            term.proclaim({"step": 1})
        ask_to_resign(fake_store.link(), "x")
        fake_clock.advance(FIRST_POLL_SECONDS - 0.02 + AT_ONCE_SECONDS)
        assert term.lost.is_set()


def test_later_request_to_resign_is_noticed_at_once(fake_clock, fake_store, register, watched):
    with Lock("x", store=register) as term:
        fake_clock.advance(FIRST_POLL_SECONDS + AT_ONCE_SECONDS)
        ask_to_resign(fake_store.link(), "x")
        fake_clock.advance(AT_ONCE_SECONDS)
        assert term.lost.is_set()
    assert watched == ["x"]


def test_lock_among_many_does_not_wait_for_its_rarer_poll(fake_clock, fake_store, register):
    terms = [Lock(f"x{number}", store=register).acquire() for number in range(200)]
    ask_to_resign(fake_store.link(), "x199")
    fake_clock.advance(FIRST_POLL_SECONDS)
    assert terms[-1].lost.is_set()
    for term in terms:
        term.resign()


def test_lock_that_had_to_wait_keeps_the_stream_open(fake_clock, fake_store, register):
    Lock("x", store=fake_store.link(), ttl=1).acquire().resign(silent=True)
    with Lock("x", store=register, ttl=1):
        assert len(fake_store._watches["x"]) == 1


def test_subscription_is_closed_if_the_lock_is_released_while_it_is_made(fake_clock, fake_store, register, watched):
    term = Lock("x", store=register).acquire()
    watch = register.watch

    def release_and_watch(name, news):
        term.resign()
        return watch(name, news)

    register.watch = release_and_watch
    fake_clock.advance(60)
    assert watched == ["x"]
    assert not fake_store._watches


def test_lock_is_still_polled_if_the_subscription_fails(own_log):
    class Broken(MemoryRegister):
        def watch(self, name, news):
            ask_to_resign(self, name)
            raise OSError("no notifications today")

    with Lock("x", store=Broken()) as term:
        assert term.lost.wait(DEADLINE)
    assert "cannot subscribe" in own_log.text
