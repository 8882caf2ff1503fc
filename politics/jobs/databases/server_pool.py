"""A small pool of connections to a database server, shared by all threads.

Threads get connections in the order in which they asked. SQLAlchemy's `QueuePool` lets a busy thread take back the
connection that it has just returned, so with more threads than connections, some starve until they time out.
"""

import abc
import contextlib
import functools
import math
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from sqlalchemy import Connection, create_engine
from sqlalchemy.engine import Dialect
from sqlalchemy.pool import NullPool

from election.runtime.driver_calls import DriverCall
from election.runtime.forks import ProcessLocal
from election.runtime.signals import is_from_signal_handler
from election.stores.connections.credentials import pop_login_source
from election.stores.connections.idle_connection import is_readable
from politics.jobs.databases.fair_semaphore import FairSemaphore

LOCK_TIMEOUT_SECONDS = 10.0
"""How long to wait for a lock held by another client, or for a connection."""
TRANSACTION_TIMEOUT_SECONDS = 60.0
"""The timeout for slow work, such as admin queries and bulk changes."""
PROBE_AFTER_IDLE_SECONDS = 0.02
"""A connection that has been idle for this long is probed before use."""
PROBE_TIMEOUT_SECONDS = 2.0
MIN_CONNECT_SECONDS = 3.0
"""The time that connecting always gets, even if the caller's deadline is sooner."""
DEFAULT_POOL_SIZE = 5
"""The default pool size, excluding connections that listen for notifications. Each call needs one only briefly."""
POLL_SECONDS = 0.5
"""The polling interval when the server cannot send notifications."""


class _Pool:
    """One process's idle connections, each with the time of its last use, and the permits to use a connection."""

    def __init__(self, size: int) -> None:
        self.idle = deque[tuple[Connection, float]]()
        self.permits = FairSemaphore(size)


