"""A long shutdown pages only if no process is left to do the work, according to the shipped alerts in promtool.

Real workers run on the fake clock, and are scraped every 30 seconds.
"""

import threading

import pytest

from politics import Group, Scheduler, ShardWorker
from politics.health.local import local_report
from politics.runtime.daemon import life_cycle_of
from tests.support.alerts import assert_pages, metrics_of, scrape_for

GRACE_SECONDS = 3600


@pytest.fixture
def finish(fake_clock, fake_store):
    """A function that blocks its job until the test is over."""
    is_over = threading.Event()
    yield lambda: fake_clock.wait(is_over, GRACE_SECONDS)
    is_over.set()


def begin_to_stop(worker):
    life_cycle_of(worker).shut_down("asked to stop")  # `stop()` would wait for the jobs


def reasons(worker, lease):
    return [problem.reason for problem in local_report(worker, lease).problems]


def start_shop(clock, finish):
    """Start a scheduler whose job `send` runs during the first 20 seconds of each minute."""
    jobs = Scheduler("shop", finish_on_stop=True, grace=GRACE_SECONDS)

    @jobs.cron("* * * * *")
    def send():
        clock.advance(20)

    @jobs.cron("0 3 * * *")
    def nightly():
        pass

    @jobs.manual
    def bill():
        finish()

    jobs.start()
    return jobs


@pytest.mark.parametrize("stop_at", [70, 85], ids=["during a run", "between two runs"])
@pytest.mark.parametrize("is_replaced", [True, False], ids=["replaced", "alone"])
def test_scheduler_that_finishes_a_run(stop_at, is_replaced, finish, fake_clock, tmp_path):
    old = start_shop(fake_clock, finish)
    fake_clock.advance(30)
    Group("shop/bill").trigger()
    fake_clock.advance(stop_at - 30)
    begin_to_stop(old)
    schedulers = [old]
    if is_replaced:
        schedulers.append(start_shop(fake_clock, finish))

    leases = ["shop/send", "shop/nightly", "shop/bill"]
    scrapes = scrape_for(4, fake_clock, [metrics_of(jobs, lease) for jobs in schedulers for lease in leases])
    assert [reasons(old, lease) for lease in leases] == [["impaired"], [], []]
    assert_pages(tmp_path, scrapes, [] if is_replaced else [3])


def start_mailer(finish):
    """Start a worker that is slow to give up its `slow_shard`."""

    class Mailer(ShardWorker):
        group, shards, grace = "mailer", 4, GRACE_SECONDS
        slow_shard = None

        def perform(self, shard, term):
            term.lost.wait()
            if shard == self.slow_shard:
                finish()

    mailer = Mailer()
    mailer.start()
    return mailer


@pytest.mark.parametrize(("stopping", "paging_minutes"), [(1, []), (2, [1, 2])], ids=["one of two", "both"])
def test_shard_workers_that_drain_a_shard(stopping, paging_minutes, finish, fake_clock, tmp_path):
    mailers = [start_mailer(finish), start_mailer(finish)]
    fake_clock.advance(30)
    for mailer in mailers[:stopping]:
        mailer.slow_shard = mailer.owned[0]
        begin_to_stop(mailer)
    fake_clock.advance(15)

    leases = [f"mailer/{shard}" for shard in range(4)]
    scrapes = scrape_for(3, fake_clock, [metrics_of(mailer, lease) for mailer in mailers for lease in leases])
    first = mailers[0]
    expected = [[] if shard == first.slow_shard else ["impaired"] for shard in range(4)]
    assert [reasons(first, lease) for lease in leases] == expected
    assert_pages(tmp_path, scrapes, paging_minutes)
