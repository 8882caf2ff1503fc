"""`alater` and `aresult`."""

import asyncio
import contextlib
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, event, make_url
from sqlalchemy.ext.asyncio import (
    AsyncEngine,
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

from election import StoreUnavailable
from politics.jobs import BadJob, Jobs, JobWorker, NoResult, Queue
from tests.support.queues import drained, term
from tests.support.servers.mysql import MySQLServer
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until

ASYNC_DRIVERS = {"postgresql": "asyncpg", "mysql": "aiomysql", "sqlite": "aiosqlite"}


def async_engine(url: str) -> AsyncEngine:
    parsed = make_url(url)
    driver = f"{parsed.drivername}+{ASYNC_DRIVERS[parsed.drivername]}"
    return create_async_engine(parsed.set(drivername=driver, query={}), poolclass=NullPool)


def double(number: int) -> int:
    if number < 0:
        raise ValueError("negative")
    return 2 * number


@pytest.fixture
def jobs(tmp_path: Path) -> Iterator[Jobs]:
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as made:
        yield made


def test_call_exists_only_if_its_transaction_commits(empty: str) -> None:
    async def main(task: Any) -> None:
        engine = async_engine(empty)
        async with AsyncSession(engine) as session:
            await task.alater(1, on=session)
        async with AsyncSession(engine) as session, session.begin():
            await task.alater(2, key="two", on=session)
        async with engine.begin() as connection:
            await task.jobs.alater(task, 3, priority=5, on=connection)

    with contextlib.closing(Jobs(empty)) as jobs:
        asyncio.run(main(jobs.task(double)))
        assert jobs.find("two")
        assert [call["args"] for call in drained(jobs.queue("default"))] == [[3], [2]]


def test_results_subtasks_and_dead_letters(jobs: Jobs) -> None:
    twice = jobs.task(retries=0)(double)

    @jobs.task
    async def quadruple(number: int) -> Any:
        return await (await twice.alater(2 * number)).aresult(DEADLINE)

    async def main() -> None:
        receipt = await quadruple.alater(5, once=term(1000))
        assert (await quadruple.alater(5, once=term(1000))).id == receipt.id
        with pytest.raises(TimeoutError, match="not done"):
            await receipt.aresult(0)
        async with JobWorker(jobs, concurrency=1):
            assert await receipt.aresult(DEADLINE) == 20
            assert await receipt.aresult(0) == 20
            with pytest.raises(NoResult, match="negative"):
                await (await twice.alater(-1)).aresult()

    asyncio.run(main())


def test_waits_hold_no_thread_and_can_be_canceled(jobs: Jobs) -> None:
    receipt = jobs.task(double).later(1)
    threads_before = set(threading.enumerate())

    async def main() -> None:
        waits = [asyncio.create_task(receipt.aresult()) for _ in range(50)]
        with pytest.raises(TimeoutError):
            await receipt.aresult(0.1)
        assert not any(wait.done() for wait in waits)
        for wait in waits:
            wait.cancel()
        await asyncio.wait(waits, timeout=DEADLINE)
        assert all(wait.cancelled() for wait in waits)

    asyncio.run(main())
    assert receipt.status().state == "waiting"
    (poller,) = [each for each in set(threading.enumerate()) - threads_before if "politics-result" in each.name]
    jobs.close()
    until(lambda: not poller.is_alive())


def test_other_connections_are_refused(jobs: Jobs) -> None:
    task = jobs.task(double)
    engine = create_async_engine("sqlite+aiosqlite://", poolclass=NullPool)
    for on in engine, Session(), async_scoped_session(async_sessionmaker(engine), asyncio.current_task):
        with pytest.raises(BadJob, match="AsyncSession or AsyncConnection"):
            asyncio.run(task.alater(1, on=on))
    assert jobs.sizes() == {}


@pytest.mark.xdist_group("jobs")
def test_session_of_another_database_is_refused(postgresql: PostgreSQLServer) -> None:
    async def main(task: Any) -> None:
        async with AsyncSession(async_engine(postgresql.other_url)) as session:
            await task.alater(1, on=session)

    with contextlib.closing(Jobs(postgresql.url)) as jobs, pytest.raises(BadJob, match="not to other"):
        asyncio.run(main(jobs.task(double)))


@pytest.mark.xdist_group("jobs")
@pytest.mark.parametrize("empty", ["postgresql"], indirect=True)
def test_silent_database_leaves_the_event_loop_and_its_executor_free(
    empty: str, postgresql: PostgreSQLServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(task: Any, proxy: Proxy) -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(2))
        await asyncio.to_thread(task.jobs.sizes)  # connects, so that only the query for `on` remains
        async with AsyncSession(async_engine(empty)) as session, session.begin():
            with proxy.holding(proxy.answers):
                requests = proxy.request_count
                enqueuing = asyncio.create_task(task.alater(4, on=session))
                await asyncio.to_thread(until, lambda: proxy.request_count > requests)
                assert not enqueuing.done()
            receipt = await enqueuing

        with proxy.holding(proxy.answers):
            waits = [asyncio.create_task(receipt.aresult()) for _ in range(500)]
            enqueues = [asyncio.create_task(task.alater(4)) for _ in range(4)]
            monkeypatch.setattr("politics.jobs.tasks.receipts.LOCK_TIMEOUT_SECONDS", 0.1)
            with pytest.raises(StoreUnavailable, match="no response"):
                await receipt.aresult(0.1)
            assert await asyncio.wait_for(loop.getaddrinfo("127.0.0.1", 80), DEADLINE)
            assert not any(enqueue.done() for enqueue in enqueues)
        await asyncio.gather(*enqueues)
        async with JobWorker(task.jobs):
            assert await asyncio.gather(*waits) == [8] * 500

    with Proxy(postgresql.port) as proxy:
        url = empty.replace(f":{postgresql.port}/", f":{proxy.port}/")
        with contextlib.closing(Jobs(url)) as jobs:
            asyncio.run(main(jobs.task(double), proxy))


@pytest.mark.xdist_group("jobs in mysql")
@pytest.mark.parametrize("empty", ["mysql"], indirect=True)
def test_search_for_a_running_duplicate_leaves_the_event_loop_free(empty: str, mysql: MySQLServer) -> None:
    async def main(task: Any, proxy: Proxy) -> None:
        async with AsyncSession(async_engine(empty)) as session:
            first = await task.alater(4, key="four", on=session)
            await session.commit()
            await asyncio.to_thread(task.jobs.queue("default").claim)
            with proxy.holding(proxy.answers):
                requests = proxy.request_count
                enqueuing = asyncio.create_task(task.alater(4, key="four", on=session))
                await asyncio.to_thread(until, lambda: proxy.request_count > requests)
                assert not enqueuing.done()
            assert (await enqueuing).id == first.id

    with Proxy(mysql.port) as proxy:
        url = empty.replace(f":{mysql.port}/", f":{proxy.port}/")
        with contextlib.closing(Jobs(url, lease=600)) as jobs:
            asyncio.run(main(jobs.task(double), proxy))


def test_first_enqueue_finds_that_another_has_just_created_the_tables(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    slow, fast = (create_engine(url, poolclass=NullPool) for _ in range(2))
    overtaken = []

    @event.listens_for(slow, "before_cursor_execute", named=True)
    def overtake(statement: str, **_: Any) -> None:
        if "CREATE" in statement and not overtaken:
            with fast.begin() as connection:
                overtaken.append(queue.put("fast", on=connection))

    with Queue(url) as queue:
        with slow.begin() as connection:
            queue.put("slow", on=connection)
        assert drained(queue) == ["fast", "slow"]


def test_interrupted_first_enqueue_leaves_no_table_without_its_indexes(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    engine = create_engine(url, poolclass=NullPool)

    @event.listens_for(engine, "before_cursor_execute", named=True)
    def fail(statement: str, **_: Any) -> None:
        if "UNIQUE INDEX" in statement:
            raise sqlite3.InterfaceError("interrupted")

    with Queue(url) as queue:
        with engine.begin() as connection, pytest.raises(Exception, match="interrupted"):
            queue.put("lost", on=connection)
        assert queue.put("once", key="order") == queue.put("once", key="order")
