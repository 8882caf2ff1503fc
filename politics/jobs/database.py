"""The database behind a queue: SQLite on one machine, PostgreSQL or MySQL for many, through SQLAlchemy Core."""

from __future__ import annotations

import contextlib
import functools
import random
import socket
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

from sqlalchemy import (
    Connection,
    Double,
    Executable,
    Table,
    Text,
    bindparam,
    create_mock_engine,
    exc,
    func,
    inspect,
    select,
)
from sqlalchemy.dialects import mysql, postgresql, sqlite
from sqlalchemy.sql.elements import ColumnElement

from election.errors import BadStoreURL, StoreUnavailable, StoreUnusable
from election.stores import describe_url_error, redacted
from election.stores.install_hints import install_command
from election.stores.placeholders import check_path
from election.stores.sqlite.register import check_sqlite_version
from election.stores.urls import split_url, strip_quotes
from politics.jobs.error_hints import explained
from politics.jobs.server_pool import DatabaseServer
from politics.jobs.sqlite import BUSY, STEADY, SQLiteFile
from politics.jobs.statements import Change, Prepared, changed
from politics.jobs.tables import VERSION, about, metadata
from politics.jobs.user_connection import DjangoConnection, Lent, check_file, check_server, connection_of

__all__ = ["Change", "Database", "Prepared"]

T = TypeVar("T")

EXAMPLES = "sqlite:////var/lib/app/jobs.db, postgresql://user@10.0.0.5/app or mysql://user@10.0.0.5/app"


class _Undone(StoreUnavailable):
    """Nothing has been changed, since another transaction was first. The next try may succeed."""


