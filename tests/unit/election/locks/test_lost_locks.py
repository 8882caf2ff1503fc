"""The warning that a lock is lost."""

import logging

import pytest

from election import Candidate, LeaseTerm, ask_to_resign
from election.locks.shared_lease import LockCandidate, NextWriterCandidate, SharedCandidate
from election.testing import FaultyRegister
from tests.support.fakes import NAME, World


@pytest.fixture
def world() -> World:
    return World()


def take(world: World, kind: type[Candidate], link: FaultyRegister) -> LeaseTerm:
    renew_with = lambda _register, term: world.renewer.add(term)  # noqa: E731
    term = kind(link, NAME, world.policy, clock=world.clock, renew_with=renew_with).attempt()
    assert term is not None
    return term


def losses(log: pytest.LogCaptureFixture) -> list[str]:
    warnings = [record.getMessage() for record in log.records if record.levelno == logging.WARNING]
    return [message for message in warnings if NAME in message and "is lost" in message]


@pytest.mark.parametrize(
    ("kind", "warnings"), [(LockCandidate, 1), (SharedCandidate, 1), (NextWriterCandidate, 0), (Candidate, 0)]
)
def test_only_a_lock_warns_when_an_outage_outlasts_it(world, own_log, kind, warnings):
    link = world.store.link()
    term = take(world, kind, link)
    link.cut = True
    world.live(3 * world.policy.ttl)
    assert not term.valid
    assert len(losses(own_log)) == warnings
    link.cut = False
    term.resign()
    assert len(losses(own_log)) == warnings


def test_lock_that_survives_an_outage_and_is_released_on_request_is_not_lost(world, own_log):
    link = world.store.link()
    term = take(world, LockCandidate, link)
    link.cut = True
    world.live(0.4 * world.policy.ttl)
    link.cut = False
    ask_to_resign(world.store.link(), NAME)
    world.live(world.policy.ttl)
    assert term.valid
    assert term.lost.is_set()
    term.resign()
    world.live(2 * world.policy.ttl)
    assert losses(own_log) == []
