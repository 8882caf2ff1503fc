"""A schedule's ticks, the job lists and the entries of `each` open intact."""

import json
import queue
from datetime import UTC, datetime
from typing import Any

import pytest

from election import look
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import Group, Scheduler, Term, TokenWorker, run_history
from politics.worker.cron.each import is_source_record, removal_ms
from politics.worker.cron.job_list import read_job_list
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from politics.worker.cron.state import read_note
from politics.worker.record.instants import NEVER_MS
from tests.released import written_since
from tests.support.samples import DATA, TTL, load_sample, record_of
from tests.support.waiting import DEADLINE, until


@written_since("0.2.0")
@pytest.mark.parametrize(("catch_up", "seconds_later"), [("all", 1), ("latest", 3)])
def test_scheduler_catches_up_from_the_last_tick(
    store: str, catch_up: Any, seconds_later: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Three ticks were missed. The wall clock stands still, so that no other becomes due while the scheduler starts."""
    last_ms = record_of(store, "shop/bill").note["tick"]
    monkeypatch.setattr("politics.worker.agenda.wall_ms", lambda: last_ms + 3_500)
    runs = queue.SimpleQueue[Term]()
    shop = Scheduler("shop", lease_ttl=TTL, store=store)
    shop.every(1, name="bill", catch_up=catch_up)(runs.put)
    with shop:
        term = runs.get(timeout=DEADLINE)
    assert term.tick == datetime.fromtimestamp(last_ms / 1000 + seconds_later, UTC)


@written_since("0.4.0")
def test_canceled_tick_is_not_rerun(store):
    terms = []
    crashed = record_of(store, "office/report")
    jobs = Scheduler("office", store=store, lease_ttl=TTL, announce=False)
    jobs.cron(["@start", "0 0 1 1 *"], name="report")(lambda term: terms.append(term))
    jobs.start()
    try:
        until(lambda: record_of(store, "office/report").fence > crashed.fence)
        runs = until(lambda: run_history("office/report", store=store))
    finally:
        jobs.stop()
    assert (runs[-1].outcome, runs[-1].host) == ("interrupted", "app1")
    assert not any(term.takeover for term in terms)


@written_since("0.7.0")
def test_failed_tick_is_known_after_skips_and_can_be_repaired(release, fake_store, fake_clock):
    sample = json.loads((DATA / release / "failed_tick.json").read_text())
    tick = datetime.fromisoformat(sample["tick"])
    fake_clock.advance(300)
    register = fake_store.link()
    for key, data in sample["cells"].items():
        assert register.swap(key, bytes.fromhex(data), None)
    group = Group("job", store=register)
    [lease] = group.status().leases
    assert lease.failed_tick_ms == tick.timestamp() * 1000
    assert lease.failed_tick_ms < lease.tick_ms

    TokenWorker(group="job", schedule="* * * * *").start(lambda: None)
    group.trigger(tick)
    fake_clock.advance(30)
    [lease] = group.status().leases
    assert lease.failed_tick_ms is None
    assert lease.failures.count == 0


@written_since("0.5.0")
def test_job_list(load):
    assert read_job_list(load("job_list"), "office") == {"office/report", "office/clean up"}


@written_since("1.3.0")
def test_overflow_mark_leads_to_the_job_that_the_list_lacks(release):
    register = load_sample(FaultyStore(SystemClock()), release, "job_list_overflow")
    assert read_job_list(register, "shop") == {"shop/bill"}
    assert scheduler_jobs(register, "shop") == ["shop/bill", "shop/mail"]


@written_since("1.7.0")
def test_entries_keep_their_job_lists_removal_and_far_off_ticks(release, fake_store):
    register = load_sample(fake_store, release, "each")
    assert read_job_list(register, "shop/report") >= {"shop/report/_source", "shop/report/7", "shop/report/9"}
    assert read_job_list(register, "shop") >= {"shop/rebuild", "shop/report/7"}
    assert is_source_record(look(register, "shop/report/_source"))
    assert removal_ms(look(register, "shop/report/7")) is None
    removed = datetime.fromtimestamp(removal_ms(look(register, "shop/report/8")) / 1000, UTC)
    assert f"{removed:%F %H:%M}" == "2030-01-01 00:01"
    assert [run.outcome for run in Group("shop/report/8").history()] == ["done"]
    for job in ("shop/rebuild", "shop/report/9"):
        assert read_note(look(register, job).note).following == NEVER_MS


@written_since("1.7.0")
def test_scheduler_continues_with_its_entries(release, fake_store, fake_clock):
    """The entries are paused, and 8 has been absent for an hour when it returns."""
    fake_clock.advance(3610)
    load_sample(fake_store, release, "each")
    runs = []
    jobs = Scheduler("shop")
    source = {7: "* * * * *", 8: "* * * * *", 9: None}.copy
    jobs.each(source, name="report", catch_up="all")(lambda key, term: runs.append(f"{key} {term.tick:%H:%M}"))
    jobs.manual(name="rebuild")(lambda: runs.append("rebuild"))
    with jobs:
        fake_clock.advance(120)
        assert runs == []
        Group("shop/report").resume()
        fake_clock.advance(60)
    assert sorted(runs) == ["7 01:03", "8 01:03"]
