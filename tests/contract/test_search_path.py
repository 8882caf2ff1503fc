"""Leases and job queues stay in their schema, behind poolers that reject, drop or leak a search path."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
import sqlalchemy

from election.stores.postgresql.search_path import SearchPath
from politics.jobs import BadJob, Queue
from tests.released import run_released
from tests.support.queues import create_our_tables, queue_error
from tests.support.registers import client, permanent_error
from tests.support.servers.pgbouncer import PgBouncer
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import SOON

pytestmark = pytest.mark.xdist_group("postgresql")

behind_a_dropping_pooler = pytest.mark.parametrize("pooled", ["drops"], indirect=True)
Schemas = Callable[[], set[str]]


@pytest.fixture(params=["rejects", "drops"])
def pooled(request: pytest.FixtureRequest, postgresql: PostgreSQLServer, database: str) -> Iterator[str]:
    """The URL of a database with the schema `billing`, through a pooler that rejects or drops libpq's `options`."""
    postgresql.sql("CREATE SCHEMA billing", database)
    with PgBouncer(postgresql, drops_options=request.param == "drops") as pooler:
        yield f"postgresql://postgres@127.0.0.1:{pooler.port}/{database}?timeout={SOON:g}"


@pytest.fixture
def schemas(postgresql: PostgreSQLServer, database: str) -> Schemas:
    """A function that returns the schemas that hold our tables."""
    query = "SELECT schemaname FROM pg_tables WHERE tablename LIKE 'politics%'"
    return lambda: {name for (name,) in postgresql.sql(query, database)}


def test_lost_schema_is_refused_before_any_write(pooled: str, schemas: Schemas) -> None:
    for option in ("schema=billing", "options=-c%20search_path%3Dbilling,public", "options=--search-path%3Dbilling"):
        assert "pooler" in permanent_error(f"{pooled}&{option}")
        assert "pooler" in queue_error(f"{pooled}&{option}")
    assert schemas() == set()


def test_harmless_markers_work(pooled: str, schemas: Schemas) -> None:
    create_our_tables(f"{pooled}&schema=public&supa=base-pooler.x&pgbouncer=true")
    assert schemas() == {"public"}


def test_schema_works_once_the_role_has_it(
    pooled: str, schemas: Schemas, postgresql: PostgreSQLServer, database: str
) -> None:
    postgresql.sql(f"ALTER ROLE postgres IN DATABASE {database} SET search_path = billing, public")
    create_our_tables(f"{pooled}&schema=billing")
    assert "pooler" in permanent_error(f"{pooled}&schema=public")
    assert schemas() == {"billing"}
    create_our_tables(f"{postgresql.url_of(database)}&schema=public")
    assert schemas() == {"billing", "public"}


def test_search_path_that_another_client_leaks_has_no_effect(pooled: str) -> None:
    with client(f"{pooled}&schema=public") as register, Queue(f"{pooled}&schema=public") as queue:
        version = register.swap("a", b"", None)
        queue.put(1)
        with contextlib.closing(psycopg.connect(pooled.partition("?")[0], autocommit=True)) as other:
            other.execute("SET search_path = billing")  # PgBouncer hands out the last used session first
        assert register.version("a") == version
        assert queue.size() == 1


WRITE_A_CELL_AND_A_JOB = """
import sys
from election import open_register
from politics.jobs import Queue
open_register(sys.argv[1]).swap("old", b"1", None)
Queue(sys.argv[1]).put("old")
"""


