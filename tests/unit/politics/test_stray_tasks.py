"""The warning about tasks that outlive the term of `work_while_leading`."""

import asyncio
import logging
import secrets
import sys
import threading

import pytest

from politics.leading import work_while_leading

LIBRARY = """
import asyncio

async def keep_alive():
    await asyncio.Event().wait()
"""


async def follow():
    await asyncio.Event().wait()


async def fail():
    await asyncio.sleep(0)
    raise ConnectionError("the stream has ended")


def warnings_after_a_term(work, caplog):
    """Run `work`, which must fail, for one term, and return the warnings that were logged before the second."""
    name = f"stream-{secrets.token_hex(4)}"

    async def main():
        terms = []

        async def job(term):
            terms.append(term)
            if len(terms) == 1:
                await work()
            asyncio.current_task().cancel()  # ends the test

        unrelated = asyncio.create_task(follow())
        with pytest.raises(asyncio.CancelledError):
            await work_while_leading(name, job, store=f"memory://{name}")  # the application's own task leads
        assert len(terms) == 2
        assert not unrelated.done()

    asyncio.run(main())
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    return [message for message in warnings if name in message]


def assert_names(warnings, function):
    """Python 3.11 cannot tell where a task was started."""
    if sys.version_info >= (3, 12):
        (warning,) = warnings
        assert f"task {function} " in warning
    else:
        assert warnings == []


@pytest.mark.parametrize("wrap", [lambda work: work, lambda work: asyncio.wait_for(work, 3600)], ids=["bare", "timed"])
def test_task_that_gather_leaves_behind_is_named_and_not_canceled(caplog, wrap):
    async def work():
        leader = asyncio.current_task()
        task = asyncio.create_task(wrap(follow()))
        task.add_done_callback(lambda _task: outlived_leader.append(leader.done()))
        await asyncio.gather(task, fail())

    outlived_leader = []
    assert_names(warnings_after_a_term(work, caplog), "follow")
    assert outlived_leader == [True]


def test_task_that_runs_a_thread_is_reported(caplog):
    finished = threading.Event()

    async def work():
        task = asyncio.create_task(asyncio.to_thread(finished.wait))
        task.add_done_callback(lambda _task: finished.set())
        await asyncio.gather(task, fail())

    assert_names(warnings_after_a_term(work, caplog), "to_thread")


def test_tasks_that_end_with_the_term_or_only_wait_are_not_reported(caplog):
    async def clean_up_slowly():
        try:
            await follow()
        finally:
            await follow()

    async def work():
        tasks.extend(map(asyncio.create_task, [clean_up_slowly(), asyncio.sleep(3600), asyncio.Queue().get()]))
        await asyncio.sleep(0)
        tasks[0].cancel()
        async with asyncio.TaskGroup() as group:
            group.create_task(follow())
            group.create_task(fail())

    tasks = []
    assert warnings_after_a_term(work, caplog) == []


def test_task_of_an_installed_library_is_not_reported(caplog, tmp_path):
    (tmp_path / "pool-1.0.dist-info").mkdir()
    library = {"__name__": "pool"}
    exec(compile(LIBRARY, str(tmp_path / "pool.py"), "exec"), library)

    async def work():
        await asyncio.gather(library["keep_alive"](), fail())

    assert warnings_after_a_term(work, caplog) == []
