"""The warning that a lock is lost."""

import logging
import threading
from dataclasses import replace

import pytest

from election import Candidate, LeaseTerm, ask_to_resign
from election.cell import read_record
from election.locks.candidates import LockCandidate, NextWriterCandidate, SharedCandidate
from election.testing import FaultyRegister
from tests.support.fakes import NAME, World


@pytest.fixture
def world() -> World:
    return World()


def take(world: World, kind: type[Candidate], link: FaultyRegister, name: str = NAME) -> LeaseTerm:
    renew_with = lambda _register, term: world.renewer.add(term)  # noqa: E731
    term = kind(link, name, world.policy, clock=world.clock, renew_with=renew_with).attempt()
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


def run_renewer(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Act as the renewal thread until no lease is left."""
    monkeypatch.setattr(world.clock, "wait", lambda _event, seconds: world.clock.advance(max(0, seconds)))
    world.renewer._thread = threading.current_thread()
    world.renewer._run()


@pytest.mark.parametrize("has_other_lease", [True, False])
def test_slow_warnings_are_all_logged_and_cost_no_other_lease(world, own_log, monkeypatch, has_other_lease):
    link = world.store.link()
    names = [f"{NAME} {number}" for number in range(30)]
    for name in names:
        take(world, LockCandidate, link, name)
    world.clock.advance(world.policy.ttl)
    other = world.leader("other", link) if has_other_lease else None
    outlived = []

    def log_slowly(record):
        if record.args and record.args[0] in names:
            world.clock.advance(world.policy.ttl / 10)
            if other and record.args[0] == names[-1]:
                outlived.append(other.valid)
                other.resign()
        return True

    monkeypatch.setattr(logging.getLogger("election"), "filters", [log_slowly])
    run_renewer(world, monkeypatch)
    assert [message.partition(":")[0] for message in losses(own_log)] == names
    assert outlived == [True] * has_other_lease


def test_loss_is_logged_before_the_holder_hears_of_it(world, own_log, monkeypatch):
    link = world.store.link()
    term = take(world, LockCandidate, link)
    logged_by_then = []
    term.lost.subscribe(lambda: logged_by_then.append(len(losses(own_log))))
    record, version = read_record(link, NAME)
    assert link.swap(NAME, replace(record, holder="another", fence=term.fence + 1).encode(), version)
    run_renewer(world, monkeypatch)
    assert logged_by_then == [1]
