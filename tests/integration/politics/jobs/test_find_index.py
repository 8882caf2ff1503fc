"""`find` uses an index for finished jobs, which new tables have and an operator can add to old ones."""

import re
import sqlite3
import uuid
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import text

from politics.jobs import Queue
from politics.jobs.status import _NEWEST
from politics.jobs.tables import JobState
from tests.support.processes import ROOT
from tests.support.queues import drained
from tests.support.servers.postgresql import PostgreSQLServer

INDEX = "politics_jobs_find"


def add_finished_jobs(queue: Queue, count: int) -> None:
    """Half of the jobs have a key of their own, and the others share the key "report"."""
    statement = f"""
        INSERT INTO politics_jobs (queue, state, "key", data, retries, put_at)
        WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})
        SELECT 'default', {JobState.DONE:d}, CASE WHEN n <= {count // 2} THEN 'video ' || n ELSE 'report' END, '1', 0, 0
        FROM numbers
    """
    queue._database.run(text(statement))


def statement_in_the_manual() -> str:
    page = (ROOT / "docs/upgrades.md").read_text()
    (statement,) = re.findall(r"^ {4}(CREATE INDEX .*);$", page, re.MULTILINE)
    return statement


def sqlite_steps(queue: Queue, operation: Callable[[], object]) -> int:
    """Return how many instructions SQLite executes for an operation."""
    operation()  # the first call also reads the schema
    steps = list[None]()
    with queue._database._connections.use() as connection:
        driver: Any = connection.connection.driver_connection
    driver.set_progress_handler(lambda: steps.append(None), 1)
    operation()
    driver.set_progress_handler(None, 1)
    return len(steps)


@pytest.mark.parametrize("index_is_added_later", [False, True])
def test_sqlite_lookups_by_key_do_not_grow_with_finished_jobs(tmp_path: Path, index_is_added_later: bool) -> None:
    def steps(finished_jobs: int) -> list[int]:
        path = tmp_path / f"{finished_jobs}.db"
        with Queue(f"sqlite:///{path}") as queue:
            add_finished_jobs(queue, finished_jobs)
            if index_is_added_later:
                with closing(sqlite3.connect(path)) as operator:
                    operator.execute(f"DROP INDEX {INDEX}")
                    operator.execute(statement_in_the_manual().replace("CONCURRENTLY", ""))
            assert [queue.find(key) for key in ("video 7", "report", "other")] == [7, finished_jobs, None]
            return [
                sqlite_steps(queue, lambda: queue.find("video 7")),
                sqlite_steps(queue, lambda: queue.find("report")),
                sqlite_steps(queue, lambda: queue.find("other")),
                # The duplicate must be found through the index of unfinished jobs, not among the key's old jobs.
                sqlite_steps(queue, lambda: queue.put("x", key="report")),
            ]

    few = steps(100)
    assert all(few)
    assert steps(1000) == few


@pytest.fixture
def database(postgresql: PostgreSQLServer) -> str:
    """The name of a database with many finished jobs."""
    name = f"find_{uuid.uuid4().hex}"
    postgresql.sql(f"CREATE DATABASE {name}")
    with Queue(postgresql.url_of(name)) as queue:
        add_finished_jobs(queue, 5000)
    postgresql.sql("ANALYZE", name)
    return name


def postgresql_plan(server: PostgreSQLServer, database: str) -> str:
    find = _NEWEST.params(its_queue="default", its_key="video 7").compile(compile_kwargs={"literal_binds": True})
    return "\n".join(line for (line,) in server.sql(f"EXPLAIN {find}", database))


@pytest.mark.xdist_group("jobs")
def test_postgresql_finds_a_finished_job_through_the_index(postgresql: PostgreSQLServer, database: str) -> None:
    plan = postgresql_plan(postgresql, database)
    assert INDEX in plan
    assert "Seq Scan" not in plan


@pytest.mark.xdist_group("jobs")
def test_existing_table_works_unchanged_until_its_owner_adds_the_index(
    postgresql: PostgreSQLServer, database: str
) -> None:
    read_index = f"SELECT indexdef FROM pg_indexes WHERE indexname = '{INDEX}'"
    in_a_new_table = postgresql.sql(read_index, database)
    user = f"user_{uuid.uuid4().hex}"
    postgresql.sql(f"DROP INDEX {INDEX}; DROP TABLE politics_queues; CREATE ROLE {user} LOGIN", database)
    postgresql.sql(f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {user}", database)
    postgresql.sql(f"GRANT USAGE ON SEQUENCE politics_jobs_id_seq TO {user}", database)
    postgresql.sql(f"GRANT CREATE ON SCHEMA public TO {user}", database)

    with Queue(postgresql.url_of(database, user)) as queue:  # it creates the missing table, and owns only that
        job = queue.put("x", key="new")
        assert drained(queue) == ["x"]
        assert queue.find("new") == job
        assert postgresql.sql(read_index, database) == []

        postgresql.sql(statement_in_the_manual(), database)
        assert postgresql.sql(read_index, database) == in_a_new_table
        assert queue.find("new") == job
