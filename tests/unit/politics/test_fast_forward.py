"""`fake_clock.fast_forward`: it skips idle time, and a test otherwise sees the same as with `advance`."""

import asyncio
import logging
import multiprocessing
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import patch

import pytest

from election import Candidate, LeasePolicy, ask_to_resign
from election.events import Event, EventKind
from politics import Lock, Retry, Scheduler, StoreUnavailable, Term, TokenWorker
from politics.testing import Rehearsal, TwoWorkers, WorkerClock, WorkerStore
from politics.testing.turns import TurnThread

pytestmark = pytest.mark.slow

DAY_SECONDS = 86400
START = datetime(2030, 3, 31, 0, 47, 3, tzinfo=UTC)
SCHEDULES = ["53 * * * *", "30 2 * * *"]
"""In Berlin, these are due 357 s and 777 s after `START`. The second is moved by the change to DST."""
OPTIONS: dict[str, dict[str, Any]] = {
    "retry": {"on_error": Retry(retries=2, backoff=100)},
    "jitter": {"jitter": 120},
    "time-limit": {"time_limit": 100},
}
CASES = ["plain", "retry", "jitter", "time-limit", "async", "lock", "cut", "pause", "restart", "stop"]
SCENARIOS = [(kind, case) for kind in ("worker", "scheduler") for case in CASES]
SCENARIOS += [("worker", "resign"), ("worker", "eligible")]
IN_EVERY_RUN = {("worker", "cut"), ("worker", "retry"), ("scheduler", "lock"), ("scheduler", "restart")}


class Nightly(TokenWorker):
    group = "nightly"
    schedule = "0 3 * * *"

    def perform(self, term: Term) -> None:
        pass


@dataclass(frozen=True)
class Line:
    """Something that a test can observe: a run, an event or a log line."""

    text: str
    seconds: float
    fence: int


class Scenario:
    """Two workers or schedulers for 1,000 s, of which 200 s may have a fault."""

    def __init__(self, test: Rehearsal, kind: str, case: str) -> None:
        self.test = test
        self.kind = kind
        self.case = case
        self.lines = list[Line]()
        self.pair: tuple[Any, ...] = ()

    def play(self, pass_time: Callable[[float], None]) -> None:
        self.test.clock.advance_to(START)
        self.start()
        if self.case == "lock":
            Lock("stock").acquire()
        pass_time(300)
        self.inject_fault()
        pass_time(200)
        self.test.store.heal()
        self.test.clock.resume()
        pass_time(500)
        self.note("end")

    def start(self) -> None:
        options = OPTIONS.get(self.case, {})
        job = self.async_job if self.case == "async" else self.job
        if self.kind == "scheduler":
            jobs = Scheduler("shop", timezone="Europe/Berlin", on_event=self.note_event)
            for number, schedule in enumerate(SCHEDULES):
                jobs.cron(schedule, name=f"job{number}", **options)(job)
            self.pair = self.test.two_workers(jobs)
            return
        for _ in range(2):
            worker = TokenWorker(
                group="shop", schedule=SCHEDULES, timezone="Europe/Berlin", on_event=self.note_event, **options
            )
            self.pair += (worker,)
        if self.case == "eligible":
            shift_change = START + timedelta(minutes=9)
            self.pair[0].eligible = lambda: self.test.clock.date < shift_change
            self.pair[1].eligible = lambda: self.test.clock.date >= shift_change
        for worker in self.pair:
            worker.start(job)

    def inject_fault(self) -> None:
        match self.case:
            case "cut":
                self.test.store.cut(self.pair[0])
            case "pause":
                self.test.clock.pause(self.pair[0])
            case "restart":
                self.test.store.restart()
            case "stop":
                self.pair[0].stop()
            case "resign":
                ask_to_resign(self.test.store.link(), "shop")

    def job(self, term: Term) -> None:
        self.note(f"run {term.local_tick}, attempt {term.attempt}, takeover {term.takeover}", term.fence)
        match self.case:
            case "time-limit":
                term.lost.wait(200)
            case "lock":
                Lock("stock", timeout=100).acquire()
            case "retry":
                raise ValueError("the job has failed")

    async def async_job(self, term: Term) -> None:
        self.job(term)
        await asyncio.sleep(70)
        self.note("woke up")

    def note_event(self, event: Event) -> None:
        if event.kind is not EventKind.RENEWED:
            self.note(f"event {event.kind} {event.group} {event.tick} {event.attempt}", event.fence or 0)

    def note(self, text: str, fence: int = 0) -> None:
        owner = getattr(threading.current_thread(), "owner", None)
        hosts = [number for number, worker in enumerate(self.pair) if worker is owner]
        without_ids = re.sub(r"[0-9a-f]{12,}", "ID", text)
        self.lines.append(Line(f"{hosts} {without_ids}", self.test.clock.now(), fence))


