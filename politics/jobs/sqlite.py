"""The connection of a process to an SQLite file."""

from __future__ import annotations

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

from election.errors import StoreUnavailable
from election.fence import full_fsync
from election.runtime.forks import fork_detector
from election.stores.sqlite.forks import close_before_fork
from election.stores.sqlite.register import enable_full_sync
from politics.jobs.self_deadlock import is_open_here
from politics.jobs.tables import metadata

BUSY = 10.0
"""Seconds to wait for another program that has locked the file."""
SOON = 0.5
"""Seconds after which we look whether that other program is this one."""
LOOK = 0.01
"""Seconds between two looks whether an SQLite file has changed."""
LOG = 1 << 22
"""Bytes that the write-ahead log has at most, more or less. SQLite tries to begin it anew a little before that."""
OWN = (
    "this thread writes to the same file in a transaction of its own, and would wait for itself: pass its connection, "
    "as in put(…, on=connection), or end it before"
)
STEADY = "politics_steady"
"""The SQL function that returns the machine's steady clock. SQLite calls it when it has locked the file. A program that
read the clock first, and then waited for the lock, would see the newest holds in its future. It would believe that they
are from before a restart of the machine, and take their jobs."""


class SQLiteFile:
    """An SQLite file with one connection, which the threads share.

    SQLite lets one connection write at a time. With a connection for each thread, the others would sleep for too long.

    Args:
        path: the file.
        create: whether to make the file if it is missing.
    """

    def __init__(self, path: Path, create: bool) -> None:
        self.path, self._log = path, f"{path}-wal"
        uri = f"{path.as_uri()}?mode={'rwc' if create else 'rw'}"
        self._engine = create_engine(
            URL.create("sqlite", database=str(path)),
            creator=lambda: sqlite3.connect(uri, timeout=0, check_same_thread=False, uri=True),
            poolclass=NullPool,
            pool_reset_on_return=None,  # what is closed needs no rollback before
            isolation_level="AUTOCOMMIT",
        )
        self.errors = sqlite3.Error
        self._left_behind = list[Connection | None]()
        self._begin()
        close_before_fork(self)

    def _begin(self) -> None:
        self._forked, self._lock = fork_detector(), threading.Lock()
        self._connection: Connection | None = None
        self._file: tuple[int, int] | None = None
        self.place: object = None
        """A new object each time the file is opened, since it may be another file."""

    @property
    def dialect(self) -> Dialect:
        """The dialect of SQLite."""
        return self._engine.dialect

    @contextlib.contextmanager
    def use(self) -> Iterator[Connection]:
        """Lend the connection to this thread. After an error it is closed, which undoes an open transaction."""
        if self._forked():
            self._left_behind.append(self._connection)  # SQLite forbids a child even to close its parent's connection
            self._begin()
        with self._lock:
            if self._connection is None or self._found() != self._file:  # somebody may have deleted the file
                self._close()
                self._open()
            assert self._connection is not None
            try:
                yield self._connection
            except BaseException:
                self._close()
                raise

    def _open(self) -> None:
        connection = self._engine.connect()
        try:
            self._set_up(connection.connection.driver_connection)
        except BaseException:
            connection.close()
            raise
        self._log = f"{os.path.realpath(self.path)}-wal"  # SQLite puts it beside the file, not beside a link to it
        self._connection, self._file, self.place = connection, self._found(), object()

    def _set_up(self, driver: Any) -> None:
        (mode,) = self.execute(driver, "PRAGMA journal_mode = WAL", {}).fetchone()
        # With a write-ahead log, we wait for the disk in `sync`. Some network drives allow none: then SQLite must wait.
        driver.execute(f"PRAGMA synchronous = {'NORMAL' if mode == 'wal' else 'EXTRA'}")
        driver.execute(f"PRAGMA journal_size_limit = {LOG}")
        enable_full_sync(driver)
        driver.create_function(STEADY, 0, time.monotonic)

    def _found(self) -> tuple[int, int] | None:
        try:
            stat = os.stat(self.path)
        except FileNotFoundError:
            return None
        return stat.st_dev, stat.st_ino

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def execute(self, driver: Any, sql: str, values: Mapping[str, Any]) -> Any:
        """Do one statement in a transaction of its own, and return its cursor.

        If somebody else writes, this tries again for a while. SQLite could do so itself, but would sleep for at least a
        millisecond. Most locks last for a tenth of that.

        Raises:
            StoreUnavailable: the program waits for itself.
        """
        begun, pause = 0.0, 0.00001  # the system makes some 60 µs of it
        while True:
            try:
                return driver.execute(sql, values)
            except sqlite3.OperationalError as error:
                if not self.has_undone(error):
                    raise
                if begun and time.monotonic() - begun > SOON:
                    if is_open_here(self.path):
                        raise StoreUnavailable(f"{self.path}: {OWN}", permanent=True) from error
                    raise
            begun = begun or time.monotonic()
            time.sleep(pause)
            pause = min(0.01, pause * 1.3)

    def begin(self, connection: Connection) -> None:
        """Begin a transaction, and lock the file."""
        self.execute(connection.connection.driver_connection, "BEGIN IMMEDIATE", {})

    def make_tables(self, connection: Connection) -> None:
        """Make the missing tables, within a transaction."""
        metadata.create_all(connection)

    def has_undone(self, error: BaseException) -> bool:
        """Return whether somebody else had locked the file. Then nothing was changed."""
        return getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY

    def sync(self) -> None:
        """Return when everything that was committed is on the disk.

        SQLite could wait for the disk itself, but would keep the file locked meanwhile: ten writers would wait for ten
        writes, one after another. Here they wait together, for one write. The price is that a worker may begin a job
        just before `put` has returned.
        """
        try:
            log = os.open(self._log, os.O_RDWR)  # Windows syncs no file that may only be read
        except FileNotFoundError:
            return  # the last program that closed the database has moved the log into the file
        try:
            getattr(os, "fdatasync", full_fsync)(log)
            size = os.fstat(log).st_size
        finally:
            os.close(log)
        if size > LOG:
            self._begin_log_anew()

    def _begin_log_anew(self) -> None:
        """Copy the log into the file while nobody writes. Then the next change begins the log anew.

        SQLite copies it while others write. If they always do, it never has the whole log, which grows for ever. This
        does not wait: if somebody writes or reads at this moment, the next `sync` tries again.
        """
        with self.use() as connection:
            driver: Any = connection.connection.driver_connection
            with contextlib.suppress(sqlite3.Error):  # what was committed is safe in any case
                driver.execute("PRAGMA wal_checkpoint(RESTART)")

    def changes(self, stop: threading.Event) -> Iterator[None]:
        """Yield once, and then whenever the file may have changed, until `stop` is set.

        We look at the time at which the log was written: that costs a tenth of asking SQLite for its `data_version`.
        This time may stand still for 10 ms. So we yield twice more after each change, to find what was written at the
        same moment.
        """
        last, looks = object(), 0
        while not stop.is_set():
            try:
                found: object = os.stat(self._log).st_mtime_ns
            except FileNotFoundError:
                found = None
            if found != last:
                last, looks = found, 3
            if looks:
                looks -= 1
                yield
            time.sleep(LOOK)  # this costs half as much as stop.wait(LOOK)

    def close(self) -> None:
        """Close the file, if this process has opened it."""
        if not self._forked():
            with self._lock:
                self._close()
