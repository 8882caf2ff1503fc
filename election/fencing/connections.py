"""Runs a `FenceGuard`'s statements in the application's own transaction, whichever library has opened it.

A check on another connection than the write protects nothing, so an argument that leaves any doubt is refused. A mock
or a wrapper counts as a DB-API connection.

Every statement here has `[name]` placeholders, which are filled from keyword arguments.
"""

import contextlib
import functools
import sys
from collections.abc import AsyncIterator, Iterator
from typing import Any, Self

from election.errors import BadPolicy
from election.fencing.drivers import (
    ASYNCPG,
    bind,
    dialect_of,
    imported_classes,
    is_a,
    is_in_transaction,
    is_set_to_autocommit,
    paramstyle_of,
)
from election.runtime.install_hints import check_versions

NO_TRANSACTION = "The check must share a transaction with the side effect. Begin one, or turn off autocommit"

_SESSION = "sqlalchemy.orm.session.Session"
_SQLALCHEMY_CONNECTION = "sqlalchemy.engine.base.Connection"
_DJANGO = ("django.utils.connection.ConnectionProxy", "django.db.backends.base.base.BaseDatabaseWrapper")
_ASYNC_SQLALCHEMY = ("sqlalchemy.ext.asyncio.AsyncSession", "sqlalchemy.ext.asyncio.AsyncConnection")
_ASYNC_PSYCOPG = "psycopg.AsyncConnection"
_UNSUPPORTED_ASYNC = (
    "sqlalchemy.ext.asyncio.async_scoped_session",
    "aiosqlite.Connection",
    "aiomysql.Connection",
    "asyncmy.Connection",
)


class DriverConnection:
    """A DB-API connection."""

    def __init__(self, driver: Any, paramstyle: str | None) -> None:
        self._driver = driver
        self._paramstyle = paramstyle

    @functools.cached_property
    def _native(self) -> Any:
        """The driver's own connection. A wrapper usually reveals it through its cursors."""
        with contextlib.closing(self._driver.cursor()) as cursor:
            found = getattr(cursor, "connection", None)
        return found if dialect_of(found) else self._driver

    @property
    def dialect(self) -> str:
        """The kind of server: "mysql", "postgresql", or anything else for another or an unknown one."""
        return dialect_of(self._native)

    def execute(self, statement: str, *, fetch: bool = False, **values: Any) -> Any:
        """Run a statement, and return its first row or its row count."""
        style = self._paramstyle or paramstyle_of(self._driver)
        with contextlib.closing(self._driver.cursor()) as cursor:
            if is_a(cursor, "psycopg.Cursor"):
                cursor.row_factory = _tuple_row()
            if is_a(cursor, "psycopg.RawCursor"):
                style = "numeric_dollar"
            with self._awaiting_results():
                cursor.execute(*bind(statement, style, values))
            return cursor.fetchone() if fetch else cursor.rowcount

    def _awaiting_results(self) -> Any:
        """In a psycopg pipeline, the row count and transaction status arrive only at the end of a `pipeline` block."""
        if is_a(self._native, "psycopg.Connection") and self._native.pgconn.pipeline_status:
            return self._native.pipeline()
        return contextlib.nullcontext()

    def has_autocommitted(self) -> bool:
        """Return whether the statement that has just run is known to have been committed."""
        is_open = is_in_transaction(self._native)
        return is_set_to_autocommit(self._native) if is_open is None else not is_open

    def joins_on_mysql(self) -> bool:
        """Return whether `transaction` would join one that the application has open on MySQL or MariaDB."""
        return False

    @contextlib.contextmanager
    def transaction(self) -> Iterator[Self]:
        """Yield the connection for `prepare`. Commit at the end of the block, or roll back on an error."""
        try:
            yield self
            self._driver.commit()
        except Exception:
            self._driver.rollback()
            raise


