"""Connections and schema for MySQL and MariaDB.

The schema is hand-written SQL because of three limitations:

- There are no partial indexes, so `open_key` holds the key of an unfinished job and is NULL otherwise.
- MariaDB before 10.8 has no descending indexes, so `urgency` is the negated priority.
- DDL is not transactional, so each table is created with its indexes in one statement. The version is written last and
  marks the schema as complete.
"""

import contextlib
import time
import weakref
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import SplitResult, parse_qsl

from sqlalchemy import Connection, Double, literal_column

from election.errors import StoreUnavailable, StoreUnusable
from election.runtime.driver_calls import DriverCall
from election.runtime.signals import is_from_signal_handler
from election.stores.connections.credentials import ProvidedLogin
from election.stores.connections.idle_connection import IDLE_TRANSACTION_SECONDS
from election.stores.mysql import access
from election.stores.mysql.register import READ_ONLY_FLAGS, is_any_on
from election.stores.mysql.session import describe_endpoint, open_connection
from politics.jobs.databases.server_pool import LOCK_TIMEOUT_SECONDS, DatabaseServer

NOW = literal_column("(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1e6)", Double)
"""Unix time, regardless of the session's time zone."""
MIN_VERSIONS = {"MariaDB": (10, 6), "MySQL": (8, 0, 17)}
"""The first versions with `SKIP LOCKED` and a collation that distinguishes all strings."""
COLLATION = {"MariaDB": "utf8mb4_nopad_bin", "MySQL": "utf8mb4_0900_bin"}
TABLES = """
CREATE TABLE IF NOT EXISTS politics_jobs (
    id BIGINT AUTO_INCREMENT PRIMARY KEY,
    queue VARCHAR(80) NOT NULL,
    state INT NOT NULL,
    priority INT NOT NULL DEFAULT 0,
    `key` VARCHAR(500),
    data MEDIUMTEXT NOT NULL,
    attempt INT NOT NULL DEFAULT 0,
    failures INT NOT NULL DEFAULT 0,
    retries INT NOT NULL,
    until DOUBLE,
    lease DOUBLE,
    holder TEXT,
    error MEDIUMTEXT,
    result MEDIUMTEXT,
    put_at DOUBLE NOT NULL,
    began_at DOUBLE,
    ended_at DOUBLE,
    urgency BIGINT AS (-priority) STORED,
    open_key VARCHAR(500) AS (CASE WHEN state < 3 THEN `key` END) STORED,
    INDEX politics_jobs_next (queue, state, urgency, id),
    INDEX politics_jobs_until (queue, state, until),
    UNIQUE INDEX politics_jobs_key (queue, open_key)
) {options};
CREATE TABLE IF NOT EXISTS politics_queues (
    name VARCHAR(80) PRIMARY KEY,
    paused BOOLEAN NOT NULL
) {options};
CREATE TABLE IF NOT EXISTS politics_jobs_ticks (
    schedule VARCHAR(500),
    `call` VARCHAR(64),
    tick BIGINT NOT NULL,
    job BIGINT NOT NULL,
    PRIMARY KEY (schedule, `call`),
    INDEX politics_jobs_ticks_old (schedule, tick)
) {options};
CREATE TABLE IF NOT EXISTS politics_jobs_about (version INT PRIMARY KEY) {options}
"""
SESSION_SETTINGS = (
    # Stricter isolation takes gap locks, which make workers block each other.
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    # Reject oversized values instead of truncating them, and do not start a new transaction on commit.
    "SET SESSION sql_mode = 'STRICT_ALL_TABLES', completion_type = 'NO_CHAIN', sql_safe_updates = 0",
    f"SET SESSION innodb_lock_wait_timeout = {LOCK_TIMEOUT_SECONDS:.0f}, "
    f"lock_wait_timeout = {LOCK_TIMEOUT_SECONDS:.0f} "
    # Only MariaDB executes this comment. For MySQL, see `MySQLServer.begin`.
    f"/*M! , idle_transaction_timeout = {IDLE_TRANSACTION_SECONDS} */",
)
_NO_TLS_CODE = 2026  # CR_SSL_CONNECTION_ERROR. PyMySQL reports an interrupted handshake with another code
_DISCONNECT_CODES = (
    2006,  # CR_SERVER_GONE_ERROR
    2013,  # CR_SERVER_LOST
    4031,  # ER_CLIENT_INTERACTION_TIMEOUT
)
_STATEMENT_TIMEOUT_CODES = (
    1969,  # ER_STATEMENT_TIMEOUT, on MariaDB
    3024,  # ER_QUERY_TIMEOUT, on MySQL
)
_CONFLICT_CODES = (
    1020,  # ER_CHECKREAD
    1213,  # ER_LOCK_DEADLOCK
    3101,  # ER_TRANSACTION_ROLLBACK_DURING_COMMIT
)


