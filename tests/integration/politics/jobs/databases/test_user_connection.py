"""`on=`: enqueueing and completing jobs in the user's own transaction."""

import json
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.engine import make_url
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

from election import StoreUnavailable
from politics.jobs import BadJob, Queue
from tests.integration.politics.jobs.conftest import ON_MYSQL, ON_POSTGRESQL
from tests.support.processes import python
from tests.support.queues import drained, taken

DJANGO = """
import json, sys
from django.conf import settings
settings.configure(DATABASES={"default": json.loads(sys.argv[2])})
from django.db import connection, transaction
from politics.jobs import Queue

with Queue(sys.argv[1]) as queue:
    with transaction.atomic():
        with connection.cursor() as cursor:
            cursor.execute("CREATE TABLE orders (id INTEGER)")
        first = queue.put("first", on=connection)
        assert queue.put("none", key="a", on=connection) == queue.put("none", key="a", on=connection)
    queue.put_many(["second", "third"], on=connection)
    try:
        with transaction.atomic():
            queue.put("undone", on=connection)
            raise KeyError
    except KeyError:
        pass
    done = []
    for job in queue.flush():
        with job, transaction.atomic():
            done.append(job.data)
            job.complete(on=connection)
    print(done, queue.status(first).state, queue.stats().done)
"""


@pytest.mark.parametrize("empty", ["sqlite", ON_POSTGRESQL], indirect=True)
def test_django_transaction(empty: str) -> None:
    url = make_url(empty)
    kind = "sqlite3" if url.drivername == "sqlite" else "postgresql"
    where = {"ENGINE": f"django.db.backends.{kind}", "NAME": url.database, "USER": url.username or ""}
    with python(DJANGO, empty, json.dumps(where | {"HOST": url.host or "", "PORT": url.port or ""})) as program:
        program.line("['first', 'none', 'second', 'third'] done 4")


def test_first_put_creates_the_tables_in_the_users_transaction(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/shop.db"
    with Queue(url) as queue, Session(create_engine(url, poolclass=NullPool)) as session:
        session.execute(text("CREATE TABLE orders (id INTEGER)"))
        session.execute(text("INSERT INTO orders VALUES (1)"))
        queue.put("undone", on=session)
        session.rollback()
        queue.put("kept", on=session)
        session.commit()
        assert drained(queue) == ["kept"]


@pytest.fixture
def short_lock_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("politics.jobs.databases.database.LOCK_TIMEOUT_SECONDS", 0.1)


@pytest.mark.usefixtures("short_lock_timeout")
def test_self_deadlock_on_complete_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    url = f"sqlite:///{tmp_path}/shop.db"
    with Queue(url, lease=1) as queue, create_engine(url, poolclass=NullPool).begin() as connection:
        queue.put("a job")
        with taken(queue):
            connection.execute(text("CREATE TABLE orders (id INTEGER)"))
            connection.execute(text("INSERT INTO orders VALUES (1)"))
    assert "on=connection" in caplog.text


def test_connection_to_another_file_is_rejected(tmp_path: Path) -> None:
    place = f"sqlite:///{tmp_path}"
    (tmp_path / "link.db").symlink_to(tmp_path / "jobs.db")
    with Queue(f"{place}/jobs.db") as queue:
        with (
            create_engine(f"{place}/shop.db", poolclass=NullPool).begin() as other,
            pytest.raises(BadJob, match=r"jobs\.db, .*shop\.db$"),
        ):
            queue.put("lost", on=other)
        with (
            create_engine("sqlite://", poolclass=NullPool).begin() as other,
            pytest.raises(BadJob, match=r"in memory$"),
        ):
            queue.put("lost", on=other)
        with create_engine(f"{place}/link.db", poolclass=NullPool).begin() as same:
            queue.put("found", on=same)
        assert drained(queue) == ["found"]


@pytest.mark.parametrize("empty", [ON_POSTGRESQL, ON_MYSQL], indirect=True)
def test_connection_to_another_database_is_rejected(empty: str) -> None:
    url = make_url(empty.partition("?")[0])
    kind, other = ("postgresql+psycopg", "postgres") if url.drivername == "postgresql" else ("mysql+pymysql", "mysql")
    there, here = (
        create_engine(url.set(drivername=kind, database=each), poolclass=NullPool) for each in (other, url.database)
    )
    with Queue(empty) as queue:
        with there.begin() as wrong, pytest.raises(BadJob, match=f", not to {other}$"):
            queue.put("lost", on=wrong)
        with (
            create_engine("sqlite://", poolclass=NullPool).begin() as file,
            pytest.raises(BadJob, match="not to a sqlite"),
        ):
            queue.put("lost", on=file)
        with here.begin() as same:
            queue.put("found", on=same)
        assert drained(queue) == ["found"]


@pytest.mark.usefixtures("short_lock_timeout")
def test_self_deadlock_on_put_names_the_fix(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/shop.db"
    with Queue(url) as queue:
        queue.put("before")
        with create_engine(url, poolclass=NullPool).begin() as connection:
            connection.execute(text("CREATE TABLE orders (id INTEGER)"))
            connection.execute(text("INSERT INTO orders VALUES (1)"))
            with pytest.raises(StoreUnavailable, match="on=connection"):
                queue.put("blocked")
        queue.put("after")
        assert drained(queue) == ["before", "after"]


def test_object_that_is_not_a_connection_is_rejected(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/shop.db"
    engine: Any = create_engine(url)
    session: Any = AsyncSession()
    with Queue(url) as queue:
        with pytest.raises(BadJob, match=r"^on=Engine\(.*\) must be .* django.db.connection$"):
            queue.put("an order", on=engine)
        with pytest.raises(BadJob, match=r"await session.run_sync\(lambda session: queue.put\(…, on=session\)\)"):
            queue.put("an order", on=session)
