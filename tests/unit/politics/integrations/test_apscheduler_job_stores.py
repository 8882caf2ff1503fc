"""What a new leader does with the overdue runs in its job store."""

import queue
from datetime import UTC, datetime, timedelta

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler

from politics.integrations.apscheduler import run_on_leader
from tests.support.waiting import DEADLINE

pytestmark = [pytest.mark.slow, pytest.mark.dependency]


def lead_until_two_jobs_have_run(folder, host, **trigger):
    job_store = SQLAlchemyJobStore(url=f"sqlite:///{folder}/{host}.db")
    scheduler = BackgroundScheduler(timezone=UTC, jobstores={"default": job_store})
    runs = queue.Queue()
    scheduler.add_listener(runs.put, EVENT_JOB_EXECUTED)
    run_on_leader(scheduler, "jobs", store=f"sqlite:///{folder}/leases.db")
    for name in ("bill", "report"):
        scheduler.add_job("os:getpid", id=name, misfire_grace_time=None, **trigger)
    scheduler.start()
    try:
        assert {runs.get(timeout=DEADLINE).job_id for _ in range(2)} == {"bill", "report"}
    finally:
        scheduler.shutdown()


@pytest.mark.parametrize(
    ("trigger", "seconds_later", "warnings"),
    [
        pytest.param({"trigger": "interval", "days": 1}, 0, 1, id="due under the first leader"),
        pytest.param({"trigger": "interval", "days": 1}, 1, 0, id="due between the leaders"),
        pytest.param({"trigger": "date"}, 0, 0, id="one-off"),
    ],
)
def test_possible_repeats_run_with_one_warning(tmp_path, caplog, trigger, seconds_later, warnings):
    due = datetime.now(UTC) - timedelta(minutes=1)
    lead_until_two_jobs_have_run(tmp_path, "first", next_run_time=due, **trigger)
    lead_until_two_jobs_have_run(tmp_path, "second", next_run_time=due + timedelta(seconds=seconds_later), **trigger)
    assert caplog.text.count("own job store") == warnings
