"""`term.local_tick` is the tick in the schedule's time zone."""

from datetime import UTC, datetime
from unittest import mock
from zoneinfo import ZoneInfo

import pytest

from politics import Group, Retry, Scheduler, StaticQueueWorker, Term, TokenWorker
from politics.testing import FakeTerm


@pytest.mark.parametrize(("base", "options"), [(TokenWorker, {}), (StaticQueueWorker, {"buckets": 1})])
def test_local_tick_has_the_local_date(fake_clock, base, options):
    terms = []
    worker = base(group="bill", schedule="1 19 * * *", timezone="America/New_York", **options)
    worker.start(lambda *arguments: terms.append(arguments[-1]))
    fake_clock.advance(90)
    (term,) = terms
    assert term.local_tick.isoformat() == "2029-12-31T19:01:00-05:00"
    assert term.tick.isoformat() == "2030-01-01T00:01:00+00:00"


@pytest.mark.parametrize("local", ["2029-10-28T02:30:00+02:00", "2029-10-28T02:30:00+01:00"])
def test_backfill_and_its_retry_have_the_offset_of_their_tick(fake_clock, local):
    seen = []
    jobs = Scheduler("shop", timezone="Europe/Berlin")

    @jobs.cron("30 2 * * *", on_error=Retry(retries=1, backoff=1))
    def bill(term):
        seen.append(term.local_tick.isoformat())
        raise ConnectionError

    jobs.start()
    fake_clock.advance(15)
    Group("shop/bill").trigger(datetime.fromisoformat(local).astimezone(UTC))
    fake_clock.advance(30)
    assert seen == [local, local]


def test_fake_term_keeps_the_zone_of_its_tick():
    term = FakeTerm(tick=datetime(2030, 5, 1, 0, 30, tzinfo=ZoneInfo("Europe/Berlin")))
    assert term.local_tick.isoformat() == "2030-05-01T00:30:00+02:00"
    assert term.tick.day == 30


def test_interval_job_has_the_zone_of_its_scheduler_but_the_same_ticks(fake_clock):
    terms = []
    jobs = Scheduler("shop", timezone="Asia/Kolkata")
    jobs.every(3600, name="report")(terms.append)
    jobs.start()
    fake_clock.advance(3610)
    assert terms[-1].local_tick.isoformat() == "2030-01-01T06:30:00+05:30"


def test_local_tick_of_an_autospecced_term_can_be_configured():
    term = mock.create_autospec(Term, instance=True)
    term.local_tick.weekday.return_value = 6
    assert term.local_tick.weekday() == 6


def test_term_without_a_schedule_has_no_local_tick_and_can_be_mocked():
    term = FakeTerm(tick=None)
    with pytest.raises(AttributeError, match="schedule"):
        term.local_tick.date()
    assert not hasattr(term, "local_tick")
    mock.create_autospec(term).check()
