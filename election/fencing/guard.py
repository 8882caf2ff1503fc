"""Fencing: rejects the side effects of a leader that has been replaced but does not know it yet.

A lease cannot stop a process that was paused between checking the lease and writing. Only the receiver of the write
can. See Martin Kleppmann, "How to do distributed locking" (2016).
"""

import contextlib
import os
import re
import sys
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, Self
from urllib.parse import quote

from tenacity import RetryCallState, Retrying, retry_if_exception, stop_after_attempt

from election.clock import Clock, SystemClock
from election.errors import BadPolicy, BadRecord, StaleFence
from election.fencing.connections import (
    NO_TRANSACTION,
    AsyncDriverConnection,
    BlockingConnection,
    async_driver_connection,
    blocking_connection,
    is_async_sqlalchemy,
)
from election.fencing.drivers import PARAMSTYLES
from election.record import check_name
from election.retries import as_async, retrying
from election.runtime.loggers import guarded_logger
from election.values.validation import check_number

log = guarded_logger("election")

# Only MySQL and MariaDB execute /*! ... */ comments. Without them, names could be case-insensitive, the table might
# not be transactional, and a transaction could read a stale token from its snapshot.
_CREATE = (
    "CREATE TABLE IF NOT EXISTS {} (name VARCHAR(80) /*! CHARACTER SET utf8mb4 COLLATE utf8mb4_bin */ PRIMARY KEY, "
    "fence BIGINT NOT NULL, admitted BIGINT NOT NULL) /*! ENGINE=InnoDB */"
)
_SELECT = "SELECT fence FROM {} WHERE name = [name] /*! LOCK IN SHARE MODE */"
_SELECT_UNLESS_SERIALIZABLE = _SELECT + " AND current_setting('transaction_isolation') <> 'serializable'"
"""For `prepare` on PostgreSQL. After a serializable read, a duplicate key would fail the whole transaction."""
_SELECT_STATE = "SELECT fence, admitted FROM {} WHERE name = [name]"
_INSERT = "INSERT INTO {} (name, fence, admitted) VALUES ([name], 0, 0)"
_INSERT_OR_LOCK = _INSERT + " ON DUPLICATE KEY UPDATE name = name"
"""For `prepare` in the application's transaction on MySQL, which must not read first. A plain read would take the
transaction's snapshot too early, and a locking read of a missing row locks its gap, so that two new guards deadlock."""
# `admitted` makes every UPDATE change the row, because some drivers count changed rows instead of matched rows.
_ADMIT = "UPDATE {} SET fence = [fence], admitted = admitted + 1 WHERE name = [name] AND fence <= [fence]"
_RETURNING = " RETURNING fence"  # for the async drivers: psycopg has no row count in pipeline mode

_UNIQUE_VIOLATION = ("23505",)
_NO_SUCH_TABLE_ON_MYSQL = (1146, "42S02")
_FILE_TOKEN_WIDTH = 20


class _RowState(NamedTuple):
    """A guard's row: the largest token, and the number of checks that have passed."""

    fence: int
    admitted: int

    @classmethod
    def of(cls, row: Any) -> Self:
        """Convert a driver's row. A missing one counts as new."""
        if not row:
            return cls(0, 0)
        if isinstance(row, Mapping):
            return cls(int(row["fence"]), int(row["admitted"]))
        return cls(int(row[0]), int(row[1]))


def _may_miss_earlier_leader(seen: _RowState, latest: _RowState, fence: int) -> bool:
    """Return whether a check with a smaller token than `fence` may have been committed between two states of a row."""
    if seen == latest or seen.fence == fence:
        return False
    misses_only_our_own_check = latest.fence == fence and latest.admitted == seen.admitted + 1
    return not misses_only_our_own_check


