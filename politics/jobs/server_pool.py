"""The connections of a `Database` to its server: a few, which all threads share. Idle ones are kept."""

from __future__ import annotations

import abc
import contextlib
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from sqlalchemy import Connection, create_engine
from sqlalchemy.engine import Dialect
from sqlalchemy.pool import NullPool

from election.runtime.forks import fork_detector
from election.stores.idle_connection import is_readable
from politics.jobs.fair_semaphore import Permits

BUSY = 10.0
"""Seconds to wait for another program that has locked what we need, and for a connection to a server."""
SLOW = 60.0
"""Seconds to wait for what may take longer: what operators ask, and what changes many jobs."""
GAP = 0.02
"""Seconds without use after which a connection is not trusted any more."""
PROBE = 2.0
"""Seconds in which a connection that was idle must answer a question before it is used."""
HURRY = 3.0
"""Seconds that a new connection may always take, even if somebody wants to have an answer earlier."""
CONNECTIONS = 5
"""How many connections a `Database` has at most, beside those that wait for news. Each call needs one briefly."""
LOOK = 0.5
"""Seconds between two looks for jobs if the server cannot tell us of them."""


class DatabaseServer(abc.ABC):
    """A database server.

    A connection may be dead without a sign: a firewall has forgotten it, say. Whoever sends a statement there waits for
    long, and does not know whether it was done. So a connection that was idle must answer a question first.

    Args:
        dialect: the scheme of SQLAlchemy's URL.
        seconds: how long to wait for a connection at most.
        options: those of the URL. `connections` is taken out: how many to have at most.

    Raises:
        ValueError: that is no number.
    """

    place = ""

    def __init__(self, dialect: str, seconds: float, options: dict[str, str]) -> None:
        self._seconds, self._most = seconds, int(options.pop("connections", CONNECTIONS))
        self._free = Permits(self._most)
        # SQLAlchemy would roll back what it gets back, and log an error if the connection is dead. We close it.
        self._engine = create_engine(
            f"{dialect}://",
            creator=lambda: self._connect(max(HURRY, self._remaining(seconds))),
            poolclass=NullPool,
            pool_reset_on_return=None,
            isolation_level="AUTOCOMMIT",
            paramstyle="pyformat",
        )
        dbapi: Any = self._engine.dialect.loaded_dbapi
        self.errors: type[Exception] = dbapi.Error
        self._idle, self._forked = deque[tuple[Connection, float]](), fork_detector()
        self._left_behind = list[object]()
        self._wanted = threading.local()

    @property
    def dialect(self) -> Dialect:
        """The dialect of the server. It is known after the first connection."""
        return self._engine.dialect

    @abc.abstractmethod
    def _connect(self, seconds: float) -> Any:
        """Return a new connection of the driver, which commits each statement."""

    def _line(self, driver: Any) -> Any:
        """Return the socket of a connection."""
        return driver

    @abc.abstractmethod
    def _probe(self, driver: Any, seconds: float) -> None:
        """Ask a question, and raise an error if there is no answer in so many seconds."""

    @abc.abstractmethod
    def execute(self, driver: Any, sql: str, values: Mapping[str, Any]) -> Any:
        """Do one statement in a transaction of its own, and return its cursor."""

    @abc.abstractmethod
    def begin(self, connection: Connection) -> None:
        """Begin a transaction, which may take longer than a single statement."""

    def committing(self, connection: Connection) -> contextlib.AbstractContextManager[None]:
        """Guard the statement that commits a write, on a server whose replicas may accept writes."""
        return contextlib.nullcontext()

    @abc.abstractmethod
    def make_tables(self, connection: Connection) -> None:
        """Make the missing tables. Others may do the same at this moment."""

    @abc.abstractmethod
    def has_undone(self, error: BaseException) -> bool:
        """Return whether this error says that a whole transaction was undone in favour of another."""

    @abc.abstractmethod
    def changes(self, stop: threading.Event) -> Iterator[None]:
        """Yield once, and then whenever a job may have been put, until `stop` is set."""

    @contextlib.contextmanager
    def hurrying(self, seconds: float) -> Iterator[None]:
        """Let this thread have an answer in so many seconds if possible.

        Only a new connection is given up then, which does no harm. A statement that was sent may be done, so we wait
        for its answer as long as ever.
        """
        self._wanted.until = time.monotonic() + seconds
        try:
            yield
        finally:
            del self._wanted.until

    def _remaining(self, most: float) -> float:
        return min(most, getattr(self._wanted, "until", most + time.monotonic()) - time.monotonic())

    @contextlib.contextmanager
    def use(self) -> Iterator[Connection]:
        """Lend a connection to this thread. After an error it is closed, which undoes an open transaction."""
        if self._forked():
            self._left_behind.append(self._idle)  # closing them would end the parent's sessions
            self._idle, self._forked = deque(), fork_detector()
            self._free = Permits(self._most)
        idle, free = self._idle, self._free
        if not free.acquire(timeout=max(HURRY, self._remaining(BUSY))):
            raise TimeoutError(f"all {self._most} connections are busy: allow more with ?connections=20")
        try:
            connection = self._kept(idle) or self._engine.connect()
            try:
                yield connection
            except BaseException:
                _drop(connection)
                raise
            idle.append((connection, time.monotonic()))
        finally:
            free.release()

    def _kept(self, idle: deque[tuple[Connection, float]]) -> Connection | None:
        """Return an idle connection that is alive, if there is one."""
        with contextlib.suppress(IndexError):
            while True:
                connection, since = idle.pop()
                driver: Any = connection.connection.driver_connection
                if time.monotonic() - since < GAP:
                    return connection
                try:
                    if not is_readable(self._line(driver)):  # there is something to read if the server has closed it
                        self._probe(driver, PROBE)
                        return connection
                except (self.errors, OSError):
                    self._close(idle)  # the others were idle for longer, on the same way
                except BaseException:
                    _drop(connection)
                    raise
                _drop(connection)
        return None

    def _close(self, idle: deque[tuple[Connection, float]]) -> None:
        with contextlib.suppress(IndexError):
            while True:
                _drop(idle.pop()[0])

    def close(self) -> None:
        """Close the idle connections, if this process has opened them."""
        if not self._forked():
            self._close(self._idle)


def _drop(connection: Connection) -> None:
    """Close a connection that may be dead. SQLAlchemy's `close` alone would send something, and wait."""
    connection.invalidate()
    connection.close()
