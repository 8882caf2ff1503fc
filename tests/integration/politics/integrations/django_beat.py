"""Run django-celery-beat on a fake clock, alone and under `LeaderScheduler`, and print what each run sends.

This is a program because Django's settings are global. Its arguments are `aware` or `naive`, for Django's `USE_TZ`,
and the path of a new database.
"""

import json
import sys
import uuid
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import patch

import django
import time_machine
from celery import Celery
from celery.signals import before_task_publish
from django.apps import apps
from django.conf import settings
from django.db import connection
from django.utils import timezone
from django.utils.module_loading import import_string

from politics.integrations.celery import LeaderScheduler, last_run
from politics.integrations.celery_beat.agenda import BeatAgenda, to_datetime, to_instant
from politics.integrations.celery_beat.record import Position, digest_of
from politics.integrations.celery_beat.rows import save_run

START = datetime(2026, 3, 15, 23, 45, 20, tzinfo=UTC)
MINUTE = timedelta(minutes=1)
STEP = MINUTE + timedelta(milliseconds=10)
"""A little over a minute, because plain beat counts an interval from the moment at which it last sent it."""
STEPS = 30


def model(name: str) -> Any:
    return apps.get_model("django_celery_beat", name)


def add_tasks(prefix: str) -> None:
    """Add every kind of task, with times relative to now."""
    now = timezone.now()

    def add(name: str, **fields: Any) -> None:
        model("PeriodicTask").objects.create(name=f"{prefix} {name}", task=f"{prefix} {name}", **fields)

    interval = model("IntervalSchedule").objects.create(every=7, period="minutes")
    add("interval", interval=interval)
    add("interval that ran recently", interval=interval, last_run_at=now - 3 * MINUTE)
    add("interval that is overdue", interval=interval, last_run_at=now - 100 * MINUTE)
    add("interval that starts later", interval=interval, start_time=now + 3.5 * MINUTE)
    add("interval that has started", interval=interval, start_time=now - 2 * MINUTE)
    add("interval that expires", interval=interval, expires=now + 10 * MINUTE)
    add("interval that runs once", interval=interval, one_off=True)
    crontab = model("CrontabSchedule").objects.create(minute="*/5")
    add("crontab", crontab=crontab)
    add("crontab that is overdue", crontab=crontab, last_run_at=now - 100 * MINUTE)
    add("crontab that runs once", crontab=crontab, one_off=True)
    if settings.USE_TZ:
        add("crontab in India", crontab=model("CrontabSchedule").objects.create(minute="35", timezone="Asia/Kolkata"))
        crontab = model("CrontabSchedule").objects.create(minute="*/5", timezone="America/New_York")
        add("crontab in a zone with another date", crontab=crontab)
    for name, minutes in {"long ago": -1000, "just now": -0.01, "later": 8.5}.items():
        clocked = model("ClockedSchedule").objects.create(clocked_time=now + minutes * MINUTE)
        add(f"clocked {name}", clocked=clocked, one_off=True)
    sunset, _ = model("SolarSchedule").objects.get_or_create(event="sunset", latitude=30, longitude=-89)
    add("solar", solar=sunset)


def drop_connection(_beat: Any) -> None:
    """Break the connection without Django's knowledge, as a restart of a database server does."""
    connection.ensure_connection()
    connection.connection.close()


def tick_during_outage(beat: Any) -> None:
    """Let a beat win the lease while its database cannot be opened."""
    connection.close()
    with patch.dict(connection.settings_dict, NAME=f"{sys.argv[2]}/unreachable"):
        beat.tick()