class FenceGuard:
    """Rejects fencing tokens that are smaller than the largest one already used for `name`.

        guard = FenceGuard("ledger")
        guard.prepare(connection)  # once
        guard.check(connection, term.fence)
        connection.execute("INSERT INTO ledger ...")
        connection.commit()

    The largest token is stored next to the protected data and checked atomically with the write: in a row of the same
    database (`check` and `acheck`), or in a locked file (`locked`). An equal token is accepted. Tokens of different
    leases are not comparable, so use one guard name per lease. Guards are stateless and thread-safe.

    Args:
        name: the protected resource, typically the lease name. Printable, at most 80 bytes.
        table: the SQL table that has one row per name.
        paramstyle: the driver's PEP 249 parameter style, if it cannot be detected from the connection: "qmark",
            "format", "numeric", "named" or "pyformat".

    Raises:
        BadPolicy: an argument is invalid.
    """

    def __init__(self, name: str, *, table: str = "politics_fences", paramstyle: str | None = None) -> None:
        self.name = check_name(name)
        if not re.fullmatch(r"\w+(\.\w+)?", table):
            raise BadPolicy(f"table must be a plain SQL name, not {table!r}")
        if paramstyle is not None and paramstyle not in PARAMSTYLES:
            raise BadPolicy(f"paramstyle must be one of {', '.join(PARAMSTYLES)}, not {paramstyle!r}")
        self.table = table
        self.paramstyle = paramstyle

    def prepare(self, connection: Any, *, clock: Clock | None = None) -> None:
        """Create the table and this guard's row if they are missing, and commit. This is idempotent.

        If a connection or session of SQLAlchemy or Django has a transaction open, this joins it instead, and the caller
        commits. On MySQL and MariaDB, the one call that creates the table commits the caller's earlier statements.

        Another process may be creating the same table, so failures are rolled back and retried, for up to four
        attempts within half a second. A failure in the caller's transaction on MySQL or MariaDB is not retried,
        because the server may have rolled back all of it.

        Args:
            connection: as for `check`.
            clock: the time source, for tests.

        Raises:
            BadPolicy: `connection` is not supported, or the driver's `paramstyle` cannot be detected.
            Exception: the driver's or library's error from the last attempt.
        """
        database = blocking_connection(connection, self.paramstyle)
        if database.joins_on_mysql():
            self._create_row_without_commit(database)
        else:
            _prepare_attempts(self.name, clock or SystemClock())(self._create_row, database)

    async def aprepare(self, connection: Any) -> None:
        """Like `prepare`, for a connection that `acheck` takes. If a transaction is open, this joins it."""
        attempts = as_async(_prepare_attempts(self.name, SystemClock()))
        if not is_async_sqlalchemy(connection):
            await attempts(self._acreate_row, async_driver_connection(connection))
            return
        database = await connection.run_sync(blocking_connection, self.paramstyle)
        if database.joins_on_mysql():
            await connection.run_sync(lambda _: self._create_row_without_commit(database))
        else:
            await attempts(connection.run_sync, lambda _: self._create_row(database))

    def _create_row(self, database: BlockingConnection) -> None:
        with database.transaction() as transaction:
            transaction.execute(_CREATE.format(self.table))
            # Read first, because an INSERT would wait for a leader's open transaction.
            select = _SELECT_UNLESS_SERIALIZABLE if transaction.dialect == "postgresql" else _SELECT
            if transaction.execute(select.format(self.table), fetch=True, name=self.name):
                return
        # Another process may insert the row first. At REPEATABLE READ, a retry would still not see it.
        with _ignoring(_UNIQUE_VIOLATION), database.transaction() as transaction:
            transaction.execute(_INSERT.format(self.table), name=self.name)

    def _create_row_without_commit(self, database: BlockingConnection) -> None:
        """On MySQL, `CREATE TABLE IF NOT EXISTS` commits even if the table exists, so it is the last resort."""
        insert = _INSERT_OR_LOCK.format(self.table)
        with database.transaction() as transaction:
            with _ignoring(_NO_SUCH_TABLE_ON_MYSQL):  # this error does not end the transaction
                transaction.execute(insert, name=self.name)
                return
            transaction.execute(_CREATE.format(self.table))
            transaction.execute(insert, name=self.name)

    async def _acreate_row(self, database: AsyncDriverConnection) -> None:
        async with database.transaction():
            await database.execute(_CREATE.format(self.table))
            if await database.first_row(_SELECT_UNLESS_SERIALIZABLE.format(self.table), name=self.name):
                return
        with _ignoring(_UNIQUE_VIOLATION):
            async with database.transaction():
                await database.first_row(_INSERT.format(self.table) + _RETURNING, name=self.name)

    def check(self, connection: Any, fence: int) -> None:
        """Reject `fence` if it is stale; otherwise record it in the connection's open transaction.

        Make this the first statement of the transaction that has the side effect, and commit both together. A later
        leader's check then blocks until the transaction ends.

        A check in autocommit mode protects nothing, so it raises. An unknown driver may not reveal the mistake.

        Args:
            connection: a DB-API 2.0 connection (sqlite3, psycopg, PyMySQL, ...), a SQLAlchemy connection, session or
                scoped session, or one of Django's connections. A session must not have `binds` or its own `get_bind`.
            fence: the fencing token, `term.fence`.

        Raises:
            StaleFence: a larger token has been used. Roll back.
            BadPolicy: an argument is invalid, `prepare` was not called for this name, or there is no transaction. On
                MySQL also if an earlier read has given the transaction a snapshot that may lack a leader's write.
            Exception: any error of the driver or library, as for a missing table. The outcome is unknown, so roll back.
        """
        database = blocking_connection(connection, self.paramstyle)
        _checked_fence(fence)
        if database.dialect == "mysql":
            self._check_snapshot(database, fence)
        updated_rows = database.execute(_ADMIT.format(self.table), name=self.name, fence=fence)
        if updated_rows != 1:
            raise self._rejection(fence, database.execute(_SELECT.format(self.table), fetch=True, name=self.name))
        if database.has_autocommitted():
            raise BadPolicy(NO_TRANSACTION)

    def _check_snapshot(self, database: BlockingConnection, fence: int) -> None:
        """Raise `BadPolicy` if the transaction's later reads could miss an earlier leader's write.

        InnoDB's snapshot dates from the first plain read of any table, but an `UPDATE` ignores it. On PostgreSQL, the
        `UPDATE` fails instead.
        """
        select = _SELECT_STATE.format(self.table)
        latest = _RowState.of(database.execute(select + " FOR UPDATE", fetch=True, name=self.name))
        seen = _RowState.of(database.execute(select, fetch=True, name=self.name))  # takes a snapshot if there is none
        is_stale_token = latest.fence > fence  # `check` raises `StaleFence` for it
        if not is_stale_token and _may_miss_earlier_leader(seen, latest, fence):
            raise BadPolicy(
                f"{self.name}: this transaction made a read before the check, so it may not see the previous leader's "
                "last write. Roll back, and make the check the first statement"
            )

    async def acheck(self, connection: Any, fence: int) -> None:
        """Like `check`, for a coroutine. It raises the same errors. After a cancellation, roll back.

        Args:
            connection: an `AsyncSession` or `AsyncConnection` of SQLAlchemy, or a connection of asyncpg or psycopg. It
                must not be in autocommit mode. For an `async_scoped_session`, pass `scoped()`.
            fence: the fencing token, `term.fence`.
        """
        if is_async_sqlalchemy(connection):
            await connection.run_sync(self.check, fence)
            return
        database = async_driver_connection(connection)
        admit = _ADMIT.format(self.table) + _RETURNING
        if not await database.first_row(admit, name=self.name, fence=_checked_fence(fence)):
            raise self._rejection(fence, await database.first_row(_SELECT.format(self.table), name=self.name))
        if database.has_autocommitted():
            raise BadPolicy(NO_TRANSACTION)

    def _rejection(self, fence: int, row: Any) -> Exception:
        """Return the error for a token that was not admitted. `row` is this guard's row, or None."""
        if not row:
            return BadPolicy(f"{self.table} has no row for {self.name!r}. Call prepare() or aprepare(), and commit")
        largest = row["fence"] if isinstance(row, Mapping) else row[0]
        return StaleFence(self.name, fence, int(largest))

    @contextlib.contextmanager
    def locked(self, folder: str | os.PathLike[str], fence: int) -> Iterator[None]:
        """Reject `fence` if it is stale; otherwise record it and hold a file lock for the duration of the block.

            with guard.locked("/srv/ledger", term.fence):
                append_to_the_ledger()

        The token is stored in a small file in the directory `folder`, which must be on a local disk or a network file
        system with working locks. A later leader waits for the block to finish, even if its process is suspended.

        Raises:
            StaleFence: a larger token has been used. The block does not run.
            BadPolicy: `fence` is not an integer, or the platform is Windows.
            BadRecord: the file does not contain a token. Delete it manually.
            OSError: the file cannot be used.
        """
        try:
            import fcntl  # imported here because Windows lacks it
        except ModuleNotFoundError:
            raise BadPolicy("locked() is not supported on Windows. Use check() with a database instead") from None
        number = _checked_fence(fence)
        file, path = _open_fence_file(Path(folder), self.name)
        try:
            fcntl.flock(file, fcntl.LOCK_EX)
            self._admit(file, path, number)
            yield
        finally:
            # close() alone is not enough: a forked child's copy of the descriptor would keep the lock.
            fcntl.flock(file, fcntl.LOCK_UN)
            os.close(file)

    def _admit(self, file: int, path: Path, fence: int) -> None:
        found = os.pread(file, 2 * _FILE_TOKEN_WIDTH, 0)
        if found and not re.fullmatch(rb"[0-9]{%d}\n" % _FILE_TOKEN_WIDTH, found):
            raise BadRecord(f"{path} does not contain a fencing token: {found!r}. Delete the file")
        largest = int(found or 0)
        if fence < largest:
            raise StaleFence(self.name, fence, largest)
        if not found or fence > largest:
            # The token has a fixed width, so one small write replaces all of it.
            os.pwrite(file, b"%0*d\n" % (_FILE_TOKEN_WIDTH, fence), 0)
            full_fsync(file)
        if not found:
            _sync_directory(path.parent)

    def __repr__(self) -> str:
        return f"<FenceGuard {self.name!r} table={self.table}>"


