"""Entries share a scheduler's threads and servers with its fixed jobs."""

import itertools

import pytest

from politics import Scheduler
from tests.support.registers import TwoServers


@pytest.fixture
def scheduler(fake_store, monkeypatch):
    """Return a function that makes a scheduler on `TwoServers`."""

    def make(is_on_second, **options):
        store = TwoServers(fake_store, is_on_second)
        monkeypatch.setattr("politics.scheduling.scheduler.open_store", lambda _store: store)
        return Scheduler("shop", announce=False, **options)

    return make


@pytest.mark.parametrize("second_server", [[], ["shop/orders"]], ids=["one server", "two servers"])
def test_fixed_job_waits_for_one_entry_and_not_for_the_backlog(fake_clock, scheduler, second_server):
    jobs = scheduler(second_server.__contains__, threads=1)
    reports = []
    starts = []

    @jobs.each(lambda: dict.fromkeys(range(10), "1 0 * * *"))
    def report(key, term):
        reports.append(key)
        term.lost.wait(7)

    jobs.every(5, name="orders")(lambda: starts.append(fake_clock.now()))
    with jobs:
        fake_clock.advance(140)
    assert sorted(reports) == list(range(10))
    assert max(later - earlier for earlier, later in itertools.pairwise(starts)) < 8


def test_entries_come_and_go_on_a_server_without_a_fixed_job(fake_clock, scheduler):
    jobs = scheduler(lambda name: name[-1].isdigit())
    rows = {1: 10}
    runs = []
    jobs.each(lambda: rows, name="report", refresh=1)(lambda key: runs.append(key))
    with jobs:
        fake_clock.advance(15)
        rows.clear()
        fake_clock.advance(10)
        rows[2] = 10
        fake_clock.advance(10)
    assert runs == [1, 2]


def test_fast_forward_does_not_jump_over_an_edit(fake_clock, fake_store):
    jobs = Scheduler("shop")
    rows = {7: "0 9 * * *"}
    hours = []
    jobs.each(lambda: rows, name="report", refresh=60)(lambda key, term: hours.append(term.tick.hour))
    with jobs:
        fake_clock.fast_forward("1d")
        rows[7] = "0 6 * * *"
        fake_clock.fast_forward("1d")
    assert hours == [9, 6]


@pytest.mark.parametrize("refresh", [1, 2, 3, 10])
def test_fast_forward_jumps_over_the_calls_of_a_source(fake_clock, fake_store, refresh):
    jobs = Scheduler("shop")
    calls = []
    jobs.each(lambda: calls.append(1) or {7: "@daily"}, name="report", refresh=refresh)(print)
    with jobs:
        fake_clock.fast_forward(600)
    assert len(calls) < 60 / refresh


def test_edit_writes_nothing_while_an_earlier_tick_waits_for_its_jitter(fake_clock, fake_store):
    elections = []
    hours = []
    rows = {7: "0 9 * * *"}

    def count_elections(event):
        if event.kind == "elected":
            elections.append(event)
            if len(elections) > 50:  # a busy loop would never let the clock advance
                raise SystemExit

    jobs = Scheduler("shop", on_event=count_elections)
    jobs.each(lambda: rows, name="report", jitter="1h")(lambda key, term: hours.append(term.tick.hour))
    with jobs:
        fake_clock.fast_forward("9h")
        rows[7] = "0 17 * * *"
        elections.clear()
        fake_clock.advance(30)
        assert not elections
        fake_clock.fast_forward("1d")
    assert hours == [9, 17]
