"""Only the first `perform` after an owner's death has `term.takeover`, and a slow drain leaves no shard idle.

See `shard_ledger`.
"""

from dataclasses import replace

import pytest

from politics.sharding import life_cycle
from politics.sharding.takeover import is_takeover
from tests.simulation.search import Search
from tests.simulation.shard_ledger.hosts import play
from tests.simulation.shard_ledger.judge import describe, judge

QUICK_SEEDS = range(8)
NIGHTLY_SEEDS = range(QUICK_SEEDS.stop, 150)


@pytest.mark.parametrize(
    "seed", [*QUICK_SEEDS, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in NIGHTLY_SEEDS)]
)
def test_promises_are_kept(seed):
    ledger = play(seed)
    assert not judge(ledger), describe(ledger)


def find_fault(keyword):
    Search(play).reach(keyword, lambda ledger: any(keyword in fault for fault in judge(ledger).values()))


def ignore_the_passed_flag(view, policy, now):
    record = view.record and replace(view.record, note={})
    return is_takeover(replace(view, record=record), policy, now)


def keep_the_flag_for_good(view, policy, now):
    return is_takeover(view, policy, now) or bool(view.record and view.record.takeover)


@pytest.mark.parametrize(
    ("broken_rule", "keyword"),
    [(ignore_the_passed_flag, "takeover=False"), (keep_the_flag_for_good, "takeover=True")],
)
def test_judge_notices_a_broken_rule(monkeypatch, broken_rule, keyword):
    monkeypatch.setattr(life_cycle, "is_takeover", broken_rule)
    find_fault(keyword)


def test_judge_notices_a_stopping_worker_that_keeps_its_share(monkeypatch):
    monkeypatch.setattr(life_cycle, "STOPPING_WEIGHT", 1.0)
    find_fault("idle")
