"""`politics history` keeps showing the runs of an entry that its source no longer returns."""

import pytest

from election import Lock
from politics import Scheduler
from politics.cli.history import _histories_of


@pytest.mark.parametrize("name", ["shop", "shop/report"])
def test_history_includes_removed_entries(fake_clock, fake_store, name):
    rows = {7: "10s", 8: "10s"}
    jobs = Scheduler("shop")

    @jobs.each(rows.copy, refresh=5)
    def report(customer):
        if customer == 7:
            raise ValueError("no such mailbox")

    with jobs, Lock("shop/report/export"):
        fake_clock.advance(35)
        del rows[7]
        fake_clock.advance(120)
    runs = [run for history in _histories_of(fake_store.link(), name).values() for run in history.runs]
    assert {run.group for run in runs if run.outcome == "failed"} == {"shop/report/7"}
