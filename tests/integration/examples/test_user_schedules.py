"""The code of docs/user-schedules.md runs in a Django application, and does what the page says."""

import json
import runpy
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from tests.support.documentation import blocks
from tests.support.processes import ROOT, run, running

pytest.importorskip("django", reason="Django comes with the dev extra: make test-all")

MODULES = ("jobs", "settings_page", "buttons", "manual_jobs", "sweeping", "start_dates")
"""Our names for the guide's blocks and then the sweep's, in their order."""

APPLICATION = {
    "settings": """
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
INSTALLED_APPS = ["customers"]
""",
    "models": """
from django.db import models

class Customer(models.Model):
    cron = models.TextField()
    zone = models.TextField(default="Europe/Berlin")
    wants_report = models.BooleanField(default=True)

class Report(models.Model):
    cron = models.TextField()
    zone = models.TextField(default="Europe/Berlin")
    next_run = models.DateTimeField(null=True, db_index=True)
""",
    "tasks": """
from celery import Celery

app = Celery(broker="memory://")
app.conf.task_always_eager = True

@app.task
def send_report(report_id, due):
    print(report_id, f"{due:%d %H:%M}")
""",
}

SET_UP = """
import os
from datetime import UTC, datetime, timedelta

import django
from django.core.management import call_command

os.environ["DJANGO_SETTINGS_MODULE"] = "customers.settings"
django.setup()
call_command("migrate", run_syncdb=True, verbosity=0)

from customers import buttons, jobs, manual_jobs, settings_page, sweeping
from customers.models import Customer, Report
from politics import Group, next_ticks
from politics.testing import FakeTerm, Rehearsal
"""


@pytest.fixture(autouse=True)
def application(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = dict(zip(MODULES, blocks(ROOT / "docs/user-schedules.md"), strict=True))
    (tmp_path / "customers").mkdir()
    for name, code in ({"__init__": ""} | APPLICATION | page).items():
        (tmp_path / f"customers/{name}.py").write_text(code)
    monkeypatch.chdir(tmp_path)


def output_of(program: str) -> list[str]:
    """Run a program in the application. Django can be set up only once in a process."""
    return run(sys.executable, "-c", SET_UP + program, cwd=Path.cwd()).splitlines()


EDITS = """
for cron in ("5 1 * * *", "5 1 * * *", "", "every day", "30 1 * * *"):
    Customer.objects.create(cron=cron)

with Rehearsal(raise_job_errors=True) as test:  # it is 01:00 in Berlin
    test.two_workers(jobs.jobs)
    test.clock.advance(120)
    Customer.objects.filter(id=2).update(wants_report=False)
    Customer.objects.filter(id=5).update(cron="1,6 1 * * *")
    test.clock.advance(200)
    print("01:05 has passed")
    Customer.objects.filter(id=2).update(wants_report=True)
    test.clock.advance(60)
    print(*buttons.last_runs(1))
"""


def test_two_hosts_follow_edits_and_fire_no_past_tick() -> None:
    assert output_of(EDITS) == [
        "sending customer 1 the report of 2030-01-01",
        "01:05 has passed",
        "sending customer 5 the report of 2030-01-01",
        "01 Jan, 00:05 UTC: done",
    ]


PREVIEWS = """
import json
values = [("0 8 * * mon", "Europe/Berlin"), ("0 25 * * *", "UTC"), ("0 8 * * *", "Berlin")]
print(json.dumps([settings_page.preview(*value) for value in values]))
"""


def test_preview_has_local_times_or_advice() -> None:
    [line] = output_of(PREVIEWS)
    mondays, [bad_hour], [bad_zone] = json.loads(line)
    assert [(text[:3], text[-5:]) for text in mondays] == [("Mon", "08:00")] * 3
    assert "hour" in bad_hour
    assert "Berlin" in bad_zone


@pytest.mark.nightly
def test_run_now_works_for_a_row_that_was_just_saved(old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_STORE", old_store)
    output_of("Customer.objects.create(cron='* * * * * *')")
    command = (sys.executable, "-m", "politics", "run", "customers.jobs:jobs")
    with running(*command, env={"DJANGO_SETTINGS_MODULE": "customers.settings"}) as scheduler:
        scheduler.line("sending customer 1")
        assert output_of("print(buttons.run_now(Customer.objects.create(cron='').id))") == ["sent"]
        scheduler.line("sending customer 2")


MANUAL = """
with Rehearsal(raise_job_errors=True) as test:
    test.two_workers(manual_jobs.jobs)
    test.clock.advance(120)
    print("triggering")
    Group("shop/rebuild_index").trigger()
    test.clock.advance(120)
"""


def test_manual_job_runs_once_when_it_is_triggered() -> None:
    assert output_of(MANUAL) == ["triggering", "rebuilding the index"]


SWEEPS = """
def at(day, hour):
    return datetime(2030, 1, day, hour, tzinfo=UTC)

daily = ("0 9 * * *", "Europe/Berlin")
Report.objects.create(cron=daily[0], next_run=next_ticks(daily, 1, after=at(1, 0))[0])
Report.objects.create(cron=daily[0], next_run=next_ticks(daily, 1, after=at(3, 0))[0])  # a start date
Report.objects.create(cron="", next_run=at(2, 5))  # a one-off
Report.objects.create(cron=daily[0], next_run=None)
Report.objects.create(cron="every day", next_run=at(1, 9))
for hour in range(3 * 24):
    sweeping.sweep(FakeTerm(tick=at(1, 0) + timedelta(hours=hour)))

print("editing a row while it is sent")
Report.objects.exclude(id=1).delete()
sweeping.send_report.delay = lambda *pair: Report.objects.update(cron="", next_run=at(20, 0))
sweeping.sweep(FakeTerm(tick=at(4, 8)))
print(Report.objects.get().next_run.day)
"""


def test_sweep_sends_schedules_start_dates_and_one_offs_and_keeps_an_edit() -> None:
    sent = ["1 01 08:00", "5 01 09:00", "3 02 05:00", "1 02 08:00", "1 03 08:00", "2 03 08:00"]
    assert output_of(SWEEPS) == [*sent, "editing a row while it is sent", "20"]


def first_run_at_nine(start: datetime) -> datetime:
    """Return the page's `next_run` for a daily report at 09:00 in Berlin."""
    first_run = runpy.run_path("customers/start_dates.py")["first_run"]
    return first_run("0 9 * * *", "Europe/Berlin", start)


@pytest.mark.parametrize(("seconds_after_tick", "days_later"), [(-1, 0), (0, 0), (1, 1)])
def test_first_run_is_the_first_tick_at_or_after_the_start(seconds_after_tick: int, days_later: int) -> None:
    tick = datetime(2100, 1, 4, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    start = tick + timedelta(seconds=seconds_after_tick)
    assert first_run_at_nine(start) == tick + timedelta(days=days_later)


def test_row_that_is_saved_after_its_start_waits_for_its_next_tick() -> None:
    saved = datetime.now(UTC)
    next_run = first_run_at_nine(saved - timedelta(weeks=3))
    longest_day = timedelta(hours=25)
    assert saved < next_run <= datetime.now(UTC) + longest_day