class _DjangoConnection(DriverConnection):
    """`django.db.connection`, or one of `django.db.connections`."""

    def __init__(self, connection: Any, paramstyle: str | None) -> None:
        super().__init__(connection, paramstyle or "format")

    @property
    def dialect(self) -> str:
        return str(self._driver.vendor)

    def _has_open_transaction(self) -> bool:
        autocommit = self._driver.get_autocommit()  # connects, if necessary
        is_open = is_in_transaction(self._driver.connection)
        return not autocommit if is_open is None else is_open

    def has_autocommitted(self) -> bool:
        return not self._has_open_transaction()

    def _must_join(self) -> bool:
        return self._driver.in_atomic_block or self._has_open_transaction()

    def joins_on_mysql(self) -> bool:
        return self.dialect == "mysql" and self._must_join()

    @contextlib.contextmanager
    def transaction(self) -> Iterator[Self]:
        """Like `SQLAlchemyConnection.transaction`."""
        django = self._driver
        if not self._must_join():
            with super().transaction():
                yield self
        elif django.vendor == "postgresql":
            savepoint = django.savepoint()  # `atomic()` takes only an alias, which may lead to another connection
            try:
                yield self
            except Exception:
                django.savepoint_rollback(savepoint)
                raise
            django.savepoint_commit(savepoint)
        else:
            yield self


class SQLAlchemyConnection:
    """A session or a `Connection`, or the blocking side of an async one. It has the methods of `DriverConnection`.

    Statements go through SQLAlchemy, so that it begins a transaction, and discards the connection after a cancellation.
    """

    def __init__(self, given: Any) -> None:
        self._given = given
        self._is_session = is_a(given, _SESSION)

    def _connection(self) -> Any:
        if not self._is_session:
            return self._given
        if not self._given.autobegin and not self._given.in_transaction():
            raise BadPolicy(NO_TRANSACTION)
        return self._given.connection()  # begins the session's transaction, if necessary

    @property
    def dialect(self) -> str:
        source = self._given.get_bind() if self._is_session else self._given
        name: str = source.dialect.name
        return "mysql" if name == "mariadb" else name

    def execute(self, statement: str, *, fetch: bool = False, **values: Any) -> Any:
        connection = self._connection()
        result = connection.exec_driver_sql(*bind(statement, connection.dialect.paramstyle, values))
        return result.first() if fetch else result.rowcount

    def has_autocommitted(self) -> bool:
        connection = self._connection()
        pooled = connection.connection
        is_open = is_in_transaction(pooled.driver_connection)
        if is_open is not None:
            return not is_open
        try:
            return bool(connection.dialect.detect_autocommit_setting(pooled.dbapi_connection))
        except NotImplementedError:  # another package's dialect
            return is_set_to_autocommit(pooled.driver_connection)

    def _is_bound_to_connection(self) -> bool:
        return self._is_session and is_a(self._given.bind, _SQLALCHEMY_CONNECTION)

    def joins_on_mysql(self) -> bool:
        is_open = self._given.in_transaction() or (self._is_bound_to_connection() and self._given.bind.in_transaction())
        return is_open and self.dialect == "mysql"

    @contextlib.contextmanager
    def transaction(self) -> Iterator["SQLAlchemyConnection"]:
        """Yield the connection for `prepare`. Join the open transaction, or else begin and commit one.

        On PostgreSQL an error would abort the application's transaction, so a savepoint is needed. On MySQL,
        `CREATE TABLE` would destroy a savepoint.
        """
        if self._given.in_transaction():
            connection = self._connection()
            needs_savepoint = connection.dialect.name == "postgresql" and not connection.connection.autocommit
            with connection.begin_nested() if needs_savepoint else contextlib.nullcontext():
                yield self
        elif self._is_bound_to_connection():
            # That connection may have a transaction open, which the session's rollback would end.
            with SQLAlchemyConnection(self._given.bind).transaction() as bound:
                yield bound
        else:
            with self._given.begin():
                yield self


