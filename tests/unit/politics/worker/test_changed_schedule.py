"""Which ticks run when a deploy changes the schedule."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest

from politics import Group, Scheduler, Term, TokenWorker
from politics.health.local import local_report
from politics.runtime.daemon import Daemon
from politics.testing import TwoWorkers, WorkerClock

pytestmark = pytest.mark.slow

Start = Callable[..., list[Daemon]]
"""Starts two workers with a schedule in a time zone. Their ticks are added to `ran`."""


@pytest.fixture
def ran() -> list[datetime]:
    """The ticks that ran, in order."""
    return []


@pytest.fixture(params=["worker", "scheduler"])
def start(request: pytest.FixtureRequest, two_workers: TwoWorkers, ran: list[datetime]) -> Start:
    """Return a function that starts two workers or two schedulers."""

    def perform(term: Term) -> None:
        assert term.tick
        assert not term.takeover
        ran.append(term.tick)

    def start_two(schedule: str, timezone: str = "UTC", catch_up: str = "latest") -> list[Daemon]:
        if request.param == "worker":
            kind = type("Bills", (TokenWorker,), {"group": "bills", "perform": lambda _self, term: perform(term)})
            return [*two_workers(kind, schedule=schedule, timezone=timezone, catch_up=catch_up)]
        jobs = Scheduler("shop")
        jobs.cron(schedule, timezone=timezone, catch_up=catch_up, name="bills")(perform)
        return [*two_workers(jobs)]

    return start_two


def day(number: int, hour: int, minute: int = 0, month: int = 1) -> datetime:
    """Return a time in 2030, in UTC."""
    return datetime(2030, month, number, hour, minute, tzinfo=UTC)


def stop(workers: list[Daemon]) -> None:
    for worker in workers:
        worker.stop()


def test_changing_the_time_zone_runs_no_tick_twice(start: Start, fake_clock: WorkerClock, ran: list[datetime]) -> None:
    fake_clock.advance_to(day(1, 4, 59))
    old = start("0 5 1 * *")
    fake_clock.advance(120)
    stop(old)
    fake_clock.advance_to(day(17, 16))
    new = start("0 5 1 * *", "America/New_York")
    fake_clock.advance(120)
    assert ran == [day(1, 5)]
    stop(new)
    fake_clock.advance_to(day(3, 16, month=2))
    start("0 5 1 * *", "America/New_York")
    fake_clock.advance(60)
    assert ran == [day(1, 5), day(1, 10, month=2)]


def test_rolling_deploy_runs_each_tick_of_both_schedules_once(
    start: Start, fake_clock: WorkerClock, ran: list[datetime]
) -> None:
    fake_clock.advance_to(day(1, 0) + timedelta(seconds=55))
    old = start("*/20 * * * * *")
    fake_clock.advance(20)
    new = start("*/30 * * * * *")
    fake_clock.advance(90)
    stop(old)
    fake_clock.advance(65)
    again = start("*/20 * * * * *")
    fake_clock.advance(2)
    stop(new)
    fake_clock.advance(60)
    stop(again)
    assert ran == sorted(set(ran))
    assert {day(1, 0, minute) for minute in range(1, 5)} <= set(ran)
    assert {tick.second for tick in ran} <= {0, 20, 30, 40}


@pytest.mark.parametrize("schedule", ["0 2 * * *", "*/30 * * * *"])
def test_tick_missed_by_the_old_schedule_is_caught_up_once(
    start: Start, fake_clock: WorkerClock, ran: list[datetime], schedule: str
) -> None:
    fake_clock.advance_to(day(1, 2, 59))
    old = start("0 3 * * *")
    fake_clock.advance(120)
    stop(old)
    fake_clock.advance_to(day(2, 3) + timedelta(minutes=1))
    start(schedule)
    fake_clock.advance(60)
    assert ran == [day(1, 3), day(2, 3)]


@pytest.mark.parametrize(
    ("old_schedule", "new_schedule", "restart", "expected"),
    [
        ("0 3 * * *", "0 9 * * *", day(2, 4), day(2, 9)),
        ("0 3 * * *", "0 23 * * *", day(2, 4), day(2, 23)),
        ("0 * * * *", "0 23 * * *", day(1, 11), day(1, 23)),
        ("0 3 1 * *", "0 3 5 * *", day(2, 4, month=2), day(5, 3, month=2)),
    ],
)
def test_job_that_is_moved_to_a_later_time_waits_for_it(
    start: Start, fake_clock: WorkerClock, ran: list[datetime], old_schedule, new_schedule, restart, expected
) -> None:
    fake_clock.advance_to(day(1, 2, 59))
    old = start(old_schedule)
    fake_clock.advance(120)
    stop(old)
    for moment in (restart, expected - timedelta(seconds=30)):
        fake_clock.advance_to(moment)
        new = start(new_schedule, catch_up="all")
        fake_clock.advance(60)
        stop(new)
    assert ran == [day(1, 3), expected]


NIGHTLY = "0 3 * * *"
FREQUENT = "*/2 * * * *"


def release(schedule: str | None, ran: list[datetime], catch_up: str = "latest") -> Scheduler:
    """Return a scheduler whose job has this schedule, or is manual."""
    jobs = Scheduler("shop")
    decorate = jobs.cron(schedule, name="bills", catch_up=catch_up) if schedule else jobs.manual(name="bills")
    decorate(lambda term: ran.append(term.tick))
    return jobs


def test_job_that_becomes_manual_runs_only_when_triggered(fake_clock: WorkerClock, ran: list[datetime]) -> None:
    with release(FREQUENT, ran):
        fake_clock.advance(20)
    fake_clock.advance_to(day(1, 0, 9))
    with release(None, ran):
        fake_clock.advance_to(day(1, 0, 10))
        assert ran == []
        assert not Group("shop").status().problems
        Group("shop/bills").trigger()
        fake_clock.advance(10)
    assert [tick.minute for tick in ran] == [10]


@pytest.mark.parametrize("old", [NIGHTLY, None])
def test_process_with_a_rarer_schedule_leaves_an_overdue_tick_to_a_restarting_one(
    fake_clock: WorkerClock, ran: list[datetime], old: str | None
) -> None:
    with release(old, ran):
        fake_clock.advance(20)
        with release(FREQUENT, ran):
            fake_clock.advance(20)
        fake_clock.advance_to(day(1, 0, 3) + timedelta(seconds=30))
        with release(FREQUENT, ran):
            fake_clock.advance(10)
    assert ran == [day(1, 0, 2)]


def roll_out(fake_clock: WorkerClock, new: Scheduler, overlap: float = 40) -> None:
    """Start `new` in a rolling deployment, during which the old process runs further ticks."""
    with release(FREQUENT, []):
        fake_clock.advance(100)
        new.start()
        fake_clock.advance(overlap)


@pytest.mark.parametrize("overlap", [40, 7200])
@pytest.mark.parametrize("schedule", [None, NIGHTLY])
def test_rolling_deployment_to_a_rarer_schedule_is_never_late(
    fake_clock: WorkerClock, ran: list[datetime], schedule: str | None, overlap: float
) -> None:
    new = release(schedule, ran)
    roll_out(fake_clock, new, overlap)
    for _ in range(30):
        fake_clock.advance(10)
        assert not local_report(new, "shop/bills").problems
    assert not Group("shop").status().problems
    assert ran == []
    fake_clock.advance_to(day(1, 3, 1))
    assert ran == ([day(1, 3)] if schedule else [])


def test_process_that_was_once_the_newer_one_leaves_a_later_schedule_its_tick(
    fake_clock: WorkerClock, ran: list[datetime]
) -> None:
    roll_out(fake_clock, release(NIGHTLY, ran))
    fake_clock.advance_to(day(1, 2) + timedelta(seconds=20))
    with release(FREQUENT, ran):
        fake_clock.advance(20)
    fake_clock.advance_to(day(1, 2, 3) + timedelta(seconds=30))
    with release(FREQUENT, ran):
        fake_clock.advance(10)
    assert ran == [day(1, 2, 2)]
