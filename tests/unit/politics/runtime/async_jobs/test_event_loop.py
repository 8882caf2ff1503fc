"""In our own loop, a run owns the tasks that its code creates, but not those of a library."""

import asyncio
import contextlib
import contextvars
import importlib
import sys
import zipfile

import pytest

from politics import Scheduler, ShardWorker, TokenWorker, exclusive
from politics.runtime.async_jobs.own_loop import run_isolated
from politics.runtime.mistakes.second_loop import WRONG_LOOP_HINT, add_wrong_loop_hint
from politics.runtime.run import stack
from politics.runtime.run.outcome import TasksLeftRunning
from politics.testing import FakeTerm


async def send_forever():
    await asyncio.Event().wait()


async def forgets_its_tasks():
    return [asyncio.create_task(send_forever()) for _ in range(2)]


async def forgets_to_await_gather():
    asyncio.gather(send_forever(), return_exceptions=True)


async def leaves_a_task_that_creates_others():
    return asyncio.create_task(forgets_its_tasks())


async def cancels_its_task():
    asyncio.create_task(send_forever()).cancel()


async def leaves_a_task_that_still_finishes():
    return asyncio.create_task(asyncio.Queue().put(1))


async def leaves_tasks_that_only_wait():
    return list(map(asyncio.create_task, [asyncio.sleep(3600), asyncio.Event().wait(), asyncio.Queue().get()]))


async def leaves_a_task_on_purpose():
    return asyncio.create_task(send_forever(), context=contextvars.Context())


@pytest.mark.parametrize("loop", ["shared", "of an isolated run"])
@pytest.mark.parametrize(
    ("job", "fails"),
    [
        (forgets_its_tasks, True),
        (forgets_to_await_gather, True),
        (leaves_a_task_that_creates_others, True),
        (cancels_its_task, False),
        (leaves_a_task_that_still_finishes, False),
        (leaves_tasks_that_only_wait, False),
        (leaves_a_task_on_purpose, False),
    ],
)
def test_run_fails_if_its_tasks_had_to_be_canceled(request, monkeypatch, loop, job, fails):
    if loop == "shared":
        clock, events = request.getfixturevalue("fake_clock"), []
        jobs = Scheduler("shop", on_event=events.append)
        jobs.cron(["@start", "@yearly"], name="mail")(job)
        jobs.start()
        clock.advance(30)
        (end,) = [event for event in events if event.kind in ("slot_done", "slot_failed")]
        assert (end.kind == "slot_failed", "send_forever" in str(end.reason)) == (fails, fails)
    else:
        monkeypatch.setattr("politics.runtime.async_jobs.own_loop.DEFAULT_GRACE_SECONDS", 0.1)
        with pytest.raises(TasksLeftRunning, match="send_forever") if fails else contextlib.nullcontext():
            run_isolated(job(), FakeTerm(name="shop/mail"))


def test_tasks_of_a_shard_run_until_its_term_ends(fake_clock):
    tasks = []

    class Shards(ShardWorker):
        async def perform(self, shard):
            tasks.extend(await forgets_its_tasks())

    with Shards(group="mail", shards=1):
        fake_clock.advance(50)
        assert [task.done() for task in tasks] == [False, False]
    assert all(task.cancelled() for task in tasks)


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


AGENT = """
import functools


def wrap(function):
    return functools.wraps(function)(lambda *args, **options: function(*args, **options))


def trace(job):
    @functools.wraps(job)
    async def traced():
        return await job()

    return traced
"""


@pytest.mark.parametrize("agent_name", ["ddtrace", "newrelic"])
def test_monitoring_agent_does_not_change_whose_a_task_is(fake_clock, installed, tmp_path, monkeypatch, agent_name):
    (tmp_path / f"{agent_name}.py").write_text(AGENT)
    importlib.invalidate_caches()
    agent = importlib.import_module(agent_name)
    del sys.modules[agent_name]
    monkeypatch.setattr(asyncio.BaseEventLoop, "create_task", agent.wrap(asyncio.BaseEventLoop.create_task))
    TokenWorker(group="mail", iteration_length=3600).start(agent.trace(installed.without_term))
    fake_clock.advance(20)
    own, of_the_client = installed.tasks
    assert own.cancelled()
    assert not of_the_client.done()


def test_zipped_program_keeps_only_the_tasks_of_its_libraries(fake_clock, tmp_path, monkeypatch, request):
    with zipfile.ZipFile(tmp_path / "shop.pyz", "w") as archive:
        archive.writestr("installed_shop.py", INSTALLED_APPLICATION)
        archive.writestr("installed_client.py", INSTALLED_CLIENT)
        archive.writestr("client-1.0.dist-info/RECORD", "installed_client.py,,\n")
    monkeypatch.syspath_prepend(str(tmp_path / "shop.pyz"))
    request.addfinalizer(stack._distributions.cache_clear)
    shop = importlib.import_module("installed_shop")
    del sys.modules["installed_shop"], sys.modules["installed_client"]

    async def job():
        await shop.without_term()

    TokenWorker(group="mail", iteration_length=3600).start(job)
    fake_clock.advance(20)
    own, of_the_client = shop.tasks
    assert own.cancelled()
    assert not of_the_client.done()


def wrong_loop_behind_another_error():
    try:
        raise RuntimeError("got Future attached to a different loop")
    except RuntimeError as error:
        raise OSError("another operation is in progress") from error


def wrong_loop_in_aiohttp():
    raise RuntimeError("Timeout context manager should be used inside a task")


def two_queries_on_one_connection():
    raise OSError("another operation is in progress")


def nested_loop():
    raise RuntimeError("asyncio.run() cannot be called from a running event loop")


@pytest.mark.parametrize(
    ("fail", "notes"),
    [
        (wrong_loop_behind_another_error, [WRONG_LOOP_HINT]),
        (wrong_loop_in_aiohttp, [WRONG_LOOP_HINT]),
        (two_queries_on_one_connection, []),
        (nested_loop, []),
    ],
)
def test_only_an_error_about_another_loop_gets_the_hint(fail, notes):
    with pytest.raises((RuntimeError, OSError)) as caught:
        fail()
    add_wrong_loop_hint(caught.value)
    assert getattr(caught.value, "__notes__", []) == notes
