"""Work that fails again and again: others get a turn, and nobody is elected in a hurry."""

import asyncio
import signal
import sqlite3
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from election import Event, LeadershipLost, LeasePolicy
from election.events import EventKind
from politics import Scheduler, StaticQueueWorker, Term, TokenWorker
from politics.leading.async_lead import AsyncTerm, work_while_leading
from politics.leading.leader_loop import Standing
from politics.runtime.run import stop_runs
from politics.testing import TwoWorkers, WorkerClock
from politics.worker.slots import failure_backoff, should_yield
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("work", "remedy"),
    [
        (lambda: signal.signal(signal.SIGALRM, signal.SIG_DFL), "handle signals before you start the worker"),
        (sqlite3.connect(":memory:").commit, "connect in the work, not before it"),
        (asyncio.get_event_loop, "write `async def`"),
    ],
)
def test_the_log_says_what_to_do_about_work_that_expects_the_main_thread(
    fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture, work: Callable[[], object], remedy: str
) -> None:
    """Programs that ran alone before often do."""
    TokenWorker(group="moved").start(lambda _term: work() and None)
    fake_clock.advance(1)
    assert f"The work runs in a thread of its own: {remedy}" in caplog.text


class Nested(TokenWorker):
    """Its work needs another lease, which it does not get."""

    group, iteration_length, sticky = "nested", 3600, True

    def perform(self, term: Term) -> None:
        """Lose a lease that is not that of the worker."""
        raise LeadershipLost("another lease was lost")


def test_work_that_loses_another_lease_is_begun_again_after_pauses_that_grow(fake_clock: WorkerClock) -> None:
    """It was interrupted. But this worker still leads, and would be elected again at once."""
    kinds: list[EventKind] = []
    Nested(on_event=lambda event: kinds.append(event.kind)).start()
    fake_clock.advance(600)
    assert 10 < kinds.count(EventKind.SLOT_INTERRUPTED) < 25


def test_so_is_a_bucket(fake_clock: WorkerClock) -> None:
    """The leader deals it again after such pauses."""
    kinds: list[EventKind] = []
    worker = StaticQueueWorker(group="b", buckets=1, on_event=lambda event: kinds.append(event.kind))
    worker.start(lambda _bucket, term: Nested.perform(worker, term))  # type: ignore[arg-type]
    fake_clock.advance(600)
    assert 10 < kinds.count(EventKind.BUCKET_INTERRUPTED) < 25


def test_so_is_a_job(fake_clock: WorkerClock) -> None:
    """It is left to other processes meanwhile."""
    kinds: list[EventKind] = []
    jobs = Scheduler("nested", on_event=lambda event: kinds.append(event.kind))
    jobs.every(3600)(Nested.perform.__get__(object(), object))
    jobs.start()
    fake_clock.advance(4200)
    assert 10 < kinds.count(EventKind.SLOT_INTERRUPTED) < 25


def test_so_is_all_that_leads_under_a_name() -> None:
    """Five terms take at least as long as four pauses, of which each is at least half of its limit, which doubles."""
    terms: list[float] = []
    options: dict[str, Any] = {"store": "memory://failing", "lease_ttl": 2.0}
    least = sum(LeasePolicy(2.0).poll * 2**number for number in range(4))

    def fail(_term: object) -> None:
        terms.append(time.monotonic())
        raise LeadershipLost("another lease was lost")

    async def fail_async(term: AsyncTerm) -> None:
        fail(term)

    async def work() -> None:
        working = asyncio.ensure_future(work_while_leading("failing", fail_async, **options))
        while len(terms) < 5:
            await asyncio.sleep(0.01)
        working.cancel()
        with pytest.raises(asyncio.CancelledError):
            await working

    standing = Standing("failing", fail, **options).begin()
    until(lambda: len(terms) >= 5)
    stop_runs([standing], "the test is over")
    assert terms[4] - terms[0] >= least
    terms.clear()
    asyncio.run(work())
    assert terms[4] - terms[0] >= least


class Printer(TokenWorker):
    """Notes which slots it runs. Some of them always fail, such as `print` on a terminal that is gone."""

    group, iteration_length = "printer", 60

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.broken = False
        self.runs: list[int] = []

    def perform(self, term: Term) -> None:
        """Fail, or do it."""
        self.runs.append(term.iteration)
        if self.broken:
            raise BrokenPipeError("nobody reads it")


@pytest.mark.parametrize("sticky", [True, False])
@pytest.mark.parametrize("on_error", ["done", "retry"])
def test_a_worker_whose_work_fails_again_and_again_lets_others_try(
    two_workers: TwoWorkers, fake_clock: WorkerClock, sticky: bool, on_error: str
) -> None:
    """It comes back when the others are gone, and goes on while it is alone. No slot is lost."""
    first, second = two_workers(Printer, sticky=sticky, on_error=on_error)
    first.broken = True
    fake_clock.advance(600)
    assert len(first.runs) <= 4
    fake_clock.advance(3000)
    assert len(first.runs) <= 4
    done = sorted({*first.runs, *second.runs})
    assert done == list(range(1, done[-1] + 1))
    assert done[-1] >= 60
    second.stop()
    first.broken = False
    fake_clock.advance(130)
    assert first.runs[-1] > second.runs[-1]


def test_one_that_is_alone_goes_on(fake_clock: WorkerClock) -> None:
    """Each slot is run, although each fails. The lease is free for a moment less and less often."""
    terms: list[Event] = []
    worker = Printer(sticky=True, on_event=lambda event: event.kind is EventKind.ELECTED and terms.append(event))
    worker.broken = True
    worker.start()
    fake_clock.advance(3599)
    assert worker.runs == list(range(1, 61))
    assert len(terms) == 5


def test_if_it_fails_everywhere_each_slot_is_run_once(two_workers: TwoWorkers, fake_clock: WorkerClock) -> None:
    """Both get turns, and none stands still."""
    first, second = two_workers(Printer, sticky=True)
    first.broken = second.broken = True
    fake_clock.advance(3599)
    assert sorted(first.runs + second.runs) == list(range(1, 61))
    assert min(len(first.runs), len(second.runs)) > 5


def test_a_job_that_fails_here_again_and_again_is_run_elsewhere(
    two_workers: TwoWorkers, fake_clock: WorkerClock
) -> None:
    """Each tick is offered to the others first. If there are none, it is run a little later."""
    jobs, runs = Scheduler("shop"), list[object]()

    def who() -> object:
        return getattr(threading.current_thread(), "owner", None)

    @jobs.every(60)
    def bill(term: Term) -> None:
        runs.append(who())
        if runs[-1] is pair[0]:
            raise BrokenPipeError("nobody reads it")

    pair = two_workers(jobs)
    fake_clock.advance(3630)
    assert len(runs) == 60
    assert runs.count(pair[0]) == 3
    pair[1].stop()
    fake_clock.advance(600)
    assert runs[-10:] == [pair[0]] * 10


def test_the_longer_work_fails_the_longer_others_come_first() -> None:
    """Without rivals that are known of, there is a turn for others less and less often."""
    assert [n for n in range(40) if should_yield(n, rivals=False)] == [4, 8, 16, 32]
    assert [n for n in range(6) if should_yield(n, rivals=True)] == [3, 4, 5]
    back = [failure_backoff(n, poll=0.25, longest=5.0) for n in range(8)]
    assert back == [0.0, 0.0, 0.0, 1.0, 2.0, 4.0, 5.0, 5.0]
    assert failure_backoff(10**9, poll=0.25, longest=5.0) == 5.0
