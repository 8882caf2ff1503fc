"""Every kind of connection that an application may hold, behind one blocking interface. Needs the dev extra."""

import asyncio
import contextlib
import functools
import re
import sqlite3
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from typing import Any
from unittest import mock

import asyncpg
import psycopg
import pymysql
import pytest
from sqlalchemy import URL, Update, create_engine, inspect, text, update
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker
from sqlalchemy.pool import NullPool

from election import BadPolicy, FenceGuard


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


BLOCKING_DRIVERS = {"postgresql": "psycopg", "mysql": "pymysql", "sqlite": "pysqlite"}
ASYNC_DRIVERS = {"postgresql": "asyncpg", "mysql": "aiomysql", "sqlite": "aiosqlite"}


@dataclass(frozen=True)
class Database:
    """An application's database. On SQLite, `name` is the path, and no connection waits for a lock."""

    dialect: str
    name: str
    port: int | None = None

    @property
    def user(self) -> str:
        return "postgres" if self.dialect == "postgresql" else "root"

    def url(self, driver: str = "") -> str:
        scheme = f"{self.dialect}+{driver}" if driver else self.dialect
        if self.dialect == "sqlite":
            return f"{scheme}:///{self.name}?timeout=0"
        return str(URL.create(scheme, self.user, host="127.0.0.1", port=self.port, database=self.name))

    def connect(self, *, autocommit: bool = False) -> Any:
        if self.dialect == "sqlite":
            return sqlite3.connect(self.name, timeout=0, isolation_level=None if autocommit else "")
        if self.dialect == "postgresql":
            return psycopg.connect(self.url(), autocommit=autocommit)
        where = {"host": "127.0.0.1", "port": self.port, "user": self.user, "database": self.name}
        return pymysql.connect(**where, autocommit=autocommit, ssl_disabled=True)

    def engine(self, *, autocommit: bool = False) -> Any:
        arguments = {"ssl_disabled": True} if self.dialect == "mysql" else {}  # TLS makes connecting slow
        return create_engine(self.url(BLOCKING_DRIVERS[self.dialect]), connect_args=arguments, **_options(autocommit))

    def async_engine(self, driver: str = "", *, autocommit: bool = False) -> Any:
        return create_async_engine(self.url(driver or ASYNC_DRIVERS[self.dialect]), **_options(autocommit))


def _options(autocommit: bool) -> dict[str, Any]:
    return {"poolclass": NullPool} | ({"isolation_level": "AUTOCOMMIT"} if autocommit else {})


@contextlib.contextmanager
def django_configured(database: Database) -> Iterator[None]:
    """Import Django, with this as its default database.

    The product behaves differently once Django is imported, so it is unloaded afterwards. No test file may import it
    at the top.
    """
    entry: dict[str, Any] = {"ENGINE": "django.db.backends.sqlite3", "NAME": database.name, "OPTIONS": {"timeout": 0}}
    if database.dialect != "sqlite":
        entry["ENGINE"] = f"django.db.backends.{database.dialect}"
        entry["OPTIONS"] = {"ssl_disabled": True} if database.dialect == "mysql" else {}
        entry |= {"HOST": "127.0.0.1", "PORT": database.port, "USER": database.user}
    # Django imports submodules of MySQLdb too. Without their aliases, Python would load copies into PyMySQL.
    for name in _modules_of("pymysql"):
        sys.modules[name.replace("pymysql", "MySQLdb")] = sys.modules[name]
    try:
        with mock.patch.dict(sqlite3.adapters), mock.patch.dict(sqlite3.converters):  # Django adds its own
            from django.apps import apps
            from django.conf import settings

            settings.configure(DATABASES={"default": entry}, LOGGING_CONFIG=None)
            apps.populate([])
            yield
    finally:
        for name in _modules_of("django", "MySQLdb"):
            del sys.modules[name]


def _modules_of(*packages: str) -> list[str]:
    return [name for name in list(sys.modules) if name.partition(".")[0] in packages]


