"""A new group's first ticks: the wait for its election, and doubt. The test's clock starts on a whole minute."""

import contextlib
import logging
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from election import LeasePolicy, Register, open_register
from election.record import Record, State
from election.rules import View
from election.testing import FakeClock, FaultyRegister, FaultyStore
from politics import Event, Scheduler, Term, TokenWorker
from politics.testing import Rehearsal
from politics.worker import agenda
from politics.worker.cron.agenda import TickAgenda
from politics.worker.cron.policy import TickPolicy
from politics.worker.cron.schedule import Every

Runs = list[tuple[int, bool]]
"""The second of each run's tick, counted from the start of the test, and its `takeover`."""


@pytest.fixture
def test() -> Iterator[Rehearsal]:
    with Rehearsal(raise_job_errors=True) as rehearsal:
        yield rehearsal


def start(test: Rehearsal, kind: str, runs: Runs, schedule: Any = "* * * * *", **options: Any) -> list[str]:
    """Start a worker or a scheduler, and return the reasons of its skips."""
    zero = test.clock.date.replace(minute=0, second=0, microsecond=0)
    skips: list[str] = []

    def job(term: Term) -> None:
        assert term.tick
        runs.append((int((term.tick - zero).total_seconds()), term.takeover))

    def on_event(event: Event) -> None:
        if "skipped" in event.kind:
            skips.append(event.reason or "")

    if kind == "worker":
        worker = TokenWorker(group="shop", schedule=schedule, **options)
        worker.on_event = on_event  # type: ignore[method-assign]
        worker.start(job)
    else:
        jobs = Scheduler("shop", on_event=on_event)
        jobs.cron(schedule, name="job", **options)(job)
        jobs.start()
    return skips


both = pytest.mark.parametrize("kind", ["worker", "scheduler"])


@both
def test_tick_during_the_wait_runs_once_as_a_takeover(test: Rehearsal, kind: str) -> None:
    runs: Runs = []
    test.clock.advance(55)
    test.store.restart()
    start(test, kind, runs)
    start(test, kind, runs)
    test.clock.advance(30)
    assert runs == [(60, True)]


@both
def test_it_is_reported_as_skipped_if_nothing_may_run_twice(test: Rehearsal, kind: str) -> None:
    runs: Runs = []
    test.clock.advance(55)
    test.store.restart()
    skips = start(test, kind, runs, on_failover="skip")
    test.clock.advance(30)
    assert (runs, len(skips)) == ([], 1)


@both
def test_run_at_start_stands_in_for_it(test: Rehearsal, kind: str) -> None:
    runs: Runs = []
    test.clock.advance(55)
    test.store.restart()
    start(test, kind, runs, ["@start", "* * * * *"])
    test.clock.advance(30)
    assert runs == [(65, True)]


@both
def test_ticks_before_the_store_first_responds_do_not_run(test: Rehearsal, kind: str) -> None:
    runs: Runs = []
    test.store.cut()
    start(test, kind, runs, catch_up="all")
    test.clock.advance(610)
    test.store.heal()
    test.clock.advance(55)
    assert runs == [(660, False)]


@both
def test_outage_during_the_wait_makes_up_for_little_more_than_a_minute(test: Rehearsal, kind: str) -> None:
    runs: Runs = []
    test.store.restart()
    start(test, kind, runs, catch_up="all")
    test.clock.advance(2)
    test.store.cut()
    test.clock.advance(620)
    test.store.heal()
    test.clock.advance(5)
    assert runs == [(600, True)]


def test_scheduler_without_a_free_thread_keeps_every_first_tick(test: Rehearsal) -> None:
    ran: list[str] = []
    test.clock.advance(55)
    test.store.restart()
    jobs = Scheduler("shop", threads=1)

    def slow(term: Term) -> None:
        ran.append("ran")
        term.lost.wait(100)

    for name in "abc":
        jobs.cron("1 * * * *", name=name)(slow)
    jobs.start()
    test.clock.advance(400)
    assert len(ran) == 3


def agenda_after(seconds: float, record: Record | None, wall_step_ms: int = 0) -> tuple[int, list[float]]:
    """Return how long before its second poll a new schedule begins, and what the store was asked then."""
    clock = FakeClock(100.0)
    wall = [1_800_000_000_000]
    asked: list[float] = []

    def remembers(period: float) -> bool:
        asked.append(period)
        return True

    mine = TickAgenda(TickPolicy("job", Every(1)), LeasePolicy(10.0), clock, remembers)
    with patch.object(agenda, "wall_ms", lambda: wall[0]):
        mine.take(View().see(None, None, clock.now()))
        clock.advance(seconds)
        wall[0] += round(1000 * seconds) + wall_step_ms
        asked.clear()
        view = View().see(record, "version", clock.now())
        mine.learn(view, "me")
        return agenda.tick_ms() - mine.take(view).state.at, asked


