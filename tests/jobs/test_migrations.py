"""Databases whose tables an earlier version has made: a released one, or one that came before."""

import signal
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path

import pytest
from sqlalchemy import inspect, text

from election import StoreUnavailable
from politics.jobs import Queue
from politics.jobs.admin import JobAdmin
from politics.jobs.tables import metadata
from tests.jobs.conftest import ON_POSTGRESQL
from tests.jobs.test_queue import drained
from tests.released import RELEASED, run_released
from tests.support.servers.postgresql import PostgreSQLServer

PUT = """
import sys
from politics.jobs.queue import Queue

queue = Queue(sys.argv[1], retries=0)
for data in ("dead", "first", "second"):
    queue.put(data)
with queue.claim():
    raise ValueError("it fails")
"""


@pytest.fixture(params=["sqlite", ON_POSTGRESQL])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """A database of the test's own."""
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/jobs.db"
    server: PostgreSQLServer = request.getfixturevalue("postgresql")
    server.sql(f"CREATE DATABASE {(name := f'early_{uuid.uuid4().hex}')}")
    return server.url_of(name)


@pytest.mark.parametrize("commit", ["dfcd785", "d3fde7e", *RELEASED[1:]])
def test_tables_of_an_earlier_version(url: str, tmp_path: Path, commit: str) -> None:
    """Whoever opens them at the same time can put jobs, and finds those that are there and the tables that were not."""
    run_released(commit, PUT, url, folder=tmp_path)
    gate = threading.Barrier(5)

    def put(number: int) -> int:
        with Queue(url) as queue:
            gate.wait()
            return queue.put(number)

    with ThreadPoolExecutor(5) as pool:
        assert len(set(pool.map(put, range(5)))) == 5
    with Queue(url) as queue:
        assert queue.stats().dead == 1
        waiting = drained(queue)
        assert (waiting[:2], sorted(waiting[2:])) == (["first", "second"], [*range(5)])
        with queue._database.transaction() as connection:
            assert metadata.tables.keys() <= set(inspect(connection).get_table_names())


CLAIM = """
import sys
from politics.jobs import Queue

print(Queue(sys.argv[1]).claim(0))
"""


def test_values_that_an_earlier_worker_does_not_know(url: str, tmp_path: Path) -> None:
    """It refuses the job, and does not do it with other data. A newer worker does it when somebody retries it."""
    with Queue(url) as queue:
        job = queue.put(day := date(2030, 1, 2))
        assert b"None" in run_released("f83f0f4", CLAIM, url, folder=tmp_path)
        assert queue.status(job).state == "dead"
        assert JobAdmin(queue._database).retry(job)
        assert drained(queue) == [day]


def lack_tables(url: str, *names: str) -> None:
    """Make a database that has a job, and lacks these tables, as after an early version."""
    with Queue(url) as queue:
        queue.put("first")
        with queue._database.transaction() as connection:
            for name in names:
                connection.execute(text(f"DROP TABLE {name}"))


DIE = """
import os, signal, sys
from sqlalchemy import event
from politics.jobs import Queue
from politics.jobs.tables import queues

event.listen(queues, "after_create", lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL))
Queue(sys.argv[1]).size()
"""


def test_whoever_is_killed_between_two_tables_has_made_none(url: str) -> None:
    """The next one makes both, and finds the jobs."""
    lack_tables(url, "politics_queues", "politics_jobs_ticks")
    assert subprocess.run([sys.executable, "-c", DIE, url]).returncode == -signal.SIGKILL
    with Queue(url) as queue:
        with queue._database._connections.use() as connection:
            assert not {"politics_queues", "politics_jobs_ticks"} & {*inspect(connection).get_table_names()}
        assert drained(queue) == ["first"]


@pytest.mark.one_process("jobs")
def test_a_user_who_must_not_make_tables(postgresql: PostgreSQLServer) -> None:
    """It is told which rights it takes. Once an administrator has made them, those to the tables are enough."""
    name = f"user_{uuid.uuid4().hex}"
    postgresql.sql(f"CREATE ROLE {name} LOGIN")
    postgresql.sql(f"CREATE DATABASE {name}")
    lack_tables(owner := postgresql.url_of(name), "politics_queues")
    with Queue(postgresql.url_of(name, name)) as queue:
        with pytest.raises(StoreUnavailable, match="CREATE on their schema while a table is missing") as refused:
            queue.put("second")
        assert refused.value.permanent
        with Queue(owner) as administrator:
            administrator.size()
        tables = "politics_jobs, politics_queues, politics_jobs_about, politics_jobs_ticks"
        postgresql.sql(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO {name}", name)
        postgresql.sql(f"GRANT USAGE ON SEQUENCE politics_jobs_id_seq TO {name}", name)
        queue.put("second")
        assert drained(queue) == ["first", "second"]
