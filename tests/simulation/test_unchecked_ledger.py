"""A job that never checks its term never runs twice at once. See `unchecked_ledger`."""

import pytest

from election.cell import LeaseCell
from politics.runtime.stopping.loop_checks import Interrupter
from tests.simulation.search import Search
from tests.simulation.unchecked_ledger import KINDS, play
from tests.support.interleaving import overlaps

QUICK_SEEDS = range(len(KINDS))
NIGHTLY_SEEDS = range(QUICK_SEEDS.stop, 60)


@pytest.mark.parametrize(
    "seed", [*QUICK_SEEDS, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in NIGHTLY_SEEDS)]
)
def test_runs_never_take_turns(seed):
    hosts = play(seed)
    assert overlaps(hosts.ledger) == []
    assert hosts.skipped_items == 0
    assert len({entry.host for entry in hosts.ledger}) > 1


@pytest.mark.parametrize(
    "broken",
    [(Interrupter, "check_in_loops", lambda *_, **__: False), (LeaseCell, "stated_ttl", lambda _cell, ttl, _note: ttl)],
    ids=["no loop checks", "plain TTL"],
)
def test_judge_notices_a_broken_rule(monkeypatch, broken):
    monkeypatch.setattr(*broken)
    Search(play).reach("runs that take turns", lambda hosts: len(overlaps(hosts.ledger)))
