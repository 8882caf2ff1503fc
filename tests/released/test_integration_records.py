"""Celery beat and APScheduler continue from their stored positions."""

import contextlib
import queue
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery

from election import (
    look,
)
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import (
    Group,
)
from politics.integrations.apscheduler import run_on_leader
from politics.integrations.celery import LeaderScheduler
from politics.integrations.celery_beat.record import Position
from tests.released import written_since
from tests.support.samples import TTL, load_sample, record_of
from tests.support.waiting import DEADLINE, until


@written_since("0.2.0")
def test_celery_beat_catches_up_and_keeps_its_phase(store: str) -> None:
    since, started_at, ticks = record_of(store, "shop.beat").note["since_us"], time.time(), list[float]()
    app = Celery("shop", broker="memory://")
    schedule = {"bill": {"task": "bill", "schedule": 1.0}}
    app.conf.update(politics_store=store, politics_lease_ttl=TTL, beat_schedule=schedule, task_default_queue="released")
    scheduler = LeaderScheduler(app)
    with contextlib.closing(scheduler), app.connection() as connection, connection.SimpleQueue("released") as tasks:

        def in_rhythm() -> bool:
            scheduler.tick()
            while tasks.qsize():
                ticks.append(datetime.fromisoformat(tasks.get().headers["politics_tick"]).timestamp())
            return any(round(tick * 1e6) % 1_000_000 == since % 1_000_000 for tick in ticks)

        until(in_rhythm)
    assert ticks[0] < started_at
    until(lambda: not Path(f"{store.removeprefix('sqlite:///')}-wal").exists(), "beat to close the store")


@written_since("0.2.0")
def test_apscheduler_runs_only_jobs_due_since_the_last_submission(store: str) -> None:
    submitted = datetime.fromtimestamp(record_of(store, "apscheduler").note["submitted_ms"] / 1000, UTC)
    runs, scheduler = queue.SimpleQueue[str](), BackgroundScheduler()
    run_on_leader(scheduler, "apscheduler", store=store, lease_ttl=TTL)
    for name, seconds in (("before", 0), ("since", 1)):
        when = submitted + timedelta(seconds=seconds)
        scheduler.add_job(runs.put, "date", [name], run_date=when, misfire_grace_time=None)
    scheduler.start()
    assert runs.get(timeout=DEADLINE) == "since"
    until(lambda: not scheduler.get_jobs())  # it removes a job after starting it, which must precede shutdown
    scheduler.shutdown()
    assert runs.empty()


@written_since("1.1.0")
def test_beat_keeps_its_failure_beside_its_position(release):
    register = load_sample(FaultyStore(SystemClock()), release, "beat_failures")
    [lease] = Group("shop.beat", store=register).status().leases
    assert lease.failures.count == 1
    assert "cannot send" in lease.failures.error
    assert Position.read(look(register, "shop.beat").note)
