"""Connections to PostgreSQL, possibly through a pooler such as PgBouncer.

A pooler shares each session between clients, so we leave no state in it: every transaction carries its own settings,
and there are no prepared statements. With the simple query protocol, the settings and the statement fit in one message.
"""

import contextlib
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import SplitResult, parse_qsl, quote, urlencode

from sqlalchemy import Connection, Double, func, select

from election.errors import StoreUnavailable
from election.stores.connections.idle_connection import IDLE_TRANSACTION_SECONDS, is_readable
from election.stores.postgresql.connection_errors import advice_on_settings, describe_endpoint, describe_user
from election.stores.postgresql.search_path import SearchPath
from election.stores.postgresql.session import TimeoutConnection, check_host_names, parse, skip_standbys
from election.values.durations import parse_duration
from politics.jobs.databases.server_pool import LOCK_TIMEOUT_SECONDS, TRANSACTION_TIMEOUT_SECONDS, DatabaseServer
from politics.jobs.tables import jobs, metadata

NOW = func.extract("epoch", func.statement_timestamp()).cast(Double)
"""Unix time."""
CHANNEL = "politics_jobs"
LISTEN_PROBE_SECONDS = 5.0
"""How long the listening session may be quiet before we check that it is alive."""
_CREATION_LOCK_KEY = 0x706F6C6A
"""The advisory lock that is held while creating the tables: "polj" in ASCII."""
_DISCONNECT_STATES = (
    "08",  # connection_exception, which PgBouncer reports when it loses the server
    "25P03",  # idle_in_transaction_session_timeout
    "57P",  # a shutdown, or `pg_terminate_backend`
)
_RESPONSE_MARGIN_SECONDS = 2
"""Added to a timeout on the client, so that the server's own timeout comes first. See `_timeout_settings`."""


