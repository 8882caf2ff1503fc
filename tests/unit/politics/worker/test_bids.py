"""When a standby with a `leader_priority` bids for the next term."""

import pytest

from election import LeasePolicy
from election.record import Record, State
from election.rules import View
from politics.worker.turn_taking.priority import Standing, should_bid


@pytest.mark.parametrize(
    ("state", "unchanged_seconds", "bids"),
    [(State.HELD, 4, True), (State.HELD, 6, False), (State.OPEN, 6, True), (State.VACANT, 0, False)],
)
def test_standby_does_not_bid_for_a_vacant_lease_or_after_a_missed_renewal(state, unchanged_seconds, bids):
    view = View(record=Record(7, "holder", 1, 10_000, state), version=1, since=100.0)
    standing = Standing(priority=1, available_since=0.0)
    assert should_bid(standing, view, LeasePolicy(10), 100.0 + unchanged_seconds) is bids