class DatabaseServer(abc.ABC):
    """Base class for PostgreSQL and MySQL, which owns the connection pool.

    A connection can die silently, for example when a firewall drops it. A statement sent on it would hang with an
    unknown outcome, so idle connections are probed before use.

    Args:
        dialect: the SQLAlchemy URL scheme.
        seconds: the connect timeout.
        options: the URL's query parameters. `connections`, the pool size, and `credential_provider` are removed.

    Raises:
        ValueError: `connections` is not a number.
    """

    identity = ""
    """Tells `Database` when to check its tables again. Unlike `SQLiteFile.identity`, it never changes."""
    selects_schema = False
    """Whether the URL selects a schema, which the user's own connections may not share."""

    def __init__(self, dialect: str, seconds: float, options: dict[str, str]) -> None:
        self._connect_timeout = seconds
        self._logins = pop_login_source(options)
        self.pool_size = int(options.pop("connections", DEFAULT_POOL_SIZE))
        self._pool = ProcessLocal(functools.partial(_Pool, self.pool_size))
        # By default SQLAlchemy rolls back a connection when it is returned, and logs an error if it is dead. That is
        # turned off, because `use` closes a connection after any error.
        self._engine = create_engine(
            f"{dialect}://",
            creator=lambda: self._connect(max(MIN_CONNECT_SECONDS, self._remaining(seconds))),
            poolclass=NullPool,
            pool_reset_on_return=None,
            isolation_level="AUTOCOMMIT",
            paramstyle="pyformat",
        )
        dbapi: Any = self._engine.dialect.loaded_dbapi
        self.errors: type[Exception] = dbapi.Error
        self._deadline = threading.local()  # `connect_deadline` sets its attribute `until`

    @property
    def dialect(self) -> Dialect:
        """The server's dialect, which is complete only after the first connection."""
        return self._engine.dialect

    def owns(self, connection: object) -> bool:
        """Return whether `connection` is from this pool."""
        return isinstance(connection, Connection) and connection.engine is self._engine

    @abc.abstractmethod
    def _connect(self, seconds: float) -> Any:
        """Open a driver connection in autocommit mode."""

    def _socket_of(self, driver: Any) -> Any:
        """Return a connection's socket."""
        return driver

    @abc.abstractmethod
    def _probe(self, driver: Any, seconds: float) -> None:
        """Send a trivial query, and raise unless it returns within `seconds`."""

    @abc.abstractmethod
    def execute(self, driver: Any, sql: str, values: Mapping[str, Any]) -> Any:
        """Run one statement in its own transaction and return the cursor."""

    @abc.abstractmethod
    def begin(self, connection: Connection) -> None:
        """Begin a transaction, which may take longer than a single statement.

        The server rolls it back and closes the connection if we send nothing for `IDLE_TRANSACTION_SECONDS`.
        """

    @abc.abstractmethod
    def lock_rows(self, connection: Connection, query: str, milliseconds: int) -> Sequence[Any] | None:
        """Implement `Database.lock_rows`."""

    def commit(self, connection: Connection) -> None:
        """Commit the transaction that `begin` has started."""
        connection.exec_driver_sql("COMMIT")

    def is_closed(self, connection: Connection) -> bool:
        """Return whether the server has closed a connection on which no response is pending. Sends nothing."""
        return is_readable(self._socket_of(connection.connection.driver_connection))

    @abc.abstractmethod
    def is_disconnect(self, error: BaseException) -> bool:
        """Return whether the error means that the server has closed the connection. A timeout of ours does not."""

    def committing(self, connection: Connection) -> contextlib.AbstractContextManager[None]:
        """Guard the statement that commits a write, on a server whose replicas may accept writes."""
        return contextlib.nullcontext()

    @abc.abstractmethod
    def create_tables(self, connection: Connection) -> None:
        """Create the missing tables. Other processes may be doing so concurrently."""

    @abc.abstractmethod
    def is_conflict(self, error: BaseException) -> bool:
        """Return whether the error means that a conflict rolled back the whole transaction."""

    def changes(self, stop: threading.Event) -> Iterator[None]:
        """Yield once, then whenever a job may have been enqueued, until `stop` is set. By default this polls."""
        yield
        while not stop.wait(POLL_SECONDS):
            yield

    @contextlib.contextmanager
    def connect_deadline(self, seconds: float) -> Iterator[None]:
        """Limit how long this thread waits for a connection inside the block.

        Only connecting is cut short. A statement that has been sent may take effect, so it keeps its full timeout.
        """
        outer = getattr(self._deadline, "until", math.inf)  # blocks nest if `on_dead` calls `claim`
        self._deadline.until = time.monotonic() + seconds
        try:
            yield
        finally:
            self._deadline.until = outer

    def _remaining(self, most: float) -> float:
        """Shorten a timeout of `most` seconds so that it ends by this thread's `connect_deadline`, if there is one."""
        until = getattr(self._deadline, "until", math.inf)
        return min(most, until - time.monotonic())

    @contextlib.contextmanager
    def use(self) -> Iterator[Connection]:
        """Borrow a connection. After an error it is closed, which rolls back any open transaction."""
        pool = self._pool.get()
        timeout = max(MIN_CONNECT_SECONDS, self._remaining(LOCK_TIMEOUT_SECONDS))
        if not pool.permits.acquire(timeout=timeout):
            raise TimeoutError(f"all {self.pool_size} connections are busy. Allow more with ?connections=20")
        try:
            connection = self._take_live_connection(pool.idle) or self._engine.connect()
            try:
                yield connection
            except BaseException:
                _drop(connection)
                raise
            pool.idle.append((connection, time.monotonic()))
        finally:
            pool.permits.release()

    def _take_live_connection(self, idle: deque[tuple[Connection, float]]) -> Connection | None:
        """Take a live connection from `idle`, if there is one. Drop the dead ones that come before it."""
        with contextlib.suppress(IndexError):  # another thread may take the last one just before our `pop`
            while idle:
                connection, since = idle.pop()
                driver: Any = connection.connection.driver_connection
                if time.monotonic() - since < PROBE_AFTER_IDLE_SECONDS:
                    return connection
                try:
                    if not self.is_closed(connection):
                        with DriverCall():
                            self._probe(driver, PROBE_TIMEOUT_SECONDS)
                        return connection
                except (self.errors, OSError) as error:
                    if is_from_signal_handler(error):
                        _drop(connection)
                        raise
                    self._close(idle)  # the others use the same route and have been idle even longer
                except BaseException:  # e.g. Ctrl-C, which may leave the probe's response unread
                    _drop(connection)
                    raise
                _drop(connection)  # the server has closed it, or the probe has failed
        return None

    def _close(self, idle: deque[tuple[Connection, float]]) -> None:
        with contextlib.suppress(IndexError):
            while True:
                _drop(idle.pop()[0])

    def renew_login(self) -> bool:
        """Make the next connection use the credential provider's current login. Return False if there is no provider.

        Raises:
            StoreUnavailable: the provider has failed.
        """
        if not self._logins:
            return False
        self._logins.refresh()
        self.close()
        return True

    def close(self) -> None:
        """Close this process's idle connections."""
        if pool := self._pool.peek():
            self._close(pool.idle)


def _drop(connection: Connection) -> None:
    """Close a possibly dead connection. SQLAlchemy's `close` alone would wait for the server."""
    connection.invalidate()
    connection.close()