@dataclass
class Client:
    """An open connection: what the application passes to a guard, and how it runs a statement of its own."""

    connection: Any
    execute: Callable[[str], Any]

    def prepare(self, guard: FenceGuard) -> None:
        guard.prepare(self.connection)

    def check(self, guard: FenceGuard, fence: int) -> None:
        guard.check(self.connection, fence)


@dataclass
class AsyncClient(Client):
    run: Callable[[Any], Any]

    def prepare(self, guard: FenceGuard) -> None:
        self.run(guard.aprepare(self.connection))

    def check(self, guard: FenceGuard, fence: int) -> None:
        self.run(guard.acheck(self.connection, fence))


class RunSyncClient(AsyncClient):
    def prepare(self, guard: FenceGuard) -> None:
        self.run(self.connection.run_sync(guard.prepare))

    def check(self, guard: FenceGuard, fence: int) -> None:
        self.run(self.connection.run_sync(guard.check, fence))


# Each function below opens one kind of connection, in one of these modes:
#   "transaction"  commits at the end of the block, or rolls back on an error
#   "idle"         neither begins nor commits anything
#   "autocommit"   commits each statement


def _with_cursor(connection: Any, statement: str) -> None:
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(statement)


def _through_sqlalchemy(connection: Any, statement: str) -> Any:
    return connection.execute(text(statement))


@contextlib.contextmanager
def driver(database: Database, mode: str, *, pipeline: bool = False, **attributes: Any) -> Iterator[Client]:
    with contextlib.closing(database.connect(autocommit=mode == "autocommit")) as connection:
        for name, value in attributes.items():
            setattr(connection, name, value)
        with connection.pipeline() if pipeline else contextlib.nullcontext():
            yield Client(connection, functools.partial(_with_cursor, connection))
        if mode == "transaction":
            connection.commit()


@contextlib.contextmanager
def routing_session(database: Database, mode: str) -> Iterator[Client]:
    """It sends reads to another engine, and the guard gets the connection that its own error recommends."""
    writer = database.engine(autocommit=mode == "autocommit")
    reader = database.engine()

    class RoutingSession(Session):
        def get_bind(self, mapper: Any = None, clause: Any = None, **_: Any) -> Any:
            assert mapper is None or mapper.class_ is Order
            return writer if self._flushing or isinstance(clause, Update) else reader

    with RoutingSession() as opened:
        with pytest.raises(BadPolicy) as refusal:
            FenceGuard("any").check(opened, 1)
        (advice,) = re.findall(r"session\.connection\(.*\}\)", str(refusal.value))
        connection = eval(advice, {"session": opened, "Model": Order, "inspect": inspect, "update": update})
        yield Client(connection, lambda statement: opened.execute(text(statement), bind_arguments={"bind": writer}))
        if mode != "autocommit":  # taking the connection has begun a transaction, even in the mode "idle"
            opened.commit()


@contextlib.contextmanager
def sqlalchemy_connection(database: Database, mode: str) -> Iterator[Client]:
    engine = database.engine(autocommit=mode == "autocommit")
    with engine.begin() if mode == "transaction" else engine.connect() as connection:
        yield Client(connection, functools.partial(_through_sqlalchemy, connection))


@contextlib.contextmanager
def session(database: Database, mode: str) -> Iterator[Client]:
    with Session(database.engine(autocommit=mode == "autocommit")) as opened:
        if mode == "transaction":
            opened.begin()
        yield Client(opened, functools.partial(_through_sqlalchemy, opened))
        if mode == "transaction":
            opened.commit()


@contextlib.contextmanager
def scoped(database: Database, mode: str) -> Iterator[Client]:
    registry = scoped_session(sessionmaker(database.engine(autocommit=mode == "autocommit")))
    with contextlib.closing(registry):
        yield Client(registry, functools.partial(_through_sqlalchemy, registry))
        if mode == "transaction":
            registry.commit()


@contextlib.contextmanager
def django_connection(database: Database, mode: str) -> Iterator[Client]:
    """Needs `django_configured`."""
    from django.db import connection, connections, transaction

    try:
        with transaction.atomic() if mode == "transaction" else contextlib.nullcontext():
            yield Client(connection, functools.partial(_with_cursor, connection))
    finally:
        connection.close()
        del connections["default"]


