"""The scheduler classes and custom schedules that beat refuses at start-up."""

from datetime import timedelta

import pytest
from celery import Celery
from celery.beat import Scheduler
from celery.schedules import BaseSchedule, crontab, schedule

from election import BadPolicy
from politics.integrations.celery import LeaderScheduler

pytestmark = pytest.mark.slow


class Custom(BaseSchedule):
    def __init__(self, answer):
        super().__init__()
        self.answer = answer

    def is_due(self, last_run_at):
        return self.answer(last_run_at, self.now())


class OnWeekdays(crontab):
    def is_due(self, last_run_at):
        if self.now().weekday() > 4:
            return False, 60
        return super().is_due(last_run_at)


class Interval(schedule):
    pass


def every_hour(last, now):
    left = 3600 - (now - last).total_seconds()
    return left <= 0, max(left, 1)


def every_hour_at_work(last, now):
    if now.weekday() > 4 or not 9 <= now.hour < 17:
        return False, 60
    return every_hour(last, now)


def start_beat(when=60, **settings):
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(politics_store="memory://", beat_schedule={"bill": {"task": "bill", "schedule": when}}, **settings)
    beat = LeaderScheduler(app)
    beat.close()
    return beat


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(every_hour, id="names its next time"),
        pytest.param(every_hour_at_work, id="only at certain hours"),
        pytest.param(lambda last, now: (now - last >= timedelta(days=30), 5), id="polls"),
        pytest.param(lambda last, now: ((now - last).days >= 1, None), id="whole days"),
    ],
)
def test_schedule_that_counts_from_its_last_run_is_refused(answer):
    with pytest.raises(BadPolicy, match=r"'bill'.*last_run_at"):
        start_beat(Custom(answer))


@pytest.mark.parametrize(
    "when",
    [
        pytest.param(Custom(lambda last, now: (last.date() < now.date(), 5)), id="once a day"),
        pytest.param(Custom(lambda last, now: (True, 5)), id="always"),
        pytest.param(Custom(lambda last, now: (False, None)), id="never"),
        pytest.param(Custom(lambda last, now: 1 / 0), id="broken"),
        pytest.param(OnWeekdays(minute=30), id="hourly crontab"),
        pytest.param(OnWeekdays(minute=30, hour=9), id="daily crontab"),
        pytest.param(Interval(3600), id="extends schedule"),
    ],
)
def test_other_custom_schedules_are_accepted_unchanged(when):
    assert start_beat(when).schedule["bill"].schedule is when
    assert when.nowfun is None


def test_class_with_both_tick_and_apply_entry_is_refused():
    class Tenants(Scheduler):
        def apply_entry(self, entry, producer=None): ...

    class Alive(Tenants):
        def tick(self): ...

    start_beat(beat_scheduler=Tenants)
    with pytest.raises(BadPolicy, match="subclass of LeaderScheduler"):
        start_beat(beat_scheduler=Alive)
