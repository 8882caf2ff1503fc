"""When a slow or hung `on_lost` or `eligible` pages, according to the shipped alerts in promtool.

Real workers run on the fake clock, and are scraped every 30 seconds.
"""

import functools
import threading
from dataclasses import dataclass, field

import pytest

from election import ask_to_resign
from politics import Group, StaticQueueWorker, TokenWorker
from politics.health.local import local_report
from politics.health.readiness import why_not_ready
from politics.monitoring.metrics import Metrics
from tests.support.alerts import SCRAPE_SECONDS, assert_pages, metrics_of, scrape, scrape_for

GROUP = "mailer"
HANGS = 86400.0
"""The duration of a hook that returns only when its server responds again."""
RECOVERY_MINUTE = 12
LAST_MINUTE = 15


@dataclass(frozen=True)
class Situation:
    """One worker for each of the `hooks`, which are the seconds that its `on_lost` takes. All start at midnight.

    Attributes:
        pages_from: the minute in which the page begins, or None. It must last until the hooks return.
    """

    hooks: list[float]
    options: dict = field(default_factory=dict)
    pages_from: int | None = None
    is_paused: bool = False


EVERY_FIVE_MINUTES = {"schedule": "*/5 * * * *"}
NIGHTLY = {"schedule": "0 3 * * *"}
SITUATIONS = {
    "the only worker hangs": Situation([HANGS], {"iteration_length": 60}, pages_from=4),
    "all hang": Situation([HANGS, HANGS], {"iteration_length": 120}, pages_from=5),
    "all sticky workers hang": Situation([HANGS, HANGS], {"iteration_length": 300, "sticky": True}, pages_from=8),
    "all scheduled workers hang": Situation([HANGS, HANGS], EVERY_FIVE_MINUTES, pages_from=7),
    "all bucket workers hang": Situation([HANGS, HANGS], {"buckets": 2, "iteration_length": 120}, pages_from=5),
    "all scheduled bucket workers hang": Situation([HANGS, HANGS], {"buckets": 2, **EVERY_FIVE_MINUTES}, pages_from=7),
    "a standby takes over": Situation([HANGS, 0], {"iteration_length": 60}),
    "a standby takes over the schedule": Situation([HANGS, 0], EVERY_FIVE_MINUTES),
    "a slow hook only delays each run": Situation([200], {"iteration_length": 240}),
    "no tick is due": Situation([HANGS, HANGS], NIGHTLY),
    "no round of buckets is due": Situation([HANGS, HANGS], {"buckets": 2, **NIGHTLY}),
    "the job is paused": Situation([HANGS], {"iteration_length": 60}, is_paused=True),
}


def start_worker(options, hook):
    """Start a worker whose `on_lost` calls `hook`, and return its metrics."""
    has_buckets = "buckets" in options
    base = StaticQueueWorker if has_buckets else TokenWorker

    class Mailer(base):
        def on_lost(self, term):
            hook()

        def on_event(self, event):
            metrics.see(event)

    worker = Mailer(group=GROUP, **options)
    metrics = Metrics(GROUP, report=functools.partial(local_report, worker, GROUP))
    worker.start((lambda bucket, term: None) if has_buckets else (lambda: None))
    return metrics


@pytest.mark.parametrize("situation", SITUATIONS.values(), ids=SITUATIONS)
def test_page_lasts_while_every_worker_misses_runs(situation, fake_clock, fake_store, tmp_path):
    server_responds = threading.Event()
    members = []
    for seconds in situation.hooks:
        on_lost = functools.partial(fake_clock.wait, server_responds, seconds)
        members.append(start_worker(situation.options, on_lost))
        fake_clock.advance(SCRAPE_SECONDS / len(situation.hooks))
    if situation.is_paused:
        Group(GROUP).pause()

    scrapes = [{}]
    while len(scrapes) * SCRAPE_SECONDS < 60 * LAST_MINUTE:
        elapsed = len(scrapes) * SCRAPE_SECONDS
        scrapes.append(scrape(members))
        for member in members:  # an unready pod would stop serving its site
            assert why_not_ready([member], running=True, may_write=True) is None
        fake_clock.advance(SCRAPE_SECONDS / 2)
        if elapsed <= SCRAPE_SECONDS * len(members):  # end one term of each worker
            ask_to_resign(fake_store.link(), GROUP)
        if elapsed + SCRAPE_SECONDS == 60 * RECOVERY_MINUTE:
            server_responds.set()
        fake_clock.advance(SCRAPE_SECONDS / 2)

    paging_minutes = range(situation.pages_from or RECOVERY_MINUTE, RECOVERY_MINUTE)
    assert_pages(tmp_path, scrapes, paging_minutes)


class Archiver(TokenWorker):
    """Hangs in `eligible` while its mount is dead."""

    group, iteration_length, sticky = GROUP, 10, True

    def __init__(self, clock, **options):
        super().__init__(**options)
        self.clock = clock
        self.mount_responds = threading.Event()
        self.mount_responds.set()

    def eligible(self):
        return self.clock.wait(self.mount_responds, HANGS)

    def perform(self, term):
        pass


@pytest.fixture
def archivers(fake_clock, fake_store):
    """A leader, which releases its lease after a minute in `eligible`, and a standby."""
    workers = [Archiver(fake_clock, time_limit=60), Archiver(fake_clock)]
    for worker in workers:
        worker.start()
        fake_clock.advance(15)
    yield workers
    for worker in workers:
        worker.mount_responds.set()


def reasons(worker):
    return [problem.reason for problem in local_report(worker, GROUP).problems]


def test_standby_that_hangs_in_eligible_pages_only_once_the_leader_is_gone(archivers, fake_clock, tmp_path):
    leader, standby = archivers
    members = [metrics_of(worker, GROUP) for worker in archivers]
    standby.mount_responds.clear()
    scrapes = scrape_for(3, fake_clock, members)
    assert (reasons(leader), reasons(standby)) == ([], ["impaired"])

    leader.stop()
    scrapes += scrape_for(2, fake_clock, members)
    assert_pages(tmp_path, scrapes, [4])


def test_leader_and_standby_that_hang_in_eligible_page_until_one_returns(archivers, fake_clock, tmp_path):
    members = [metrics_of(worker, GROUP) for worker in archivers]
    for worker in archivers:
        worker.mount_responds.clear()
    scrapes = scrape_for(4, fake_clock, members)

    archivers[1].mount_responds.set()
    fake_clock.advance(5)
    scrapes += scrape_for(1, fake_clock, members)
    assert_pages(tmp_path, scrapes, [2, 3])


def test_pause_that_a_hanging_worker_saw_last_does_not_silence_the_page(archivers, fake_clock, tmp_path):
    leader, standby = archivers
    Group(GROUP).pause()
    fake_clock.advance(5)
    assert reasons(standby) == ["paused"]
    standby.mount_responds.clear()
    fake_clock.advance(5)
    leader.stop()
    Group(GROUP).resume()
    fake_clock.advance(15)
    assert_pages(tmp_path, scrape_for(2, fake_clock, [metrics_of(standby, GROUP)]), [1])
