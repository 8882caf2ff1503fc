"""Queues on all databases: a file of the test's own, and real servers that all tests share."""

import contextlib
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from politics.jobs import Queue
from tests.support.old_sqlite import old_sqlite
from tests.support.servers.mysql import MySQLServer
from tests.support.servers.pgbouncer import PgBouncer
from tests.support.servers.postgresql import PostgreSQLServer

__all__ = ["old_sqlite"]

ON_POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.one_process("jobs"))
"""One process of tests starts the server, for all its tests."""
THROUGH_PGBOUNCER = pytest.param("pgbouncer", marks=pytest.mark.one_process("jobs"))
ON_MYSQL = pytest.param("mysql", marks=pytest.mark.one_process("jobs in mysql"))
Make = Callable[..., Queue]


@pytest.fixture(scope="package")
def postgresql() -> Iterator[PostgreSQLServer]:
    """The server. It may be restarted: it keeps what it has."""
    with PostgreSQLServer() as server:
        yield server


@pytest.fixture(scope="package")
def pgbouncer(postgresql: PostgreSQLServer) -> Iterator[PgBouncer]:
    """A pooler before it, which lends its sessions for one transaction."""
    with PgBouncer(postgresql) as pooler:
        yield pooler


@pytest.fixture(scope="package")
def mysql() -> Iterator[MySQLServer]:
    """A MariaDB. It may be restarted, too."""
    with MySQLServer() as server:
        yield server


@pytest.fixture(params=["sqlite", "old sqlite", ON_POSTGRESQL, THROUGH_PGBOUNCER, ON_MYSQL])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Where the jobs are."""
    if "sqlite" in request.param:
        if request.param.startswith("old"):
            request.getfixturevalue("old_sqlite")
        return f"sqlite:///{tmp_path}/jobs.db"
    server: PostgreSQLServer | PgBouncer | MySQLServer = request.getfixturevalue(request.param)
    return server.url


@pytest.fixture(params=["sqlite", ON_POSTGRESQL, ON_MYSQL])
def empty(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """A database of the test's own, in which there are no tables yet."""
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/jobs.db"
    server: PostgreSQLServer | MySQLServer = request.getfixturevalue(request.param)
    server.sql(f"CREATE DATABASE {(name := f'own_{uuid.uuid4().hex}')}")
    return server.url_of(name)


@pytest.fixture
def make(url: str) -> Iterator[Make]:
    """Make clients of one queue that no other test uses; they are closed at the end."""
    name = f"test {uuid.uuid4().hex}"
    with contextlib.ExitStack() as stack:

        def made(**options: Any) -> Queue:
            return stack.enter_context(Queue(url, **{"name": name} | options))

        yield made


@pytest.fixture
def queue(make: Make) -> Queue:
    """A queue that gives the jobs of dead workers to others after half a second, and tries failed ones at once."""
    return make(lease=0.5, backoff=0.0)