def observe(kind: str, case: str, method: str) -> tuple[list[Line], int]:
    """Play a scenario with this method of the clock. Return what happened, and how many turns the threads took."""
    turns = 0
    take_turn = TurnThread.take_turn

    def count_turn(thread: TurnThread) -> None:
        nonlocal turns
        turns += 1
        take_turn(thread)

    class Collector(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if isinstance(threading.current_thread(), TurnThread):
                scenario.note(f"log {record.getMessage()}")

    test = Rehearsal()
    scenario = Scenario(test, kind, case)
    handlers = patch.object(logging.getLogger(), "handlers", [Collector()])
    with handlers, patch.object(TurnThread, "take_turn", count_turn), test:
        scenario.play(getattr(test.clock, method))
    return scenario.lines, turns


def scenario_parameter(kind: str, case: str) -> object:
    if (kind, case) in IN_EVERY_RUN:
        return pytest.param(kind, case)
    return pytest.param(kind, case, marks=pytest.mark.nightly)


def log_at_info_level() -> None:
    for name in ("politics", "election"):
        logging.getLogger(name).setLevel(logging.INFO)


@pytest.fixture(scope="module")
def quiet_process() -> Iterator[Executor]:
    """A process without the threads of earlier tests. One draw from `random` on such a thread changes a scenario."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), initializer=log_at_info_level) as process:
        yield process


@pytest.mark.parametrize(("kind", "case"), [scenario_parameter(*scenario) for scenario in SCENARIOS])
def test_same_runs_events_and_log_as_advance(kind: str, case: str, quiet_process: Executor) -> None:
    expected, all_turns = quiet_process.submit(observe, kind, case, "advance").result()
    lines, turns = quiet_process.submit(observe, kind, case, "fast_forward").result()

    assert any("run 2030-03-31 03:00:00+02:00" in line.text for line in expected)
    assert any(" log " in line.text for line in expected)
    assert [line.text for line in lines] == [line.text for line in expected]
    assert [line.seconds for line in lines] == pytest.approx([line.seconds for line in expected], abs=0.005)
    assert [line.fence for line in lines] == pytest.approx([line.fence for line in expected], abs=5)  # in ms
    if case == "eligible":
        assert turns == all_turns
    else:
        assert turns < 0.9 * all_turns


@pytest.mark.parametrize("kind", ["worker", "scheduler"])
@pytest.mark.parametrize("lease_ttl", [10, 2.5])
def test_nightly_job_runs_on_time_across_a_dst_change(
    kind: str, lease_ttl: float, two_workers: TwoWorkers, fake_clock: WorkerClock
) -> None:
    runs = list[tuple[str, bool]]()

    def job(term: Term) -> None:
        runs.append((f"{fake_clock.date:%d %H:%M:%S}", term.takeover))

    class InBerlin(Nightly):
        schedule = "30 2 * * *"
        timezone = "Europe/Berlin"

        def perform(self, term: Term) -> None:
            job(term)

    fake_clock.advance_to(datetime(2030, 3, 30, tzinfo=UTC))
    started_at = fake_clock.now()
    if kind == "worker":
        two_workers(InBerlin, lease_ttl=lease_ttl)
    else:
        jobs = Scheduler("shop", timezone="Europe/Berlin", lease_ttl=lease_ttl)
        jobs.cron("30 2 * * *")(job)
        two_workers(jobs)
    fake_clock.fast_forward(timedelta(days=3))
    assert runs == [("30 01:30:00", False), ("31 01:00:00", False), ("01 00:30:00", False)]
    assert fake_clock.date == datetime(2030, 4, 2, tzinfo=UTC)
    assert fake_clock.now() - started_at == pytest.approx(3 * DAY_SECONDS)


def test_terms_on_the_fake_clock_stay_valid(fake_clock: WorkerClock, fake_store: WorkerStore) -> None:
    with Candidate(fake_store.link(), "first", clock=fake_clock).campaign() as first:
        fake_clock.fast_forward("7d")
        with Candidate(fake_store.link(), "second", LeasePolicy(ttl=7), clock=fake_clock).campaign() as second:
            fake_clock.fast_forward("7d")
            fake_clock.advance(30)
            assert 0 < first.remaining() <= 10
            assert 0 < second.remaining() <= 7


@pytest.mark.parametrize("sends_hints", [True, False])
def test_leader_keeps_its_term_and_renews_on_the_fake_clock(
    sends_hints: bool, two_workers: TwoWorkers, fake_clock: WorkerClock, fake_store: WorkerStore
) -> None:
    events = list[Event]()
    fake_store.hints = sends_hints
    two_workers(Nightly, on_event=events.append)
    fake_clock.fast_forward("2d")
    assert [event.kind for event in events].count(EventKind.ELECTED) == 1
    deadlines = [event.until for event in events if event.until]
    assert 0 < deadlines[-1] - fake_clock.now() <= 10


def test_advance_skips_no_renewal(two_workers: TwoWorkers, fake_clock: WorkerClock) -> None:
    kinds = list[EventKind]()
    two_workers(Nightly, on_event=lambda event: kinds.append(event.kind))
    fake_clock.fast_forward("1h")
    kinds.clear()
    fake_clock.advance(200)
    assert kinds.count(EventKind.RENEWED) == pytest.approx(60, abs=1)


def test_hook_on_a_link_sees_all_of_the_time(fake_clock: WorkerClock, fake_store: WorkerStore) -> None:
    def fail_for_a_minute(_method: str) -> None:
        if fake_clock.date.minute == 1:
            raise StoreUnavailable("maintenance")

    kinds = list[EventKind]()
    link = fake_store.link()
    link.before = fail_for_a_minute
    Nightly(store=link, on_event=lambda event: kinds.append(event.kind)).start()
    fake_clock.fast_forward(200)
    assert EventKind.RENEWAL_FAILED in kinds


def test_iterations_are_not_skipped(fake_clock: WorkerClock) -> None:
    iterations = list[Term]()
    TokenWorker(group="often", iteration_length=100).start(iterations.append)
    fake_clock.fast_forward(250)
    assert len(iterations) == 3


def test_other_thread_wakes_up_on_time(fake_clock: WorkerClock) -> None:
    woke_at = list[str]()

    def sleep() -> None:
        fake_clock.advance("4h")
        woke_at.append(f"{fake_clock.date:%H:%M:%S}")

    Nightly().start()
    TurnThread(fake_clock, target=sleep).start()
    fake_clock.fast_forward("1d")
    assert woke_at == ["04:00:00"]


def test_in_a_job_it_is_slow_work(fake_clock: WorkerClock) -> None:
    ended_at = list[str]()

    def job() -> None:
        fake_clock.fast_forward(90)
        ended_at.append(f"{fake_clock.date:%H:%M:%S}")

    Nightly().start(job)
    fake_clock.fast_forward("1d")
    assert ended_at == ["03:01:30"]


@pytest.mark.usefixtures("raise_job_errors")
def test_job_error_is_raised(fake_clock: WorkerClock) -> None:
    Nightly().start(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        fake_clock.fast_forward("1d")


@pytest.mark.parametrize("end", [START, START.date()])
def test_date_is_rejected_with_what_to_pass(fake_clock: WorkerClock, end: Any) -> None:
    with pytest.raises(TypeError, match=r"fake_clock\.date"):
        fake_clock.fast_forward(end)