def _checked_fence(fence: int) -> int:
    check_number(fence, "fence", maximum=2**63 - 1, integer=True)
    return fence


@contextlib.contextmanager
def _ignoring(codes: tuple[int | str, ...]) -> Iterator[None]:
    """Suppress a database error that has one of these SQLSTATEs or MySQL error numbers."""
    try:
        yield
    except Exception as error:
        # SQLAlchemy and Django wrap the driver's error.
        errors = (error, getattr(error, "orig", None), error.__cause__)
        found = [getattr(each, name, None) for each in errors for name in ("sqlstate", "pgcode")]
        found += [each.args[0] for each in errors if isinstance(each, Exception) and each.args]
        if not any(code in found for code in codes):
            raise


def _prepare_attempts(name: str, clock: Clock) -> Retrying:
    def log_first_failure(state: RetryCallState) -> None:
        if state.attempt_number == 1 and state.outcome:
            log.info("%s: the fence table is not ready, retrying: %s", name, state.outcome.exception())

    return retrying(
        clock,
        first=0.05,
        longest=0.2,
        retry=retry_if_exception(lambda exc: isinstance(exc, Exception) and not isinstance(exc, BadPolicy)),
        wake=threading.Event(),
        stop=stop_after_attempt(4),
        before_sleep=log_first_failure,
    )


def _open_fence_file(folder: Path, name: str) -> tuple[int, Path]:
    """Open or create a guard's file.

    On a case-insensitive file system, the second of two names that differ only in case gets a fully escaped file name.
    """
    # Owner-only permissions: any user who can read the file could lock it.
    flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
    path = folder / f"{quote(name, safe='')}.fence"
    file = os.open(path, flags, 0o600)
    ignores_case = os.path.exists(folder / path.name.swapcase())
    if ignores_case and path.name not in os.listdir(folder):  # the file that was opened belongs to the other name
        os.close(file)
        escaped = "".join(f"%{byte:02X}" for byte in name.encode())
        path = folder / f"{escaped}.fence"
        file = os.open(path, flags, 0o600)
    return file, path


def full_fsync(file: int) -> None:
    """Flush a file to disk. On macOS, plain `fsync` only reaches the drive's cache."""
    if sys.platform == "darwin":
        import fcntl

        with contextlib.suppress(OSError):  # network drives may not support it
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)
            return
    os.fsync(file)


def _sync_directory(folder: Path) -> None:
    """Make a new directory entry survive a power failure."""
    file = os.open(folder, os.O_RDONLY)
    try:
        full_fsync(file)
    finally:
        os.close(file)
