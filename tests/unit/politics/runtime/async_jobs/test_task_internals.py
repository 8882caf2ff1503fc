"""asyncio's private attributes still say what we read from them."""

import asyncio
import contextvars

import pytest

from politics.runtime.async_jobs import task_internals as internals

tenant = contextvars.ContextVar("tenant", default=None)


async def forever():
    await asyncio.Event().wait()


async def fail():
    raise ConnectionError


async def settle():
    for _ in range(5):
        await asyncio.sleep(0)


async def awaiting(awaitable):
    await awaitable


def test_context_is_the_tasks_own_and_not_that_of_a_callback():
    async def main():
        tenant.set("task")
        task = asyncio.create_task(forever())
        tenant.set("callback")
        task.add_done_callback(lambda _: None)
        task.add_done_callback(lambda _: None)
        await settle()
        assert internals.context_of(task)[tenant] == "task"

    asyncio.run(main())


def test_branch_is_abandoned_once_a_gather_around_it_has_failed():
    async def main():
        branch, nested, shielded, awaited, alone = tasks = [asyncio.create_task(forever()) for _ in range(5)]
        failing = asyncio.gather(branch, asyncio.gather(nested), asyncio.shield(shielded), fail())
        asyncio.gather(awaited, fail(), return_exceptions=True)
        assert not any(map(internals.is_abandoned_branch, tasks))
        with pytest.raises(ConnectionError):
            await failing
        assert [task for task in tasks if internals.is_abandoned_branch(task)] == [branch, nested]
        assert not alone.done()

    asyncio.run(main())


def test_branch_is_abandoned_while_its_canceled_gather_still_waits():
    async def survive_once():
        try:
            await forever()
        finally:
            await forever()

    async def main():
        branch = asyncio.create_task(survive_once())
        gather = asyncio.gather(branch, return_exceptions=True)
        await settle()
        gather.cancel()
        await settle()
        assert (gather.done(), internals.is_abandoned_branch(branch)) == (False, True)

    asyncio.run(main())


@pytest.mark.parametrize(
    "wait_for",
    [
        lambda task: task,
        asyncio.shield,
        lambda task: asyncio.gather(task, return_exceptions=True),
        lambda task: asyncio.wait([task]),
        lambda task: asyncio.wait_for(task, 3600),
        lambda task: next(asyncio.as_completed([task])),
    ],
    ids=["await", "shield", "gather", "wait", "wait_for", "as_completed"],
)
def test_waiters_are_counted_but_callbacks_and_failed_gathers_are_not(wait_for):
    async def main():
        task = asyncio.create_task(forever())
        task.add_done_callback({task}.discard)
        with pytest.raises(ConnectionError):
            await asyncio.gather(task, fail())
        assert internals.count_waiters(task) == 0
        waiter = asyncio.create_task(awaiting(wait_for(task)))
        await settle()
        assert (internals.count_waiters(task), waiter.done()) == (1, False)

    asyncio.run(main())


def test_awaited_tasks_are_those_that_a_cancellation_would_reach():
    async def main():
        inner, shielded = asyncio.create_task(forever()), asyncio.create_task(forever())
        middle = asyncio.create_task(awaiting(inner))
        outer = asyncio.create_task(awaiting(asyncio.gather(middle, asyncio.shield(shielded))))
        await settle()
        assert set(internals.awaited_tasks(outer)) == {middle, inner}

    asyncio.run(main())


def test_tasks_of_a_wait_are_found_before_and_after_its_cancellation():
    errors = []

    async def job(task):
        try:
            await asyncio.wait([task, asyncio.get_running_loop().create_future()])
        except asyncio.CancelledError as error:
            errors.append(error)

    async def main():
        task = asyncio.create_task(forever())
        waiter = asyncio.create_task(job(task))
        await settle()
        frames = internals.frames_of_task(waiter)
        assert internals.tasks_of_wait(frames, lambda caller: caller.f_code is job.__code__) == [task]
        assert internals.tasks_of_wait(frames, lambda _caller: False) == []
        waiter.cancel()
        await waiter
        assert internals.tasks_of_wait(internals.frames_of_error(errors[0]), lambda _caller: True) == [task]

    asyncio.run(main())


def test_only_a_bare_wait_has_no_work():
    async def main():
        bare = [asyncio.sleep(3600), asyncio.Event().wait(), asyncio.Queue().get()]
        working = [forever(), asyncio.wait_for(asyncio.sleep(3600), 3600), asyncio.wait([asyncio.Future()])]
        tasks = list(map(asyncio.create_task, bare + working))
        await settle()
        assert list(map(internals.only_waits, tasks)) == [True] * 3 + [False] * 3
        assert internals.describe_work(tasks[3])[0] == "forever"

    asyncio.run(main())
