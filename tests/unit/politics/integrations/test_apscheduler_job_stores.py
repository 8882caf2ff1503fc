"""Which runs a new leader repeats, skips or catches up, for each kind of job store."""

import contextlib
import queue
from datetime import UTC, datetime, timedelta

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger

from election import BadPolicy, BadStoreURL, Candidate, look
from election.stores.memory import MemoryRegister
from politics.integrations.apscheduler import run_on_leader
from politics.integrations.apscheduler_runs import NEXT_MS, RunProgress
from tests.support.job_stores import sqlite_job_store
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.slow


@pytest.fixture
def store():
    return MemoryRegister()


def job_stores(folder, host, *aliases):
    return {alias: sqlite_job_store(folder / f"{host}-{alias}.db") for alias in aliases}


def lead_once(store, jobs, **settings):
    """Lead with `jobs`, which are `add_job` options by id, until nothing is due. Return the runs' ids and times."""
    scheduler = BackgroundScheduler(timezone=UTC, **settings)
    runs = queue.Queue()
    scheduler.add_listener(runs.put, EVENT_JOB_EXECUTED)
    leader = run_on_leader(scheduler, "jobs", announce=False, store=store, lease_ttl=600)
    for job_id, options in jobs.items():
        scheduler.add_job("os:getpid", id=job_id, **options)
    scheduler.start()
    try:
        until(lambda: leader._term)
        until(lambda: all(job.next_run_time > datetime.now(UTC) for job in scheduler.get_jobs()))
    finally:
        scheduler.shutdown()
    until(lambda: leader.lead is None)
    return sorted((run.job_id, run.scheduled_run_time) for run in runs.queue)


def daily(start, **options):
    return {"trigger": "interval", "days": 1, "start_date": start, "misfire_grace_time": 3600} | options


def seconds_ago(seconds):
    return datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=seconds)


def record_progress(store, progress):
    Candidate(store, "jobs").campaign(plan=lambda _view: progress.note()).resign()


def test_job_stores_on_each_host_repeat_no_run(store, tmp_path):
    due = seconds_ago(60)
    jobs = {
        "bill": daily(due, next_run_time=due),
        "mail": daily(due, next_run_time=due),
        "report": daily(due, next_run_time=due, jobstore="reports"),
    }
    runs = [lead_once(store, jobs, jobstores=job_stores(tmp_path, host, "default", "reports")) for host in "abc"]
    assert runs == [[("bill", due), ("mail", due), ("report", due)], [], []]


def test_job_store_on_each_host_keeps_a_later_run_and_a_one_off(store, tmp_path):
    due, later = seconds_ago(60), seconds_ago(30)
    jobs = {"bill": daily(due, next_run_time=due)}
    lead_once(store, jobs, jobstores=job_stores(tmp_path, "a", "default"))
    jobs["mail"] = daily(later, next_run_time=later)
    jobs["once"] = {"trigger": "date", "run_date": due, "misfire_grace_time": None}
    assert lead_once(store, jobs, jobstores=job_stores(tmp_path, "b", "default")) == [("mail", later), ("once", due)]


def test_backdated_job_in_a_shared_job_store_runs(store, tmp_path):
    due, earlier = seconds_ago(60), seconds_ago(90)
    lead_once(store, {"bill": daily(due, next_run_time=due)}, jobstores=job_stores(tmp_path, "all", "default"))
    jobs = {"mail": daily(earlier, next_run_time=earlier)}
    assert lead_once(store, jobs, jobstores=job_stores(tmp_path, "all", "default")) == [("mail", earlier)]


def test_leader_records_its_next_run_before_it_has_run_anything(store):
    due = seconds_ago(-3600)
    scheduler = BackgroundScheduler(timezone=UTC)
    run_on_leader(scheduler, "jobs", announce=False, store=store)
    scheduler.add_job("os:getpid", **daily(due))
    scheduler.start()
    with contextlib.ExitStack() as stack:
        stack.callback(scheduler.shutdown)
        until(lambda: (record := look(store, "jobs")) and record.note.get(NEXT_MS) == 1000 * due.timestamp())


def test_restarted_process_catches_up_once_from_the_recorded_next_run(store):
    due = seconds_ago(60)
    record_progress(store, RunProgress().with_next_run(due))
    jobs = {
        "bill": daily(due),
        "default grace": daily(due, misfire_grace_time=1),
        "new": daily(seconds_ago(90)),
        "postponed": daily(due, next_run_time=seconds_ago(-3600)),
    }
    assert lead_once(store, jobs) == [("bill", due), ("default grace", due)]
    assert lead_once(store, jobs) == []


def test_first_leader_catches_up_nothing(store):
    assert lead_once(store, {"bill": daily(seconds_ago(60))}) == []


def test_wait_for_a_leader_is_excused_up_to_two_leases(store):
    scheduler = BackgroundScheduler(timezone=UTC)
    events = queue.Queue()
    scheduler.add_listener(events.put, EVENT_JOB_EXECUTED | EVENT_JOB_MISSED)
    run_on_leader(scheduler, "jobs", announce=False, store=store, lease_ttl=100)
    for age in (150, 250):
        scheduler.add_job("os:getpid", "date", run_date=seconds_ago(age), id=str(age), misfire_grace_time=10)
    with Candidate(store, "jobs").campaign():
        scheduler.start()
    ended = [events.get(timeout=DEADLINE) for _ in range(2)]
    scheduler.shutdown()
    assert {event.job_id: event.code for event in ended} == {"150": EVENT_JOB_EXECUTED, "250": EVENT_JOB_MISSED}


@pytest.mark.parametrize("trigger", [CronTrigger(hour=3, jitter=5), OrTrigger([CronTrigger(hour=3, jitter=5)])])
def test_jitter_is_refused_only_in_memory(store, tmp_path, trigger):
    refused = BackgroundScheduler(timezone=UTC)
    run_on_leader(refused, "jobs", announce=False, store=store)
    refused.add_job("os:getpid", trigger)
    with pytest.raises(BadPolicy, match="jitter"):
        refused.start()

    scheduler = BackgroundScheduler(timezone=UTC, jobstores=job_stores(tmp_path, "all", "shared"))
    run_on_leader(scheduler, "jobs", announce=False, store=store)
    scheduler.start()
    try:
        scheduler.add_job("os:getpid", trigger, jobstore="shared").reschedule(trigger)
        with pytest.raises(BadPolicy, match="jitter"):
            scheduler.add_job("os:getpid", trigger)
        job = scheduler.add_job("os:getpid", "cron", hour=3)
        with pytest.raises(BadPolicy, match="jitter"):
            job.reschedule(trigger)
        assert job.trigger.jitter is None
    finally:
        scheduler.shutdown()


def test_missing_store_is_refused_by_start(monkeypatch):
    monkeypatch.delenv("POLITICS_STORE", raising=False)
    scheduler = BackgroundScheduler(timezone=UTC)
    run_on_leader(scheduler, "jobs")
    with pytest.raises(BadStoreURL, match="POLITICS_STORE"):
        scheduler.start()
    assert not scheduler.running
