"""Connections to PostgreSQL, which may pass a pooler such as PgBouncer.

**A pooler lends us a session for one transaction.** What we leave in a session, others find there. So each message is a
transaction that brings its own settings, and nothing is prepared. PostgreSQL's simple protocol does so in one message:
several statements, with the values written into them.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import SplitResult, parse_qsl, urlencode

from sqlalchemy import Connection, func, select

from election.stores.idle_connection import is_readable
from election.stores.postgresql.session import TimeoutConnection, parse
from politics.jobs.server_pool import BUSY, LOOK, SLOW, DatabaseServer
from politics.jobs.tables import metadata

CHANNEL = "politics_jobs"
"""The channel on which PostgreSQL notifies workers of changes."""
BEAT = 5.0
"""Seconds without a notification after which we ask whether the session still listens."""


class PostgreSQLServer(DatabaseServer):
    """A PostgreSQL server.

    Args:
        parts: the URL, as for leases. `timeout` gives the seconds to wait for a connection, and `connections`
            how many to have at most.

    Raises:
        ValueError: an address or an option makes no sense; the message names it.
    """

    def __init__(self, parts: SplitResult) -> None:
        self._given = {{"timeout": "connect_timeout"}.get(name, name): value for name, value in parse_qsl(parts.query)}
        self._given.pop("durable", None)  # it is for leases, which ask whether the server syncs
        seconds = float(self._given.pop("connect_timeout", BUSY))
        # With these, we notice a server whose machine or network is gone.
        lost = {"keepalives_idle": 5, "keepalives_interval": 2, "keepalives_count": 3, "tcp_user_timeout": 10_000}
        super().__init__("postgresql+psycopg", seconds, self._given)
        self._conninfo = f"postgresql://{parts.netloc}{parts.path}?{urlencode({**lost, **self._given})}"
        parse(self._conninfo)
        self._longest, self._more = max(BUSY, seconds), dict[str, str]()

    def _connect(self, seconds: float) -> TimeoutConnection:
        connection = TimeoutConnection.open(self._conninfo, seconds, self._given, **self._more)
        if connection.info.parameter_status("server_encoding") != "SQL_ASCII" or self._more:
            return connection
        # Such a database keeps texts as they are, and psycopg would return them as bytes. The encoding must be named
        # while we connect: a `SET` would stay behind in a pooler.
        connection.close()
        self._more["client_encoding"] = "UTF8"
        return self._connect(seconds)

    def _probe(self, driver: TimeoutConnection, seconds: float) -> None:
        driver.response_timeout = seconds
        driver.execute("SELECT 1")

    def execute(self, driver: TimeoutConnection, sql: str, values: Mapping[str, Any]) -> Any:
        """Do one statement in a transaction of its own, and return its cursor."""
        driver.response_timeout = self._longest + 2
        # With a stricter isolation, the second of two workers that claim the same job would fail, and get no other one.
        settings = f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {_limits(self._longest)}"
        cursor = driver.execute(f"{settings}; {sql}", values)
        while cursor.nextset():
            pass
        return cursor

    def begin(self, connection: Connection) -> None:
        """Begin a transaction, which may take longer than a single statement."""
        longest = max(SLOW, self._longest)
        driver: Any = connection.connection.driver_connection
        driver.response_timeout = longest + 2
        driver.execute(f"BEGIN ISOLATION LEVEL READ COMMITTED; {_limits(longest)}")

    def make_tables(self, connection: Connection) -> None:
        """Make the missing tables, within a transaction."""
        # One of two programs that make the same table at the same time would fail.
        connection.execute(select(func.pg_advisory_xact_lock(0x706F6C6A)))
        metadata.create_all(connection)

    def has_undone(self, error: BaseException) -> bool:
        """Return whether there was a deadlock."""
        return getattr(error, "sqlstate", None) == "40P01"

    def changes(self, stop: threading.Event) -> Iterator[None]:
        """Yield once, and then whenever a job may have been put, until `stop` is set."""
        with contextlib.closing(self._connect(self._seconds)) as session:
            if session.execute("SELECT pg_backend_pid()").fetchone() != (session.info.backend_pid,):
                # A pooler does not pass on what its sessions hear, and `LISTEN` would stay behind in one of them.
                yield
                while not stop.wait(LOOK):
                    yield
                return
            news, asked = list[object](), time.monotonic()
            session.add_notify_handler(news.append)
            session.execute(f"LISTEN {CHANNEL}")
            yield
            while not stop.is_set():
                if is_readable(session, 0.25) or time.monotonic() - asked > BEAT:
                    session.execute("SELECT 1")  # this reads the notifications, too
                    asked = time.monotonic()
                if news:
                    news.clear()
                    yield


def _limits(seconds: float) -> str:
    """Return the settings by which the server gives up before we do, and says what has become of the statement."""
    return f"SET LOCAL lock_timeout = {BUSY * 1000:.0f}; SET LOCAL statement_timeout = {(seconds + 1) * 1000:.0f}"