class Database:
    """One database for any number of queues. Threads may share it; a forked child makes connections of its own.

    It has two clocks, and each is compared only with itself. No clock of a worker matters.

    - `now` is the time of day. It is for jobs that are to run at some time. If somebody sets it, they move with it.
    - `steady` is for holds. On SQLite it is the machine's monotonic clock, which nobody can set. It begins anew when
      the machine restarts: a hold that was made in its future is from before, and has run out. Servers have no
      such clock, so there `steady` is their time of day. If that is set forward, holds run out early, and jobs that run
      then may run twice. If it is set back, the jobs of workers that die wait for so much longer.

    Args:
        url: `sqlite:///path`, `postgresql://…` or `mysql://…`.
        create: whether to make missing tables, and a missing SQLite file.

    Raises:
        BadStoreURL: the URL names no database for jobs, or its library is missing.
    """

    now: ColumnElement[float]
    steady: ColumnElement[float]

    def __init__(self, url: str, *, create: bool = True) -> None:
        self.url, self._create, self._whole_url = redacted(url), create, url
        text = strip_quotes(url) if isinstance(url, str) else ""
        # SQLAlchemy names the driver after it, as in postgresql+psycopg.
        kind = text.partition(":")[0].partition("+")[0].strip().lower()
        self.on_postgresql = kind in ("postgresql", "postgres")
        self.on_mysql = kind in ("mysql", "mariadb")
        self._connections: SQLiteFile | DatabaseServer
        try:
            if self.on_postgresql:
                from politics.jobs.postgresql import PostgreSQLServer  # here, since it imports psycopg

                self._connections = PostgreSQLServer(split_url(text))
                self.now = self.steady = func.extract("epoch", func.statement_timestamp()).cast(Double)
            elif self.on_mysql:
                from politics.jobs.mysql import NOW, MySQLServer

                self._connections, self.now, self.steady = MySQLServer(split_url(text)), NOW, NOW
            elif kind == "sqlite" and len((parts := urlsplit(text)).path) > 1 and not (parts.netloc or parts.query):
                check_sqlite_version()
                check_path(parts.path[1:])
                path = Path(f"{parts.path[1:]}#{parts.fragment}".removesuffix("#")).expanduser().absolute()
                self._connections, self._whole_url = SQLiteFile(path, create), f"sqlite:///{path}"
                self.now = bindparam("now", callable_=lambda: time.time(), type_=Double)
                self.steady = getattr(func, STEADY)(type_=Double)
            else:
                raise BadStoreURL(f"{self.url!r} is no database for jobs: try {EXAMPLES}")
        except BadStoreURL:
            raise
        except ValueError as error:
            raise BadStoreURL(f"{self.url!r} cannot be used: {describe_url_error(url, error)}") from None
        except ImportError as error:
            needed = install_command("mysql" if self.on_mysql else "postgresql")
            raise BadStoreURL(f"{self.url!r} needs a library: {needed} ({error})") from error
        self.returning = self.on_postgresql or not (self.on_mysql or sqlite3.sqlite_version_info < (3, 35))
        """Whether the database knows `RETURNING`."""
        self.on_server = isinstance(self._connections, DatabaseServer)
        self._ready: object = self  # the `place` whose tables are there; at first this is none
        self.worked = False
        """Whether a change has ever succeeded here."""
        self.crew = ""
        """Tells the processes of one `politics work` from those of others. In two containers, or in one that was
        started again, they may have the same host name and the same numbers."""
        self._tell = Prepared(select(func.pg_notify("politics_jobs", bindparam("queue", type_=Text))))

    def __reduce__(self) -> tuple[Callable[[str], Database], tuple[str]]:
        """Pickle the URL alone: another process makes connections of its own."""
        return functools.partial(Database, create=self._create), (self._whole_url,)

    def holder(self, process: int) -> str:
        """Return the name under which a process of this machine holds jobs. Operators see it."""
        return f"{socket.gethostname()}{self.crew}:{process}"

    def insert(self, table: Table) -> Any:
        """Return an insertion into this table, for `once` and `upsert`."""
        return (postgresql if self.on_postgresql else mysql if self.on_mysql else sqlite).insert(table)

    def once(self, row: Any) -> Any:
        """Return the insertion of a job that changes nothing if there is such a job. MySQL returns the id of that."""
        if self.on_mysql:
            return row.on_duplicate_key_update(id=func.last_insert_id(row.table.c.id))
        return row.on_conflict_do_nothing()

    def upsert(self, row: Any, **changes: Any) -> Any:
        """Return the insertion that makes these changes if there is a row with the same primary key."""
        if self.on_mysql:
            return row.on_duplicate_key_update(**changes)
        return row.on_conflict_do_update(index_elements=row.table.primary_key.columns, set_=changes)

    def hurrying(self, seconds: float) -> AbstractContextManager[None]:
        """Let this thread have its answers in so many seconds if possible, also if a connection is dead."""
        return (
            self._connections.hurrying(seconds)
            if isinstance(self._connections, DatabaseServer)
            else contextlib.nullcontext()
        )

    @contextlib.contextmanager
    def _connected(self) -> Iterator[Connection]:
        """Lend a connection to this thread, once the tables are there."""
        with self._translated(), self._connections.use() as connection:
            if self._ready != self._connections.place:
                self._prepare(connection)
                self._ready = self._connections.place
            yield connection

    def _prepare(self, connection: Connection) -> None:
        """Make the missing tables. A database of an early version has some of them already."""
        if self.on_server:  # a pooler that lends a connection for one statement refuses this, and then all the rest
            self._connections.begin(connection)
            connection.exec_driver_sql("COMMIT")
        there = inspect(connection)
        known = self._refuse_later(connection) if there.has_table(about.name) else None
        if not (known or self._create):
            raise StoreUnusable(f"{self.url}: no jobs have ever been put there")
        if self._create and not (known and all(map(there.has_table, metadata.tables))):
            with self._transaction(connection):
                self._connections.make_tables(connection)
                if self._refuse_later(connection) is None:
                    connection.execute(self.upsert(self.insert(about).values(version=VERSION), version=VERSION))

    def _refuse_later(self, connection: Connection) -> int | None:
        """Return the version of the tables, or None if there is none. Raise StoreUnusable if it is later than ours."""
        found = connection.execute(select(func.max(about.c.version))).scalar()
        if found and found > VERSION:
            known = f"this program knows {VERSION}: upgrade politics"
            raise StoreUnusable(f"{self.url}: the tables for jobs are of version {found}, and {known}")
        return found

    def lent(self, on: Lent) -> Connection | DjangoConnection:
        """Return the connection of yours that `on` is or has, once the tables are there."""
        mine = connection_of(on)
        if not isinstance(mine, Connection):
            mine.ensure_connection()
        if isinstance(self._connections, SQLiteFile):
            check_file(mine, self._connections.path)
        else:
            check_server(mine, "sqlite", *(["postgresql"] if self.on_mysql else ["mysql", "mariadb"]))
        if self._ready != self._connections.place:
            if self.on_server:
                with self._connected():
                    pass
            else:
                _make_in(mine.exec_driver_sql if isinstance(mine, Connection) else mine.connection.execute)
        return mine

    def run(
        self,
        statement: Executable | Prepared | Change,
        values: Mapping[str, Any] | None = None,
        on: Lent | None = None,
        *,
        safe: bool = True,
    ) -> Any:
        """Run one statement in a transaction of its own; return all rows, or how many rows it changed.

        An insertion returns the id of the new row, also where the database has no `RETURNING`.

        Args:
            statement: what to do.
            values: its parameters.
            on: a connection of yours to the same database; then the statement is part of its transaction. Django's
                takes only what is `Prepared`.
            safe: whether the change must survive a loss of power. If not, SQLite does not wait for the disk: workers
                that know of the change end with the same machine. PostgreSQL always waits, since workers run elsewhere.

        Raises:
            StoreUnavailable: the database did not answer, or refused. It may have done the statement.
            StoreUnusable: the tables are of a newer version, or missing.
        """
        if on is not None:
            mine = self.lent(on)
            if isinstance(mine, Connection):
                plain: Any = statement.statement if isinstance(statement, Prepared) else statement
                return _outcome(mine.execute(plain, values))
            assert isinstance(statement, Prepared)
            return statement.run(mine.connection, self._connections.dialect, values or {}, _execute)
        if isinstance(statement, Change) and self.returning:
            statement = statement.whole
        found = self._repeated(lambda: self._run(statement, values or {}))
        if not statement.is_select:
            if safe:
                self._sync()
            if found or not isinstance(statement, Change):  # which finds nothing also if we must not change anything
                self.worked = True
        return found

    def _run(self, statement: Any, values: Mapping[str, Any]) -> Any:
        with self._connected() as connection:
            if isinstance(statement, Prepared):
                driver = connection.connection.driver_connection
                with self._committing(connection, writes=not statement.is_select):
                    return statement.run(driver, connection.dialect, values, self._connections.execute)
            if isinstance(statement, Change):
                with self._transaction(connection):
                    return statement.run(connection, values)
            writes = not statement.is_select
            with self._transaction(connection, writes=writes) if self.on_server else contextlib.nullcontext():
                return _outcome(connection.execute(statement, values))

    def _repeated(self, work: Callable[[], T]) -> T:
        """Do a transaction again if the database has undone it in favour of another: then nothing of it is there."""
        end = time.monotonic() + BUSY
        while True:
            try:
                return work()
            except _Undone:
                if time.monotonic() > end:
                    raise
            time.sleep(random.uniform(0.0, 0.05))

    def together(self, work: Callable[[Connection], T]) -> T:
        """Do work in one transaction, and return what it returns. It may be called again. Raises as `run` does."""

        def once() -> T:
            with self.transaction() as connection:
                return work(connection)

        return self._repeated(once)

    @contextlib.contextmanager
    def transaction(self) -> Iterator[Connection]:
        """Commit at the end of the block, or undo everything if it raises. Raises as `run` does."""
        with self._connected() as connection, self._transaction(connection):
            yield connection
        self._sync()

    @contextlib.contextmanager
    def _transaction(self, connection: Connection, *, writes: bool = True) -> Iterator[None]:
        # Our connections commit each statement by itself, since most changes are a single one. So we begin and commit
        # here. After an error the connection is closed, which undoes the transaction.
        self._connections.begin(connection)
        yield
        with self._committing(connection, writes=writes):
            connection.exec_driver_sql("COMMIT")

    def _committing(self, connection: Connection, *, writes: bool) -> AbstractContextManager[None]:
        if writes and isinstance(self._connections, DatabaseServer):
            return self._connections.committing(connection)
        return contextlib.nullcontext()

    def _sync(self) -> None:
        if isinstance(self._connections, SQLiteFile):  # a server has written to the disk what it has committed
            with self._translated():
                self._connections.sync()

    @contextlib.contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except (exc.DBAPIError, self._connections.errors, OSError) as error:
            cause = getattr(error, "orig", None) or error
            text, permanent = explained(cause)
            kind = _Undone if self._connections.has_undone(cause) else StoreUnavailable
            raise kind(f"{self.url}: {text}", permanent=permanent) from error

    def tell(self, queue: str, on: Lent | None = None) -> None:
        """Notify idle workers that a queue has changed. On SQLite they notice that the file has changed.

        This is a transaction of its own, unless you pass `on`. PostgreSQL commits transactions that notify one by one,
        each with its own write to the disk. If we die before the notification, idle workers find the job at their next
        look.
        """
        if self.on_postgresql:
            self.run(self._tell, {"queue": queue}, on)

    def changes(self, stop: threading.Event) -> Iterator[None]:
        """Yield once when we listen, and then whenever a queue may have changed, until `stop` is set.

        Raises:
            StoreUnavailable, StoreUnusable: as for `run`.
        """
        with self._translated():
            yield from self._connections.changes(stop)

    def close(self) -> None:
        """Close the connections of this process."""
        self._connections.close()


def _make_in(execute: Callable[[str], Any]) -> None:
    """Make the tables in your transaction if they are missing: it may have locked the SQLite file for all others."""
    if not execute("SELECT 1 FROM sqlite_master WHERE name = 'politics_jobs'").fetchone():
        known = sqlite.dialect()
        engine = create_mock_engine("sqlite://", lambda each, *_, **__: execute(str(each.compile(dialect=known))))
        metadata.create_all(engine, checkfirst=False)


def _execute(driver: Any, sql: str, values: Mapping[str, Any]) -> Any:
    cursor = driver.cursor()
    cursor.execute(sql, values)
    return cursor


def _outcome(result: Any) -> Any:
    if result.returns_rows:
        return result.all()
    return changed(result) if result.is_insert else result.rowcount