def test_store_must_remember_the_wait_too() -> None:
    assert agenda_after(30, None) == (30_000, [pytest.approx(100, rel=0.03)])


def test_setting_the_wall_clock_does_not_lengthen_the_wait() -> None:
    assert agenda_after(5, None, wall_step_ms=86_400_000)[0] == 5000


def test_group_that_was_led_without_a_schedule_has_missed_nothing() -> None:
    assert agenda_after(30, Record(7, "other", 3, 10_000, State.OPEN, note={"slot": 1}))[0] == 0


@pytest.fixture
def info_log(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    caplog.set_level(logging.INFO, "politics")
    return caplog


def lines_with(log: pytest.LogCaptureFixture, keyword: str) -> list[str]:
    return [line for line in log.messages if line.startswith("shop") and keyword in line]


@pytest.mark.parametrize(("outage", "skips"), [(30, 0), (90, 1)])
def test_announced_tick_before_the_store_responds_is_logged_as_skipped(
    test: Rehearsal, info_log: pytest.LogCaptureFixture, outage: int, skips: int
) -> None:
    test.store.cut()
    start(test, "scheduler", [])
    test.clock.advance(outage)
    test.store.heal()
    test.clock.advance(20)
    assert len(lines_with(info_log, "skipping")) == skips


@pytest.mark.parametrize(("work", "skips"), [("none", 1), ("ran", 0)])
def test_announced_tick_is_logged_as_skipped_if_a_later_process_begins_the_schedule(
    info_log: pytest.LogCaptureFixture, work: str, skips: int
) -> None:
    mine = TickAgenda(TickPolicy("shop", Every(1)), LeasePolicy(10.0), FakeClock())
    announced = mine.announce_next()
    record = Record(7, "other", 3, 10_000, State.OPEN, note={"tick": announced, "work": work})
    for _ in range(2):
        mine.learn(View().see(record, "version", 0.0), "me")
    assert len(lines_with(info_log, "skipping")) == skips


@pytest.mark.parametrize(
    ("options", "consequence"),
    [
        ({"iteration_length": 5}, "takeover"),
        ({"schedule": "* * * * *"}, "takeover"),
        ({"schedule": "* * * * *", "on_failover": "skip"}, "skipped"),
    ],
)
def test_one_line_says_what_follows_from_a_new_store(
    test: Rehearsal, info_log: pytest.LogCaptureFixture, options: dict[str, Any], consequence: str
) -> None:
    test.store.restart()
    TokenWorker(group="shop", **options).start(lambda: None)
    test.clock.advance(30)
    (line,) = lines_with(info_log, "first start on this store")
    assert consequence in line


def test_jobs_of_a_scheduler_share_that_line(test: Rehearsal, info_log: pytest.LogCaptureFixture) -> None:
    test.store.restart()
    jobs = Scheduler("shop")
    for name in "abc":
        jobs.every(5, name=name)(lambda: None)
    jobs.start()
    test.clock.advance(30)
    assert len(lines_with(info_log, "first start on this store")) == 1


def has_doubt(store: Register, waited: float = 0.0) -> bool:
    """Return whether a first leader, which has `waited` for its election, puts ticks in doubt."""
    clock = FakeClock()
    mine = TickAgenda.for_store(TickPolicy("job", Every(1)), LeasePolicy(3600.0), clock, store.shard("job"))
    mine.take(View())
    clock.advance(waited)
    return bool(mine.take(View()).state.doubt)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux proves a clean start")
def test_new_sqlite_file_has_no_doubt_unless_it_may_replace_one_in_use(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/leases.db?prefix=a"
    with contextlib.closing(open_register(url)) as first, contextlib.closing(open_register(url)) as second:
        first.swap("other", b"data", None)
        assert not has_doubt(first)
        assert has_doubt(first, waited=3600), "the schedule began before this file was created"
        for file in tmp_path.iterdir():
            file.unlink()
        assert has_doubt(second)


def test_clean_start_of_another_store_leaves_the_doubt() -> None:
    class Custom(FaultyRegister):
        def started_clean(self) -> bool:
            return True

    assert has_doubt(Custom(FaultyStore(FakeClock(), age=5)))