def _blocking(open_async: Callable[..., AsyncIterator[Any]]) -> Callable[..., Any]:
    """Turn an async generator of a connection and its `execute` into a blocking context manager of a `Client`."""

    @contextlib.contextmanager
    def opened(database: Database, mode: str, client: type[AsyncClient] = AsyncClient, **options: Any) -> Any:
        manager = contextlib.asynccontextmanager(open_async)(database, mode, **options)
        with contextlib.closing(asyncio.new_event_loop()) as loop, contextlib.ExitStack() as stack:
            run = loop.run_until_complete
            connection, execute = run(manager.__aenter__())
            stack.push(lambda *error: run(manager.__aexit__(*error)))
            yield client(connection, lambda statement: run(execute(statement)), run)

    return opened


@_blocking
async def async_session(database: Database, mode: str, driver: str = "") -> AsyncIterator[Any]:
    async with AsyncSession(database.async_engine(driver, autocommit=mode == "autocommit")) as opened:
        yield opened, functools.partial(_through_sqlalchemy, opened)
        if mode == "transaction":
            await opened.commit()


@_blocking
async def async_connection(database: Database, mode: str) -> AsyncIterator[Any]:
    async with database.async_engine(autocommit=mode == "autocommit").connect() as connection:
        yield connection, functools.partial(_through_sqlalchemy, connection)
        if mode == "transaction":
            await connection.commit()


@_blocking
async def asyncpg_connection(database: Database, mode: str) -> AsyncIterator[Any]:
    """Its transaction begins with a plain statement."""
    connection = await asyncpg.connect(database.url())
    try:
        if mode == "transaction":
            await connection.execute("BEGIN")
        yield connection, connection.execute
        if mode == "transaction":
            await connection.execute("COMMIT")
    finally:
        await connection.close()


@_blocking
async def asyncpg_pooled(database: Database, mode: str) -> AsyncIterator[Any]:
    async with (
        asyncpg.create_pool(database.url(), min_size=1) as pool,
        pool.acquire() as connection,
        connection.transaction() if mode == "transaction" else contextlib.nullcontext(),
    ):
        yield connection, connection.execute


@_blocking
async def async_psycopg(database: Database, mode: str, pipeline: bool = False, **factories: Any) -> AsyncIterator[Any]:
    """Its rows are single values, as an application may choose."""
    options = {"autocommit": mode == "autocommit", "row_factory": psycopg.rows.scalar_row}
    connection = await psycopg.AsyncConnection.connect(database.url(), **options, **factories)
    try:
        async with connection.pipeline() if pipeline else contextlib.nullcontext():
            yield connection, connection.execute
        if mode == "transaction":
            await connection.commit()
    finally:
        await connection.close()


ON_EVERY_DATABASE = {
    "driver": driver,
    "Connection": sqlalchemy_connection,
    "Session": session,
    "scoped_session": scoped,
    "Django": django_connection,
    "AsyncSession": async_session,
    "AsyncConnection": async_connection,
    "Session in run_sync": functools.partial(async_session, client=RunSyncClient),
    "Connection in run_sync": functools.partial(async_connection, client=RunSyncClient),
}
ONLY_ON_POSTGRESQL = {
    "driver in a pipeline": functools.partial(driver, pipeline=True),
    "driver with factories": functools.partial(
        driver, cursor_factory=psycopg.RawCursor, row_factory=psycopg.rows.scalar_row
    ),
    "routing Session": routing_session,
    "async psycopg with raw cursors": functools.partial(async_psycopg, cursor_factory=psycopg.AsyncRawCursor),
    "AsyncSession on psycopg": functools.partial(async_session, driver="psycopg"),
    "asyncpg": asyncpg_connection,
    "asyncpg from a pool": asyncpg_pooled,
    "async psycopg": async_psycopg,
    "async psycopg in a pipeline": functools.partial(async_psycopg, pipeline=True),
}
KINDS = ON_EVERY_DATABASE | ONLY_ON_POSTGRESQL
