"""Any callable is a valid job, and an awaitable that it returns is awaited."""

import asyncio
import functools

import pytest

from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker


async def record(runs):
    await asyncio.sleep(1)
    runs.append("done")


class Awaitable:
    def __init__(self, runs):
        self.runs = runs

    def __await__(self):
        return record(self.runs).__await__()


async def returns_coroutine(runs):
    return record(runs)


@pytest.mark.parametrize("job", [record, Awaitable, returns_coroutine])
def test_scheduler_awaits_what_a_job_returns(fake_clock, job):
    runs, jobs = [], Scheduler("shop")
    jobs.every(60, name="sync")(lambda _term: job(runs))
    jobs.start()
    fake_clock.advance(130)
    assert len(runs) >= 2


@pytest.mark.parametrize(
    ("base", "options"), [(TokenWorker, {}), (StaticQueueWorker, {"buckets": 1}), (ShardWorker, {"shards": 1})]
)
def test_workers_await_what_perform_returns(fake_clock, base, options):
    runs = []
    type("Job", (base,), {"perform": lambda *_: record(runs)})(group="job", **options).start()
    fake_clock.advance(50)
    assert runs == ["done"]


def test_decorator_may_supply_arguments(fake_clock):
    runs, jobs = [], Scheduler("shop")

    def with_runs(function):
        return functools.wraps(function)(lambda *args: function(*args, runs))

    @jobs.every(60)
    @with_runs
    async def sync(_term, runs):
        await record(runs)

    jobs.start()
    fake_clock.advance(70)
    assert runs


def test_job_that_returns_a_generator_fails_alone(fake_clock):
    events = []
    jobs = Scheduler("shop", on_event=lambda event: events.append((event.group, str(event.kind))))
    jobs.every(60, name="broken")(lambda _term: (n for n in range(3)))
    jobs.every(60, name="healthy")(lambda _term: None)
    jobs.start()
    fake_clock.advance(190)
    assert events.count(("shop/broken", "slot_failed")) == events.count(("shop/healthy", "slot_done")) >= 3
    assert jobs.running