class AsyncpgConnection:
    """A connection of asyncpg."""

    def __init__(self, driver: Any) -> None:
        self._driver = driver

    async def execute(self, statement: str) -> None:
        """Run a statement that has no parameters and returns no rows."""
        await self._driver.execute(statement)

    async def first_row(self, statement: str, **values: Any) -> Any:
        """Run a statement, and return its first row or None."""
        statement, parameters = bind(statement, "numeric_dollar", values)
        return await self._driver.fetchrow(statement, *parameters)

    def has_autocommitted(self) -> bool:
        """Return whether the statement that has just run has been committed."""
        return not self._driver.is_in_transaction()

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Join the open transaction in a savepoint, or else begin and commit one."""
        if not self._driver.is_in_transaction():
            async with self._driver.transaction():
                yield
            return
        # asyncpg's own `transaction()` cannot be nested in one that a plain BEGIN has opened.
        await self.execute("SAVEPOINT politics_fence")
        try:
            yield
        except BaseException:  # a cancellation aborts the transaction too
            await self.execute("ROLLBACK TO politics_fence; RELEASE politics_fence")
            raise
        await self.execute("RELEASE politics_fence")


class AsyncPsycopgConnection:
    """An async connection of psycopg. It has the methods of `AsyncpgConnection`."""

    def __init__(self, driver: Any) -> None:
        self._driver = driver

    async def execute(self, statement: str) -> None:
        await self._driver.execute(statement)

    async def first_row(self, statement: str, **values: Any) -> Any:
        async with self._driver.cursor(row_factory=_tuple_row()) as cursor:
            style = "numeric_dollar" if is_a(cursor, "psycopg.AsyncRawCursor") else "format"
            await cursor.execute(*bind(statement, style, values))
            return await cursor.fetchone()

    def has_autocommitted(self) -> bool:
        return not is_in_transaction(self._driver)

    def transaction(self) -> Any:
        return self._driver.transaction()


BlockingConnection = DriverConnection | SQLAlchemyConnection
AsyncDriverConnection = AsyncpgConnection | AsyncPsycopgConnection


def blocking_connection(given: Any, paramstyle: str | None) -> BlockingConnection:
    """Wrap the argument of `check` or `prepare`, or raise `BadPolicy`."""
    if is_a(given, "sqlalchemy.orm.scoping.scoped_session"):
        given = given()  # the current session
    if is_a(given, _SESSION):
        _check_one_bind(given)
        return SQLAlchemyConnection(given)
    if is_a(given, _SQLALCHEMY_CONNECTION):
        return SQLAlchemyConnection(given)
    if is_a(given, *_DJANGO):
        return _DjangoConnection(given, paramstyle)
    if is_a(given, *_ASYNC_SQLALCHEMY, *ASYNCPG, _ASYNC_PSYCOPG, *_UNSUPPORTED_ASYNC):
        raise BadPolicy(f"{type(given).__name__} is async. Use `await guard.acheck(...)` or `aprepare(...)`")

    # A pool or a wrapper may hold the driver's connection.
    pooled = getattr(given, "connection", given)
    driver = getattr(pooled, "driver_connection", given)
    if not callable(getattr(driver, "cursor", None)):  # Django's cursors have such an attribute too
        raise BadPolicy(
            f"Cannot use {type(given).__name__}. Pass the connection or session that makes the write: a DB-API "
            "connection, a SQLAlchemy connection or session, or django.db.connection"
        )
    return DriverConnection(driver, paramstyle)


def is_async_sqlalchemy(given: Any) -> bool:
    """Return whether `given` is an `AsyncSession` or an `AsyncConnection`.

    An `async_scoped_session` does not count. Under `asyncio.wait_for` we may run in another task than the caller, and
    would get another session.
    """
    return isinstance(given, imported_classes(*_ASYNC_SQLALCHEMY))


def async_driver_connection(given: Any) -> AsyncDriverConnection:
    """Wrap an argument of `acheck` or `aprepare` that is not SQLAlchemy's, or raise `BadPolicy`."""
    if is_a(given, *ASYNCPG):
        return AsyncpgConnection(given)
    if is_a(given, _ASYNC_PSYCOPG):
        return AsyncPsycopgConnection(given)
    raise BadPolicy(
        f"Cannot use {type(given).__name__}. Pass the connection or session that makes the write: an AsyncSession, or "
        "an async connection of SQLAlchemy, asyncpg or psycopg. Call a scoped session to get its current session. "
        "With a blocking connection or session, use check() or prepare()"
    )


def _tuple_row() -> Any:
    return sys.modules["psycopg.rows"].tuple_row


def _check_one_bind(session: Any) -> None:
    """Raise `BadPolicy` if the session could send the application's write to another connection than our check."""
    check_versions("jobs")  # that extra has the bound for SQLAlchemy, whose `binds` is new in 2.1
    (session_class,) = imported_classes(_SESSION)
    overrides_get_bind = type(session).get_bind is not vars(session_class)["get_bind"] or "get_bind" in vars(session)
    if overrides_get_bind or session.binds:
        raise BadPolicy(
            "This session can choose a database for each model. Pass the connection of the model that you write: "
            "session.connection(bind_arguments={'mapper': inspect(Model), 'clause': update(Model)}). "
            "With an AsyncSession, await that call. If your get_bind chooses between a writer and a reader, it must "
            "return the writer for that clause"
        )
