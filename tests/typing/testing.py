"""Tests of a worker, in typical use. Type-checked, never run."""

from datetime import UTC, datetime
from typing import assert_type

from politics import Scheduler, Term, TokenWorker
from politics.testing import Rehearsal, TwoWorkers, WorkerClock, WorkerStore


class Report(TokenWorker):
    group = "report"
    written = 0

    def perform(self, term: Term) -> None:
        self.written += 1


jobs = Scheduler("shop")


def test_the_report(two_workers: TwoWorkers, fake_store: WorkerStore, fake_clock: WorkerClock) -> None:
    first, second = two_workers(Report, iteration_length=60)
    assert_type(first, Report)
    assert_type(two_workers(lambda: Report(sticky=True)), tuple[Report, Report])
    assert_type(two_workers(jobs), tuple[Scheduler, Scheduler])
    fake_clock.advance_to(datetime(2030, 1, 1, 3, tzinfo=UTC))
    fake_clock.fast_forward("31d")
    assert_type(fake_clock.date, datetime)
    fake_store.cut(first, second)
    fake_store.restart()
    fake_clock.pause(first)
    fake_clock.resume()


with Rehearsal() as test:
    test.two_workers(Report)
