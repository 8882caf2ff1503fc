"""Samples of the formats that are new in 1.3.0 open intact. `data/1.3.0/write.py` shows what they contain."""

import pytest

from election import look
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import feed, items
from politics.sharing.feeds.state import FeedState
from politics.worker.cron.job_list import read_job_list
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from tests.released import releases_from
from tests.support.feeds import drained
from tests.support.samples import TTL, load_sample

pytestmark = pytest.mark.parametrize("release", releases_from("1.3.0"))


def test_feed_with_unassigned_items_resumes(release):
    register = load_sample(FaultyStore(SystemClock()), release, "unassigned_items")
    assert FeedState.of(look(register, "numbers")).newest.is_unassigned
    with feed("numbers", lambda: list(range(1000)), store=register, lease_ttl=TTL) as batch:
        assert sorted(drained(items(batch))) == list(range(4, 1000))


def test_overflow_mark_leads_to_the_job_that_the_list_lacks(release):
    register = load_sample(FaultyStore(SystemClock()), release, "job_list_overflow")
    assert read_job_list(register, "shop") == {"shop/bill"}
    assert scheduler_jobs(register, "shop") == ["shop/bill", "shop/mail"]