class _Demoted(OSError):
    """The server became a replica before a write. Nothing was written, and another listed server may be the primary."""


class MySQLServer(DatabaseServer):
    """MySQL or MariaDB.

    Args:
        parts: the parsed URL, in the same format as for leases. `timeout` is the connect timeout in seconds, and also
            the response timeout if it is above 10. `connections` is the pool size.

    Raises:
        ValueError: an address or option is invalid.
    """

    def __init__(self, parts: SplitResult) -> None:
        options = {"timeout": f"{LOCK_TIMEOUT_SECONDS:g}", **dict(parse_qsl(parts.query))}
        # The next two calls modify `options`: each removes the entries that it knows. Any that are left are unknown.
        self._settings, self._path, self._tls = access(parts, options)
        super().__init__("mysql+pymysql", self._settings.timeout, options)
        if options:
            raise ValueError(f"unknown option {', '.join(options)}")
        self._sockets = weakref.WeakKeyDictionary[Any, int]()  # each driver connection's file descriptor
        # The margin lets the server's lock timeout come first.
        self._response_timeout = max(LOCK_TIMEOUT_SECONDS, self._connect_timeout) + 2

    def _connect(self, seconds: float) -> Any:
        if self._logins:
            servers = [describe_endpoint(self._settings, each, self._path) for each in self._settings.endpoints]
            user = self._settings.user
            return self._logins.connect(lambda login: self._log_in(seconds, login), ",".join(servers), user=user)
        return self._log_in(seconds, None)

    def _log_in(self, seconds: float, login: ProvidedLogin | None) -> Any:
        """Connect to the first reachable server. If several are listed, skip the read-only ones."""
        dbapi: Any = self._engine.dialect.loaded_dbapi
        longest = self._response_timeout
        settings = replace(self._settings, timeout=seconds)
        options = {"charset": "utf8mb4", "autocommit": True, "read_timeout": longest, "write_timeout": longest}
        options["client_flag"] = dbapi.constants.CLIENT.FOUND_ROWS  # count the rows that match, even if unchanged
        errors = list[Exception]()
        for endpoint in settings.endpoints:
            try:
                with DriverCall():
                    connection, fileno = open_connection(settings, endpoint, self._path, self._tls, login, **options)
                    self._sockets[connection] = fileno
                    for setting in SESSION_SETTINGS:
                        connection.query(setting)
                    if len(settings.endpoints) == 1 or not _is_read_only(connection):
                        return connection
                connection.close()
                errors.append(OSError(f"{endpoint[0]}:{endpoint[1]} is read-only"))
            except (self.errors, OSError) as exc:
                if is_from_signal_handler(exc):
                    raise
                errors.append(exc)
            except (ValueError, RuntimeError) as exc:  # a TLS file or a dependency of PyMySQL is missing
                raise StoreUnavailable(
                    f"MySQL at {endpoint[0]}:{endpoint[1]} cannot be used: {exc}", permanent=True
                ) from exc
        if all(_code_of(error) == _NO_TLS_CODE for error in errors):
            servers = ", ".join(describe_endpoint(settings, each, self._path) for each in settings.endpoints)
            raise StoreUnavailable(
                f"MySQL at {servers} does not support TLS, which the URL requires. Enable TLS on the server",
                permanent=True,
            )
        raise errors[-1]

    def _socket_of(self, driver: Any) -> int:
        return self._sockets[driver]

    def _probe(self, driver: Any, seconds: float) -> None:
        # PyMySQL has no public per-query timeout. A timer would also count the time for which a job holds the GIL.
        driver._read_timeout = seconds
        try:
            is_read_only = _is_read_only(driver)  # this query is the probe, so it runs even with one server
        finally:
            driver._read_timeout = self._response_timeout
        if is_read_only and len(self._settings.endpoints) > 1:
            raise _Demoted("the server is read-only")  # so that readers follow the primary, too

    def execute(self, driver: Any, sql: str, values: Mapping[str, Any]) -> Any:
        cursor = driver.cursor()
        cursor.execute(sql, values)
        return cursor

    def begin(self, connection: Connection) -> None:
        connection.exec_driver_sql("START TRANSACTION")
        if not _is_mariadb(connection):
            if "wait_timeout" not in connection.info:  # `commit` restores the number, because Vitess rejects DEFAULT
                connection.info["wait_timeout"] = int(connection.exec_driver_sql("SELECT @@wait_timeout").scalar_one())
            # MySQL has no timeout just for transactions. Its `wait_timeout` would also close the connections in the
            # pool, so it is short only until `commit`. Send it separately: a proxy may reject multi-statement queries.
            connection.exec_driver_sql(f"SET SESSION wait_timeout = {IDLE_TRANSACTION_SECONDS}")

    def lock_rows(self, connection: Connection, query: str, milliseconds: int) -> Sequence[Any] | None:
        # Limit the whole statement, because `innodb_lock_wait_timeout` counts only whole seconds.
        if _is_mariadb(connection):
            limited = f"SET STATEMENT max_statement_time = {milliseconds / 1000} FOR {query}"
        else:
            limited = query.replace("SELECT", f"SELECT /*+ MAX_EXECUTION_TIME({milliseconds}) */", 1)
        cursor = connection.connection.cursor()
        try:
            cursor.execute(limited)
        except self.errors as error:
            if _code_of(error) in _STATEMENT_TIMEOUT_CODES:
                return None
            raise
        return cursor.fetchall()

    def commit(self, connection: Connection) -> None:
        sent_at = time.monotonic()
        super().commit(connection)
        if _is_mariadb(connection):
            return
        try:
            connection.connection.cursor().execute(f"SET SESSION wait_timeout = {connection.info['wait_timeout']}")
        except self.errors as error:
            was_stalled = time.monotonic() - sent_at >= IDLE_TRANSACTION_SECONDS
            if not (was_stalled and self.is_disconnect(error)):
                raise
            # The commit has succeeded, and only the connection has timed out. Make SQLAlchemy reconnect on next use.
            connection.invalidate()
            connection.rollback()

    def is_disconnect(self, error: BaseException) -> bool:
        # PyMySQL reports its own timeouts with the same codes.
        return _code_of(error) in _DISCONNECT_CODES and "timed out" not in str(error)

    @contextlib.contextmanager
    def committing(self, connection: Connection) -> Iterator[None]:
        """Reject a write on a replica: `read_only` does not stop users with SUPER or a similar privilege.

        The first check keeps the write off the replica. The second catches a demotion during the commit, after which
        the write may be missing on the new primary.
        """
        if _is_read_only(connection.connection):
            if len(self._settings.endpoints) > 1:
                raise _Demoted("the server is read-only")
            raise OSError("the server is read-only")
        yield
        if _is_read_only(connection.connection):
            raise OSError("the server was demoted during this write, which may be missing on the new primary")

    def create_tables(self, connection: Connection) -> None:
        dialect: Any = connection.dialect
        kind = "MariaDB" if _is_mariadb(connection) else "MySQL"
        version = dialect.server_version_info
        if version < MIN_VERSIONS[kind]:
            oldest = ".".join(map(str, MIN_VERSIONS[kind]))
            raise StoreUnusable(f"{kind} {'.'.join(map(str, version))} is too old. Jobs need {oldest} or later")
        options = f"ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={COLLATION[kind]}"
        for table in TABLES.format(options=options).split(";"):
            connection.exec_driver_sql(table)

    def is_conflict(self, error: BaseException) -> bool:
        """Return whether there was a deadlock, a conflicting write in a cluster, or a switchover before the write.

        In all three cases nothing was written, so the caller can retry.
        """
        return isinstance(error, _Demoted) or _code_of(error) in _CONFLICT_CODES


def _code_of(error: BaseException) -> object:
    return error.args[0] if error.args else None


def _is_mariadb(connection: Connection) -> bool:
    dialect: Any = connection.dialect
    return bool(dialect.is_mariadb)


def _is_read_only(connection: Any) -> bool:
    cursor = connection.cursor()
    cursor.execute(f"SELECT {READ_ONLY_FLAGS}")
    return is_any_on(cursor.fetchone())
