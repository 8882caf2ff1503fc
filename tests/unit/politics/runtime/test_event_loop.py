"""An async job is warned if it returns before a task has started, but not of tasks that it leaves on purpose."""

import asyncio

import pytest

from politics import Scheduler, ShardWorker
from politics.runtime.event_loop import run_in_own_loop
from politics.testing import FakeTerm


async def forgets_its_tasks():
    return [asyncio.create_task(asyncio.sleep(3600)) for _ in range(2)]


async def forgets_to_await_gather():
    asyncio.gather(asyncio.sleep(3600), return_exceptions=True)


async def leaves_started_tasks():
    await forgets_its_tasks()
    await asyncio.sleep(0)


async def leaves_a_task_that_creates_others():
    task = asyncio.create_task(forgets_its_tasks())
    await asyncio.sleep(0)
    assert task.done()


async def cancels_its_task():
    asyncio.create_task(asyncio.sleep(3600)).cancel()


async def leaves_a_task_that_still_finishes():
    return [asyncio.create_task(asyncio.Queue().put(1))]


@pytest.mark.parametrize("loop", ["shared", "of an isolated run"])
@pytest.mark.parametrize(
    ("job", "warnings"),
    [
        (forgets_its_tasks, 1),
        (forgets_to_await_gather, 1),
        (leaves_started_tasks, 0),
        (leaves_a_task_that_creates_others, 0),
        (cancels_its_task, 0),
        (leaves_a_task_that_still_finishes, 0),
    ],
)
def test_only_a_canceled_task_that_had_not_started_is_reported(request, own_log, loop, job, warnings):
    if loop == "shared":
        clock = request.getfixturevalue("fake_clock")
        jobs = Scheduler("shop")
        jobs.every(10, name="mail")(job)
        jobs.start()
        clock.advance(25)
    else:
        run_in_own_loop(job(), FakeTerm(name="shop/mail"))
    assert sum("shop/mail" in line for line in own_log.messages) == warnings
    assert own_log.text.count("TaskGroup") == warnings


def test_tasks_of_a_shard_run_on_and_are_not_reported(fake_clock, own_log):
    tasks = []

    class Shards(ShardWorker):
        async def perform(self, shard):
            tasks.extend(await forgets_its_tasks())

    with Shards(group="mail", shards=1):
        fake_clock.advance(50)
        assert [task.done() for task in tasks] == [False, False]
    assert "TaskGroup" not in own_log.text
