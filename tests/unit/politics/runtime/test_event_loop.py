"""An async job is warned if it returns before a task has started, but not of tasks that it leaves on purpose."""

import asyncio
import importlib
import sys

import pytest

from politics import Scheduler, ShardWorker, TokenWorker, exclusive
from politics.runtime.own_loop import run_isolated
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
        run_isolated(job(), FakeTerm(name="shop/mail"))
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


INSTALLED_APPLICATION = """
import asyncio

import installed_client

tasks = []


async def without_term():
    tasks.append(asyncio.create_task(asyncio.sleep(3600)))
    tasks.append(installed_client.connect())
    await asyncio.sleep(1)


async def with_term(term):
    await without_term()
"""
INSTALLED_CLIENT = """
import asyncio


def connect():
    return asyncio.create_task(asyncio.sleep(3600))
"""


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """An application and a client library, both installed as by pip."""
    (tmp_path / "installed_shop-1.0.dist-info").mkdir()
    (tmp_path / "installed_shop.py").write_text(INSTALLED_APPLICATION)
    (tmp_path / "installed_client.py").write_text(INSTALLED_CLIENT)
    monkeypatch.syspath_prepend(str(tmp_path))
    yield importlib.import_module("installed_shop")
    del sys.modules["installed_shop"], sys.modules["installed_client"]


@pytest.mark.parametrize("name", ["with_term", "without_term"])
@pytest.mark.parametrize("kind", ["scheduler", "worker"])
def test_tasks_of_an_installed_job_end_with_its_run_despite_a_decorator(fake_clock, installed, kind, name):
    job = exclusive("stock")(getattr(installed, name))
    if kind == "scheduler":
        jobs = Scheduler("shop")
        jobs.cron(["@start", "@yearly"], name="mail")(job)
        jobs.start()
    else:
        TokenWorker(group="mail", iteration_length=3600).start(job)
    fake_clock.advance(20)
    own, of_the_client = installed.tasks
    assert own.cancelled()
    assert not of_the_client.done()