@behind_a_dropping_pooler
def test_data_that_a_release_wrote_to_public_is_named_and_reachable(
    pooled: str, postgresql: PostgreSQLServer, database: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    run_released("0.5.0", WRITE_A_CELL_AND_A_JOB, f"{pooled}&schema=billing", folder=tmp_path)
    assert "public.politics_cells" in permanent_error(f"{pooled}&schema=billing")
    assert "public.politics_jobs" in queue_error(f"{pooled}&schema=billing")
    with client(pooled) as register, Queue(pooled) as queue:
        assert register.read("old") is not None
        assert queue.size() == 1

    create_our_tables(f"{postgresql.url_of(database)}&schema=billing")
    for table in ("politics_cells", "politics_jobs"):
        assert any(table in message and "public" in message for message in caplog.messages)
    assert "billing.politics_jobs" in queue_error(f"{pooled}&schema=billing")


@behind_a_dropping_pooler
def test_user_connection_must_have_the_schema(pooled: str, postgresql: PostgreSQLServer, database: str) -> None:
    create_our_tables(pooled)
    url = pooled.partition("?")[0].replace("postgresql:", "postgresql+psycopg:")
    engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
    with Queue(f"{postgresql.url_of(database)}&schema=billing") as queue:
        with engine.begin() as connection:
            with pytest.raises(BadJob, match="search_path"):
                queue.put(1, on=connection)
            connection.exec_driver_sql("SET LOCAL search_path = billing")
            queue.put(1, on=connection)
        assert queue.size() == 1


def leak(url: str, path: str) -> None:
    """Leave a search path in the session that PgBouncer hands out next."""
    with contextlib.closing(psycopg.connect(url.partition("?")[0], autocommit=True)) as other:
        other.execute(f"SET search_path = {path}")


@behind_a_dropping_pooler
def test_no_table_is_created_where_a_leaked_path_leads(pooled: str, schemas: Schemas) -> None:
    leak(pooled, "billing, public")
    assert "schema=billing" in permanent_error(pooled)
    assert "schema=billing" in queue_error(pooled)
    assert schemas() == set()

    leak(pooled, "DEFAULT")
    create_our_tables(pooled)
    leak(pooled, "billing")
    assert "SET" in permanent_error(pooled)
    assert "SET" in queue_error(pooled)
    assert schemas() == {"public"}


@behind_a_dropping_pooler
def test_missing_job_table_joins_the_others_despite_a_leaked_path(
    pooled: str, schemas: Schemas, postgresql: PostgreSQLServer, database: str
) -> None:
    create_our_tables(pooled)
    postgresql.sql("DROP TABLE politics_queues", database)
    leak(pooled, "billing, public")
    with client(pooled) as register, Queue(pooled) as queue:
        assert register.read("a") is not None
        queue.put(1)
    assert schemas() == {"public"}
    assert postgresql.sql("SELECT count(*) FROM public.politics_queues", database) == [(0,)]


@behind_a_dropping_pooler
def test_path_that_leaks_after_connecting_does_not_attract_the_tables(
    pooled: str, schemas: Schemas, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = SearchPath.connect

    def connect_then_leak(self: SearchPath, open_connection: Any) -> Any:
        leak(pooled, "DEFAULT")
        connection = connect(self, open_connection)
        leak(pooled, "billing, public")
        return connection

    monkeypatch.setattr(SearchPath, "connect", connect_then_leak)
    create_our_tables(pooled)
    assert schemas() == {"public"}


def test_tables_that_a_release_created_under_connect_query_are_shared(
    postgresql: PostgreSQLServer, database: str, schemas: Schemas, tmp_path: Path
) -> None:
    postgresql.sql("CREATE SCHEMA billing", database)
    with PgBouncer(postgresql, connect_query="SET search_path = billing") as pooler:
        url = f"postgresql://postgres@127.0.0.1:{pooler.port}/{database}?timeout={SOON:g}"
        assert "schema=billing" in permanent_error(url)
        run_released("0.5.0", WRITE_A_CELL_AND_A_JOB, url, folder=tmp_path)
        for same in (url, f"{url}&schema=billing"):
            with client(same) as register, Queue(same) as queue:
                assert register.read("old") is not None
                assert queue.size() == 1
    assert schemas() == {"billing"}


@behind_a_dropping_pooler
def test_leaked_path_that_selects_one_of_several_tables_is_reported(
    pooled: str, postgresql: PostgreSQLServer, database: str, caplog: pytest.LogCaptureFixture
) -> None:
    create_our_tables(pooled)
    create_our_tables(f"{postgresql.url_of(database)}&schema=billing")
    leak(pooled, "billing, public")
    with client(pooled) as register:
        assert register.read("a") is not None
    assert any("split" in message for message in caplog.messages)


def test_schema_from_pgoptions_is_blamed_on_that_variable(pooled: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("PGOPTIONS", "-c search_path=billing")
        for error in (permanent_error(pooled), queue_error(pooled)):
            assert "$PGOPTIONS" in error
            assert "URL" not in error
        create_our_tables(f"{pooled}&schema=public")


@pytest.mark.parametrize("pooled", ["rejects"], indirect=True)
def test_other_rejected_options_are_blamed_on_their_source(pooled: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("PGOPTIONS", "-c work_mem=8MB")
        for error_of in (permanent_error, queue_error):
            assert "$PGOPTIONS" in error_of(pooled)
            assert "$PGOPTIONS" not in error_of(f"{pooled}&options=-cwork_mem%3D8MB")