def simulate(
    make_beats: Callable[[Any], list[Any]], faults: Iterable[Callable[[Any], None]] = ()
) -> dict[str, list[int]]:
    """Return the steps at which each task is sent. The beats take turns, and all start at the beginning.

    The first takeovers each meet one of the `faults`.
    """
    faults_left = list(faults)
    app = Celery("shop", broker="memory://")
    app.conf.update(
        timezone="Europe/Berlin" if settings.USE_TZ else "UTC",
        result_expires=None,
        beat_max_loop_interval=0.0001,  # `LeaderScheduler.tick` waits this long in real time
        politics_store=f"memory://{uuid.uuid4().hex}",
        politics_announce=False,
        politics_beat_scheduler="django",
        politics_lease_ttl=600,
    )
    sent: dict[str, list[int]] = {}
    step = 0

    def record(sender: str, **_: object) -> None:
        sent.setdefault(sender, []).append(step)

    before_task_publish.connect(record)
    with time_machine.travel(START, tick=False) as clock:
        model("PeriodicTask").objects.all().delete()
        add_tasks("first")
        beats = make_beats(app)
        leader = beats[0]
        for step in range(STEPS):
            clock.move_to(START + step * STEP)
            if step == 2:
                add_tasks("added")
            if (successor := beats[step * len(beats) // STEPS]) is not leader:
                leader._hand_over()  # unlike `close`, this saves nothing, as in a crash
                leader = successor
                if faults_left:
                    faults_left.pop(0)(leader)
            for _ in range(3):  # a beat may need a tick to notice a change
                clock.shift(timedelta(microseconds=1000))
                send_all(leader, lambda: sum(map(len, sent.values())))
        for beat in beats:
            beat.close()
    before_task_publish.disconnect(record)
    return sent


def send_all(beat: Any, count_sent: Callable[[], int]) -> None:
    """Tick until a tick sends nothing."""
    before = None
    while before != count_sent():
        before = count_sent()
        beat.tick()


def take_over_from_old_release(scheduler: Any) -> dict[str, str]:
    """Return the tick that each task is sent for, after a leader that had not saved its last runs."""
    with time_machine.travel(START, tick=False):
        model("PeriodicTask").objects.all().delete()
        crontab = model("CrontabSchedule").objects.create(minute="*/5")
        for name, minutes in {"sent but not saved": 5, "overdue": 100}.items():
            last = timezone.now() - minutes * MINUTE
            model("PeriodicTask").objects.create(name=name, task=name, crontab=crontab, last_run_at=last)
        app = Celery("shop")
        app.conf.result_expires = None
        agenda = BeatAgenda(scheduler(app), last_run, 60.0)
        now = to_instant(START)
        tick = to_instant(START.replace(second=0))
        last_sent = max(map(digest_of, ["sent but not saved", "overdue"]))  # its last batch is complete
        note = {"since_us": 0, "begun_us": tick - 1, "at_us": tick, "entry": last_sent}
        agenda.learn(Position.read(note))
        ticks = {}
        while not isinstance(entry := agenda.next(now), float):
            ticks[entry.name] = agenda.tick_of(entry).isoformat()
            agenda.sent()
    return ticks


def send_late(scheduler: Any) -> dict[str, dict[str, str]]:
    """Return each task's tick after 40 minutes of downtime, and when a successor has to send it again."""
    with time_machine.travel(START, tick=False):
        model("PeriodicTask").objects.all().delete()
        now = timezone.now()
        hourly = model("IntervalSchedule").objects.create(every=1, period="hours")
        often = model("IntervalSchedule").objects.create(every=7, period="minutes")
        tasks = {
            "interval": {"interval": hourly, "last_run_at": now - 50 * MINUTE},
            "starts later": {"interval": hourly, "start_time": now + timedelta(seconds=30.5)},
            "overdue": {"interval": hourly, "last_run_at": now - 70 * MINUTE},
            "several": {"interval": often, "last_run_at": now},
            "runs once": {"interval": often, "last_run_at": now, "one_off": True},
            "crontab": {"crontab": model("CrontabSchedule").objects.create(minute="5"), "last_run_at": now},
            "clocked": {"clocked": model("ClockedSchedule").objects.create(clocked_time=now + MINUTE), "one_off": True},
            "solar": {"solar": model("SolarSchedule").objects.get(event="sunset"), "last_run_at": now},
        }
        for name, fields in tasks.items():
            model("PeriodicTask").objects.create(name=name, task=name, **fields)
        app = Celery("shop")
        app.conf.result_expires = None
        late = to_instant(START + 40 * MINUTE)
        rows = scheduler(app)
        leader = BeatAgenda(rows, last_run, 60.0)
        leader.learn(Position.first(to_instant(START)))
        ticks: dict[str, dict[str, str]] = {"first": {}, "repeat": {}}
        while len(ticks["first"]) < len(tasks):
            entry = leader.next(late)
            ticks["first"][entry.name] = leader.tick_of(entry).isoformat()
            successor = BeatAgenda(scheduler(app), last_run, 60.0)
            successor.learn(leader.position)
            while (repeated := successor.next(late + 1_000_000)).name != entry.name:
                successor.sent()
            ticks["repeat"][entry.name] = successor.tick_of(repeated).isoformat()
            leader.reserved(save_run(rows, entry, to_datetime(leader.position.at, UTC)))
            leader.sent()
    return ticks


def main() -> None:
    is_aware = sys.argv[1] == "aware"
    settings.configure(
        USE_TZ=is_aware,
        DJANGO_CELERY_BEAT_TZ_AWARE=is_aware,
        TIME_ZONE="UTC",
        INSTALLED_APPS=["django_celery_beat"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[2], "CONN_MAX_AGE": None}},
    )
    django.setup()
    with connection.schema_editor() as editor:  # much faster than the migrations
        for table in apps.get_models():
            editor.create_model(table)
    plain = import_string("django_celery_beat.schedulers.DatabaseScheduler")
    results = {
        "plain": simulate(lambda app: [plain(app)]),
        "ours": simulate(lambda app: [LeaderScheduler(app) for _ in range(5)], [drop_connection, tick_during_outage]),
        "upgrade": take_over_from_old_release(plain),
        "late": send_late(plain),
    }
    print(json.dumps(results))


if __name__ == "__main__":
    main()
