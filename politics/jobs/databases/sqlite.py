"""A process's connection to an SQLite job database."""

import contextlib
import os
import sqlite3
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from sqlalchemy import URL, Connection, create_engine
from sqlalchemy.engine import Dialect
from sqlalchemy.pool import NullPool

from election.fencing.guard import full_fsync
from election.runtime.forks import ProcessLocal
from election.stores.connections.connection_holder import ConnectionHolder
from election.stores.sqlite.files import enable_full_sync, file_id
from election.stores.sqlite.forks import close_before_fork
from politics.jobs.tables import metadata

BUSY_TIMEOUT_SECONDS = 0.5
"""How long one statement waits for the write lock. `Database` then retries it."""
WAL_POLL_SECONDS = 0.01
MAX_WAL_BYTES = 1 << 22
"""The approximate size limit of the write-ahead log. SQLite attempts its own checkpoint slightly earlier."""
MONOTONIC_FUNCTION = "politics_steady"
"""The SQL function that reads the monotonic clock. It is a function, not a parameter, so that it runs after SQLite has
taken the write lock. With an earlier reading, the newest leases would appear to start in the future, and would be
expired as leftovers from before a reboot."""


class SQLiteFile:
    """An SQLite file, accessed through one connection that all threads share.

    SQLite allows one writer at a time. With a connection per thread, the others would sleep longer than necessary.

    Args:
        path: the database file.
        create: whether to create the file if it is missing.
    """

    def __init__(self, path: Path, create: bool) -> None:
        self.path = path
        self._wal_path = f"{path}-wal"
        mode = "rwc" if create else "rw"
        uri = f"{path.as_uri()}?mode={mode}"
        self._engine = create_engine(
            URL.create("sqlite", database=str(path)),
            creator=lambda: sqlite3.connect(uri, timeout=0, check_same_thread=False, uri=True),
            poolclass=NullPool,
            pool_reset_on_return=None,  # no rollback is needed before closing
            isolation_level="AUTOCOMMIT",
        )
        self.errors = sqlite3.Error
        self._holder = ProcessLocal(ConnectionHolder[Connection])
        close_before_fork(self._holder)
        self._file: tuple[int, int] | None = None  # the `file_id` of the file that was last opened
        self.identity: object = None
        """Replaced each time the file is opened, because the path may now refer to a different file."""

    @property
    def dialect(self) -> Dialect:
        return self._engine.dialect

    @contextlib.contextmanager
    def use(self) -> Iterator[Connection]:
        """Borrow the connection. After an error it is closed, which rolls back any open transaction."""
        holder = self._holder.get()
        with holder.lock:
            if holder.connection is None or file_id(self.path) != self._file:  # the file may have been replaced
                holder.disconnect()
                holder.connection = self._open()
            try:
                yield holder.connection
            except BaseException:
                holder.disconnect()
                raise

    def _open(self) -> Connection:
        connection = self._engine.connect()
        try:
            self._set_up(connection.connection.driver_connection)
        except BaseException:
            connection.close()
            raise
        self._wal_path = f"{os.path.realpath(self.path)}-wal"  # SQLite resolves symlinks for the WAL
        self._file = file_id(self.path)
        self.identity = object()
        return connection

    def _set_up(self, driver: Any) -> None:
        (mode,) = self.execute(driver, "PRAGMA journal_mode = WAL", {}).fetchone()
        # In WAL mode, `sync` flushes to disk. Some network drives do not support WAL, and there SQLite must flush.
        synchronous = "NORMAL" if mode == "wal" else "EXTRA"
        driver.execute(f"PRAGMA synchronous = {synchronous}")
        driver.execute(f"PRAGMA journal_size_limit = {MAX_WAL_BYTES}")
        enable_full_sync(driver)
        driver.create_function(MONOTONIC_FUNCTION, 0, time.monotonic)

    def execute(self, driver: Any, sql: str, values: Mapping[str, Any]) -> Any:
        """Run one statement in its own transaction and return the cursor.

        Retries briefly while another writer holds the lock. SQLite's own busy handler sleeps for at least 1 ms, which
        is ten times as long as a typical lock is held.
        """
        busy_since = None
        pause = 0.00001  # sleeps for about 60 µs in practice
        while True:
            try:
                return driver.execute(sql, values)
            except sqlite3.OperationalError as error:
                if not self.is_conflict(error):
                    raise
                if busy_since is None:
                    busy_since = time.monotonic()
                elif time.monotonic() - busy_since > BUSY_TIMEOUT_SECONDS:
                    raise
            time.sleep(pause)
            pause = min(0.01, pause * 1.3)

    def begin(self, connection: Connection) -> None:
        """Begin a transaction and take the write lock."""
        self.execute(connection.connection.driver_connection, "BEGIN IMMEDIATE", {})

    def create_tables(self, connection: Connection) -> None:
        """Create the missing tables, inside a transaction."""
        metadata.create_all(connection)

    def is_conflict(self, error: BaseException) -> bool:
        """Return whether another connection held the lock, in which case nothing was changed."""
        primary_code = getattr(error, "sqlite_errorcode", 0) & 0xFF  # the higher bits only add detail
        return primary_code == sqlite3.SQLITE_BUSY

    def sync(self) -> None:
        """Flush all committed transactions to disk.

        SQLite would flush while holding the write lock, so ten writers would need ten sequential flushes. Here they can
        share one. The trade-off is that a worker may start a job just before `put` returns.
        """
        try:
            wal = os.open(self._wal_path, os.O_RDWR)  # Windows cannot sync a read-only handle
        except FileNotFoundError:
            return  # the WAL was checkpointed and removed when the last connection closed
        try:
            flush = getattr(os, "fdatasync", full_fsync)  # macOS and Windows have no `fdatasync`
            flush(wal)
            size = os.fstat(wal).st_size
        finally:
            os.close(wal)
        if size > MAX_WAL_BYTES:
            self._restart_wal()

    def _restart_wal(self) -> None:
        """Run a checkpoint that excludes writers, so that the next write restarts the WAL.

        SQLite's automatic checkpoints run alongside writers and never catch up under constant load, so the WAL would
        grow forever. This does not wait: if the database is busy, the next `sync` tries again.
        """
        with self.use() as connection:
            driver: Any = connection.connection.driver_connection
            with contextlib.suppress(sqlite3.Error):  # committed data is safe either way
                driver.execute("PRAGMA wal_checkpoint(RESTART)")

    def changes(self, stop: threading.Event) -> Iterator[None]:
        """Yield once, then whenever the file may have changed, until `stop` is set.

        This polls the WAL's mtime, which is ten times cheaper than `PRAGMA data_version`. The mtime has a resolution of
        up to 10 ms, so each change yields two extra times to catch writes with the same timestamp.
        """
        last = object()
        yields_left = 0
        while not stop.is_set():
            try:
                found: object = os.stat(self._wal_path).st_mtime_ns
            except FileNotFoundError:
                found = None
            if found != last:
                last = found
                yields_left = 3
            if yields_left:
                yields_left -= 1
                yield
            time.sleep(WAL_POLL_SECONDS)  # half the CPU cost of `stop.wait`

    def close(self) -> None:
        """Close the connection, unless it was inherited from a parent process."""
        if holder := self._holder.peek():
            holder.close()
