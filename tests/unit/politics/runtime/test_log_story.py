"""The log at INFO says what a worker is set up to do, how each run ended, and who has died."""

import logging
import os

import pytest

from election.clock import SystemClock
from election.testing import FaultyStore
from politics import Scheduler, ShardWorker, TokenWorker
from politics.leading import LeaderLoop
from politics.runtime.life_cycle import stop_life_cycles
from tests.support.minutely_job import ALL_KINDS
from tests.support.minutely_job import start as start
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def log_at_info(caplog):
    caplog.set_level(logging.INFO)


def logged(caplog, event):
    return [record for record in caplog.records if getattr(record, "event", "") == event]


def takeover_warnings(caplog):
    return [record for record in caplog.records if "took over" in record.getMessage()]


def test_start_up_states_the_schedule(fake_clock, caplog):
    TokenWorker(group="interval", iteration_length=90).start(print)
    TokenWorker(group="nightly", schedule="0 3 * * *", timezone="Asia/Tokyo").start(print)
    jobs = Scheduler("shop")
    jobs.cron("5 4 * * *", name="bill")(print)
    jobs.start()
    fake_clock.advance(1)
    for setting in ("every 90 s", "'0 3 * * *' in Asia/Tokyo", "'5 4 * * *'", "store: "):
        assert setting in caplog.text


@ALL_KINDS
@pytest.mark.usefixtures("own_log")  # the renewer of an earlier test reports stalls
def test_routine_run_logs_only_its_start_and_its_end(start, fake_clock, caplog):
    start(lambda _term: fake_clock.advance(7))
    fake_clock.advance(150)  # until both processes have led, if they take turns
    caplog.clear()
    fake_clock.advance(120)
    assert [record.event for record in caplog.records] == ["slot_started", "slot_done"] * 2
    assert "7.0 s" in logged(caplog, "slot_done")[0].getMessage()


@ALL_KINDS
@pytest.mark.parametrize("end", ["crash", "stop"])
def test_only_a_takeover_after_a_crash_is_a_warning(start, fake_clock, caplog, end):
    processes = start(lambda term: (term.lost.wait(50), term.check()))
    fake_clock.advance(10)
    leader = next(process for process in processes if process.is_leader)
    fake_clock.pause(leader) if end == "crash" else leader.stop()
    fake_clock.advance(20)
    warnings = takeover_warnings(caplog)
    assert [record.levelname for record in warnings] == (["WARNING"] if end == "crash" else [])
    assert all(str(os.getpid()) in record.getMessage() for record in warnings)


def test_dead_member_is_reported_once_for_all_its_shards(two_workers, fake_clock, caplog):
    first, second = two_workers(type("Index", (ShardWorker,), {"group": "index", "shards": 6, "perform": print}))
    fake_clock.advance(30)
    fake_clock.pause(first)
    fake_clock.advance(30)
    assert len(second.owned) == 6
    assert len(takeover_warnings(caplog)) == 1


def test_failed_release_is_not_logged_as_a_release(caplog):
    link = FaultyStore(SystemClock()).link()
    loop = LeaderLoop("relay", lambda _term: setattr(link, "cut", True), store=link, lease_ttl=2).begin()
    try:
        ended = until(lambda: [line for line in caplog.messages if "relay: leadership ended" in line], "the term's end")
    finally:
        stop_life_cycles([loop], "the test ends")
    assert "could not release" in caplog.text
    assert "released" not in ended[0]