class PostgreSQLServer(DatabaseServer):
    """A PostgreSQL server.

    Args:
        parts: the parsed URL, in the same format as for leases. `timeout` is the connect timeout in seconds, and
            `connections` is the pool size.

    Raises:
        ValueError: an address or option is invalid.
    """

    def __init__(self, parts: SplitResult) -> None:
        fields = parse_qsl(parts.query.replace("+", "%2B"))  # in a libpq URL, a plus sign is not a space
        aliases = {"timeout": "connect_timeout"}
        self._url_options = {aliases.get(name, name): value for name, value in fields}
        self._url_options.pop("durable", None)  # applies only to leases
        timeout = self._url_options.pop("connect_timeout", str(LOCK_TIMEOUT_SECONDS))
        seconds = parse_duration(timeout, "timeout", error=ValueError)
        # The base class removes its own options from `_url_options`, which leaves only those for libpq.
        super().__init__("postgresql+psycopg", seconds, self._url_options)
        # Keepalives detect a dead host or network. The URL can override them.
        keepalives = {"keepalives_idle": 5, "keepalives_interval": 2, "keepalives_count": 3, "tcp_user_timeout": 10_000}
        query = urlencode({**keepalives, **self._url_options}, quote_via=quote)
        self._conninfo = f"postgresql://{parts.netloc}{parts.path}?{query}"
        self._settings = parse(self._conninfo)
        self._host_selection = skip_standbys(self._settings)
        self._search_path = SearchPath(self._settings, jobs.name)
        self.selects_schema = self._search_path.value is not None
        self._statement_timeout = max(LOCK_TIMEOUT_SECONDS, seconds)
        self._extra_options = dict[str, str]()  # `_open` adds a client encoding here if the database needs one

    def _connect(self, seconds: float) -> TimeoutConnection:
        if self._logins:
            server = describe_endpoint(self._settings)
            user = describe_user(self._settings)
            return self._logins.connect(lambda login: self._log_in(seconds, login.settings()), server, user=user)
        return self._log_in(seconds, {})

    def _log_in(self, seconds: float, login: dict[str, str]) -> TimeoutConnection:
        check_host_names(self._settings)
        try:
            return self._search_path.connect(lambda overrides: self._open(seconds, login | overrides))
        except self.errors as error:
            text = " ".join(str(error).split())
            if advice := advice_on_settings(text, self._settings):
                message = f"PostgreSQL at {describe_endpoint(self._settings)} cannot be used: {text} ({advice})"
                raise StoreUnavailable(message, permanent=True) from error
            raise

    def _open(self, seconds: float, overrides: dict[str, str]) -> TimeoutConnection:
        """Open a connection. If the database needs a client encoding, remember that and reconnect once."""
        connection = TimeoutConnection.open(
            self._conninfo, seconds, self._url_options, **self._host_selection, **self._extra_options, **overrides
        )
        is_sql_ascii = connection.info.parameter_status("server_encoding") == "SQL_ASCII"
        has_client_encoding = bool(self._extra_options)
        if not is_sql_ascii or has_client_encoding:
            return connection
        # psycopg returns bytes for text in an SQL_ASCII database unless a client encoding is set. Set it when
        # connecting, because a `SET` would leak into a pooler's session.
        connection.close()
        self._extra_options["client_encoding"] = "UTF8"
        return self._open(seconds, overrides)

    def _probe(self, driver: TimeoutConnection, seconds: float) -> None:
        driver.response_timeout = seconds
        driver.execute("SELECT 1")

    def execute(self, driver: TimeoutConnection, sql: str, values: Mapping[str, Any]) -> Any:
        driver.response_timeout = self._statement_timeout + _RESPONSE_MARGIN_SECONDS
        # Under stricter isolation, the loser of a race for a job would fail instead of claiming the next one.
        settings = f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {self._local_settings(self._statement_timeout)}"
        cursor = driver.execute(f"{settings}; {sql}", values)
        while cursor.nextset():  # skip the results of the settings
            pass
        return cursor

    def begin(self, connection: Connection) -> None:
        timeout = max(TRANSACTION_TIMEOUT_SECONDS, self._statement_timeout)
        driver: Any = connection.connection.driver_connection
        driver.response_timeout = timeout + _RESPONSE_MARGIN_SECONDS
        idle_timeout = f"SET LOCAL idle_in_transaction_session_timeout = '{IDLE_TRANSACTION_SECONDS}s'"
        driver.execute(f"BEGIN ISOLATION LEVEL READ COMMITTED; {idle_timeout}; {self._local_settings(timeout)}")

    def lock_rows(self, connection: Connection, query: str, milliseconds: int) -> Sequence[Any] | None:
        driver: Any = connection.connection.driver_connection
        try:
            # `lock_timeout` would start again each time that the row passes to another transaction.
            cursor = driver.execute(f"SET LOCAL statement_timeout = {milliseconds}; {query}")
        except self.errors as error:
            if getattr(error, "sqlstate", None) == "57014":  # query_canceled
                return None
            raise
        cursor.nextset()
        rows: Sequence[Any] = cursor.fetchall()
        driver.execute(_timeout_settings(self._statement_timeout))
        return rows

    def is_disconnect(self, error: BaseException) -> bool:
        if state := getattr(error, "sqlstate", None):
            return bool(state.startswith(_DISCONNECT_STATES))
        # There is no code if libpq notices the closed socket before it reads the server's error.
        dbapi: Any = self.dialect.loaded_dbapi
        return isinstance(error, dbapi.OperationalError)

    def _local_settings(self, timeout: float) -> str:
        return "; ".join([_timeout_settings(timeout), *self._search_path.pin()])

    def create_tables(self, connection: Connection) -> None:
        # Without the lock, one of two processes that create the same table concurrently would fail.
        connection.execute(select(func.pg_advisory_xact_lock(_CREATION_LOCK_KEY)))
        for statement in self._search_path.pin_for_creation():
            connection.exec_driver_sql(statement)
        metadata.create_all(connection)

    def is_conflict(self, error: BaseException) -> bool:
        """Return whether there was a deadlock."""
        return getattr(error, "sqlstate", None) == "40P01"

    def changes(self, stop: threading.Event) -> Iterator[None]:
        with contextlib.closing(self._connect(self._connect_timeout)) as session:
            is_behind_pooler = session.execute("SELECT pg_backend_pid()").fetchone() != (session.info.backend_pid,)
            if is_behind_pooler:
                # Poll: notifications are not forwarded, and `LISTEN` would leak into a shared session.
                yield from super().changes(stop)
                return
            notifications = list[object]()
            probed_at = time.monotonic()
            session.add_notify_handler(notifications.append)
            session.execute(f"LISTEN {CHANNEL}")
            yield
            while not stop.is_set():
                if is_readable(session, 0.25) or time.monotonic() - probed_at > LISTEN_PROBE_SECONDS:
                    session.execute("SELECT 1")  # also reads pending notifications
                    probed_at = time.monotonic()
                if notifications:
                    notifications.clear()
                    yield


def _timeout_settings(seconds: float) -> str:
    """Return settings that make the server time out before the client does, so that the outcome is known."""
    lock_ms = LOCK_TIMEOUT_SECONDS * 1000
    statement_ms = (seconds + 1) * 1000  # after the lock timeout, but within the client's `_RESPONSE_MARGIN_SECONDS`
    return f"SET LOCAL lock_timeout = {lock_ms:.0f}; SET LOCAL statement_timeout = {statement_ms:.0f}"
