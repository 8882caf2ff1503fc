"""Any callable is a valid job, and an awaitable that it returns is awaited."""

import asyncio
import functools

import pytest

from election import BadPolicy
from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker
from politics.leading import work_while_leading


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


class Batch(list):
    """A callable that is falsy until it has run."""

    def __call__(self):
        self.append("done")


def decorated(function):
    return functools.wraps(function)(lambda *args, **options: function(*args, **options))


@pytest.mark.parametrize("api", ["TokenWorker", "Scheduler"])
@pytest.mark.parametrize(
    "make",
    [
        lambda runs: runs,
        lambda runs: runs.__call__,
        lambda runs: functools.partial(record, runs),
        lambda runs: decorated(lambda *, state="done": runs.append(state)),
    ],
    ids=["object", "method", "async partial", "decorated"],
)
def test_job_may_take_no_arguments(fake_clock, api, make):
    runs = Batch()
    if api == "Scheduler":
        jobs = Scheduler("shop")
        jobs.every(3600, at_start=True, name="job")(make(runs))
        jobs.start()
    else:
        TokenWorker(group="job").start(make(runs))
    fake_clock.advance(50)
    assert runs[:1] == ["done"]


@pytest.mark.parametrize(("base", "options"), [(StaticQueueWorker, {"buckets": 2}), (ShardWorker, {"shards": 2})])
def test_perform_may_omit_the_term_but_not_its_number(fake_clock, base, options):
    runs = []
    type("Job", (base,), {"perform": lambda _self, number: runs.append(number)})(group="job", **options).start()
    fake_clock.advance(50)
    assert sorted(runs) == [0, 1]
    for perform in (lambda _self: None, lambda _self, term: None):
        with pytest.raises(BadPolicy, match="calls its job"):
            type("Job", (base,), {"perform": perform})(group="job", **options).start()


def test_work_while_leading_takes_a_job_without_arguments():
    async def main():
        ran = asyncio.Event()

        async def job():
            ran.set()

        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            task = tasks.create_task(work_while_leading("job", job, announce=False, store="memory://no arguments"))
            await ran.wait()
            return task.cancel()

    assert asyncio.run(main())
