"""Cells in an SQLite file, for the processes of one machine.

**Versions of this library share the file**, and insert whole rows. So no table ever gets another column: what is new
gets a table of its own. What an earlier version must not change says so in its cell (`election.record`). The file may
also have tables of its user, and `PRAGMA user_version` belongs to the user.

**A copy begins another generation**, and so does a backup that is put in the place of the file. The table `generation`
has a random name, and says which file got that name: its device, inode and moment of birth. Each read returns the name
together with the data, and each swap compares it, in the same statement. So we notice it even if somebody replaces the
content while we have the file open. Two things go unnoticed: a backup that is written back *into* its original file
(`.restore`, or `cp` over it), and a file that is moved away and back. Version 0.1.0 does not have the table and notices
none of this.
"""

import contextlib
import ctypes
import errno
import math
import os
import re
import secrets
import sqlite3
import struct
import sys
import threading
import uuid
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult

from election.clock import SystemClock, wall_ms
from election.errors import BadPolicy, BadRecord, StoreUnavailable
from election.record import MAX_CELL_BYTES, State, decode
from election.register import Cell, FullRegister, lease_names, store_identity
from election.runtime.forks import fork_detector
from election.stores.placeholders import check_path
from election.stores.sqlite.forks import close_before_fork

_SCHEMA = """
CREATE TABLE IF NOT EXISTS cells (name TEXT PRIMARY KEY, data BLOB NOT NULL, version TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS store (one INTEGER PRIMARY KEY CHECK (one = 1), identity TEXT NOT NULL, born REAL NOT NULL);
CREATE TABLE IF NOT EXISTS generation (one INTEGER PRIMARY KEY CHECK (one = 1), name TEXT NOT NULL, file TEXT NOT NULL);
"""
# The name, if `file` still fits this file. The `+` changes no value: without it SQLite compiles the statement again at
# each call, to make use of the pattern.
_GENERATION = "(SELECT substr(CAST(name AS BLOB), 1, 99) FROM generation WHERE CAST(file AS TEXT) GLOB +?)"

_AT_FDCWD, _STATX_BTIME = -100, 0x800
_LATE_MS = 100
"""Milliseconds by which a file may be younger than the system says. The system uses the time of its last tick."""

BUSY = 5.0
"""Seconds to wait for others who write. A crontab may start a hundred commands at one moment, and the one that has
locked the file may be waiting for a processor. No term outlasts its lease meanwhile."""

OLDEST = 3, 26
"""The version of SQLite that RHEL 8 has. It is the oldest one with which this is tested."""

Version = tuple[str, bytes]
"""The generation, and the version of the row. Versions of rows are random, so none is used twice, in no file."""

MANY = 998
"""The most names in one statement: older versions of SQLite refuse more."""

_PERMANENT = {
    errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.EISDIR, errno.EEXIST, errno.ENAMETOOLONG, errno.ELOOP,
}  # fmt: skip
_PASSING = {
    sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_PROTOCOL, sqlite3.SQLITE_SCHEMA, sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_INTERRUPT, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_FULL, sqlite3.SQLITE_READONLY_DBMOVED,
}  # fmt: skip
"""The errors that may end by themselves. All others come again until somebody acts: this SQLite does not know our SQL,
say, or the tables are somebody else's, or the file is damaged."""
_FOREIGN = ": its tables are not ours: name another file"
_REMEDIES: dict[int | None, str] = {
    sqlite3.SQLITE_READONLY: ": let this user write to it, and to its folder, or name another store",
    sqlite3.SQLITE_CORRUPT: ": restore it from a backup, or move it away",
    sqlite3.SQLITE_NOTADB: ": name another one",
    sqlite3.SQLITE_BUSY: ": a program keeps a transaction open in it. End that, or give the leases a file of their own",
    sqlite3.SQLITE_FULL: ": free some space",
    sqlite3.SQLITE_IOERR: ": free some space if its disk is full, and look at the system's log if not",
    sqlite3.SQLITE_CONSTRAINT: _FOREIGN,
    sqlite3.SQLITE_MISMATCH: _FOREIGN,
}


class SQLiteRegister(FullRegister):
    """Cells in the table `cells` of one file. It must be on a disk of this machine, and not on a network drive."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        if not os.fspath(path) or os.fspath(path).endswith(os.sep):
            raise ValueError("the path of a file is missing")
        try:
            self.path = Path(path).expanduser().absolute()
        except RuntimeError as exc:
            raise ValueError(
                f"{os.fspath(path)!r} needs a home directory, and there is none: write the whole path"
            ) from exc
        except FileNotFoundError as exc:
            raise ValueError("the folder in which this was started is gone: write the whole path") from exc
        self._left_behind: list[sqlite3.Connection | None] = []
        self._begin()
        close_before_fork(self)

    def _begin(self) -> None:
        self._forked = fork_detector()
        self._lock = threading.Lock()
        self._db: sqlite3.Connection | None = None
        self._file: tuple[int, int] | None = None
        self._birth = self._generation = ""

    @contextlib.contextmanager
    def _open(self) -> Iterator[sqlite3.Connection]:
        if self._forked():
            # The parent had the file open if `close_before_fork` did not hear of the fork, or did not get the lock.
            # SQLite
            # forbids a child even to close what it has inherited. So keep that, and begin anew with a new lock, since
            # another thread of the parent may have held the old one.
            self._left_behind.append(self._db)
            self._begin()
        try:
            with self._lock:
                # Otherwise a leader could go on renewing in a file that somebody has deleted, where nobody sees it.
                # The file may still be replaced between this check and the write. That does no harm: the lease counts
                # from a moment before the check, so it ends no later than if the write had landed before.
                if self._db is not None and self._found() != self._file:
                    self._close()
                yield self._db or self._connect()
        except (sqlite3.Error, OSError) as exc:
            denied = isinstance(exc, PermissionError)
            code = sqlite3.SQLITE_READONLY if denied else getattr(exc, "sqlite_errorcode", 0)
            text = f"{exc}{_REMEDIES.get(_kind(code), '')}"
            raise StoreUnavailable(f"the store {self.path} cannot be used: {text}", permanent=self._lasts(exc)) from exc

    def _lasts(self, exc: sqlite3.Error | OSError) -> bool:
        """Return whether the error will come again until somebody changes the file, its folder or the path."""
        if isinstance(exc, OSError):
            return exc.errno in _PERMANENT
        code = getattr(exc, "sqlite_errorcode", None)
        if code is None:  # not SQLite's own, but that of Python's module
            return False
        if _kind(code) == sqlite3.SQLITE_CANTOPEN:  # also if the log cannot be opened, or too many files are open
            return self.path.is_dir() or not os.access(self.path.parent, os.W_OK | os.X_OK)
        return not {code, _kind(code)} & _PASSING

    def _connect(self) -> sqlite3.Connection:
        # What we make is for this user only: whoever can read the file can lock it, and then nobody leads.
        for folder in reversed([each for each in self.path.parents if not each.exists()]):
            folder.mkdir(0o700, exist_ok=True)
        self.path.touch(0o600)
        self._file, self._birth = self._found(), _birth_of(self.path)
        self._db = sqlite3.connect(self.path, timeout=BUSY, isolation_level=None, check_same_thread=False)
        try:
            # Before anything is written: SQLite finds its log by the path, and would damage that of the new file.
            if self._found() != self._file:
                raise OSError("it was replaced while it was opened")
            if self._db.execute("PRAGMA encoding").fetchone() != ("UTF-8",):  # we compare texts as bytes
                text = "its texts are in UTF-16: name another file"
                raise StoreUnavailable(f"the store {self.path} cannot be used: {text}", permanent=True)
            # SQLite does not wait for the lock that this needs. A process that holds it is just doing the same.
            with contextlib.suppress(sqlite3.OperationalError):
                self._db.execute("PRAGMA journal_mode=WAL")
            # Sync each commit. Otherwise a power cut could undo a takeover, and its fence would be given out again.
            self._db.execute("PRAGMA synchronous=FULL")
            enable_full_sync(self._db)
            self._db.executescript(_SCHEMA)
            self._describe(self._db)
        except BaseException:
            self._close()
            raise
        return self._db

    def _describe(self, db: sqlite3.Connection) -> None:
        """Find the generation of the file. If its content was copied, or is new, begin another one.

        It was copied if the table `generation` describes another file: another device, inode or moment of birth. The
        inode alone is not enough: if the file is deleted and a backup is copied to its path, the backup may get the
        same inode. If the system does not tell the moment of birth, we have to rely on the inode. No other file gets it
        while a leader or a candidate has the file open.
        """
        self._generation = self._described(db)
        if not self._generation:
            with _transaction(db):
                self._generation = self._described(db) or self._begin_generation(db)

    def _described(self, db: sqlite3.Connection) -> str:
        """Return the generation; "" if the table `generation` does not describe this file."""
        known = db.execute("SELECT 1 FROM store").fetchone()
        return _name_of(db.execute(f"SELECT {_GENERATION}", (self._mark,)).fetchone()[0]) if known else ""

    def _begin_generation(self, db: sqlite3.Connection) -> str:
        """Describe the file, and return its generation. It also gets another identity, and remembers nothing yet."""
        name, identity, now = secrets.token_hex(8), f"sqlite:{uuid.uuid4().hex}", SystemClock().now()
        if db.execute("SELECT 1 FROM generation").fetchone():
            db.execute("DELETE FROM store")
        db.execute(
            "INSERT INTO store VALUES (1, ?, ?) ON CONFLICT (one) DO UPDATE SET born = excluded.born", (identity, now)
        )
        db.execute("INSERT OR REPLACE INTO generation VALUES (1, ?, ?)", (name, f"{self._inode}:{self._birth}"))
        return name

    @property
    def _mark(self) -> str:
        """A pattern for the column `file` that fits this file. Not every process can see its moment of birth."""
        # A Mac numbers its devices anew when it starts, and on Windows each Python may have other numbers for them.
        if sys.platform in ("darwin", "win32") and self._file:
            return f"*:{self._file[1]}:{self._birth or '*'}"
        return f"{self._inode}:{self._birth or '*'}"

    @property
    def _inode(self) -> str:
        return ":".join(map(str, self._file or ()))

    def _found(self) -> tuple[int, int] | None:
        """Return which file is at our path now."""
        try:
            stat = os.stat(self.path)
        except FileNotFoundError:
            return None
        return stat.st_dev, stat.st_ino

    def _close(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            db.close()

    def _rows(self, columns: str, where: str, *values: Any) -> list[Any]:
        """Return rows of a table. Each begins with the generation in which it was read."""
        sql = f"SELECT {_GENERATION}, {columns} FROM {where}"
        with self._open() as db:
            for _ in range(2):
                rows = db.execute(sql, (self._mark, *values)).fetchall()
                if all(_name_of(row[0]) == self._generation for row in rows):
                    return [(self._generation, *row[1:]) for row in rows]
                self._describe(db)  # somebody has replaced the content of this file
            raise OSError("its content is being replaced")

    def identity(self) -> str:
        """Return a random name that the file has had since it was made. A copy gets another one at its first use."""
        raw: bytes = self._about("CAST(identity AS BLOB)")
        return store_identity("sqlite", raw.removeprefix(b"sqlite:"))

    def shard(self, name: str) -> "SQLiteRegister":
        """Return itself."""
        return self

    def generation(self, version: Version) -> str:
        """Return the random name that the file had then. A copy of the file gets another name, and so does a backup."""
        return version[0]

    def read(self, name: str) -> Cell | None:
        """Return the row, or None."""
        return self.read_many([name])[0]

    def read_many(self, names: Sequence[str]) -> list[Cell | None]:
        """Return the rows. One statement reads `MANY` of them."""
        # Data that are too long for a cell need not be read to their end.
        rows = self._cells(names, f"substr(CAST(data AS BLOB), 1, {MAX_CELL_BYTES + 1})")
        found = {
            name: Cell(self._named(name, data or b"", generation), (generation, version))
            for generation, name, version, data in rows
        }
        return [found.get(name) for name in names]

    def _cells(self, names: Sequence[str], column: str) -> Iterator[Any]:
        """Yield the generation, the name, the version and one more column of each row that is there."""
        for begin in range(0, len(names), MANY):
            some = names[begin : begin + MANY]
            where = f"cells WHERE name IN ({','.join('?' * len(some))})"
            yield from self._rows(f"name, CAST(version AS BLOB), {column}", where, *some)

    def _named(self, name: str, data: bytes, generation: str) -> bytes:
        """Return the data of a cell. Add the generation to an open record that lacks it, if it belongs to this file.

        Version 0.1.0 writes no generation, and may use the file at the same time. An open record without one may be a
        lease that was just handed over, or one that a backup has brought back. What is in a copy was written before the
        copy was made. So if a record is younger than the file, it was written into this very file. This fails only if
        the wall clock was set back between the write and the copy, by more than the time between them.
        """
        if (
            self._birth and sys.platform == "linux" and b'"open"' in data
        ):  # elsewhere a copy may keep the moment of birth
            with contextlib.suppress(BadRecord, BadPolicy):
                record = decode(name, data)
                born = float(self._birth) * 1000 + _LATE_MS
                if record.state is State.OPEN and not record.store and born < record.at_ms <= wall_ms():
                    return replace(record, store=generation).encode()
        return data

    def version(self, name: str) -> Version | None:
        """Return the version in the row, or None."""
        return self.versions([name])[0]

    def versions(self, names: Sequence[str]) -> list[Version | None]:
        """Return the versions in the rows. One statement reads `MANY` of them."""
        found = {name: (generation, version) for generation, name, version, _ in self._cells(names, "NULL")}
        return [found.get(name) for name in names]

    def swap(self, name: str, data: bytes, expected: Version | None) -> Version | None:
        """Swap in one statement, which is one transaction."""
        version = secrets.token_hex(8)
        with self._open() as db:
            generation, known = expected or (self._generation, b"")
            here = f"{_GENERATION} = ?"
            values: tuple[str | bytes, ...]
            if expected is None:
                # Not OR IGNORE, which would also ignore what somebody else's table demands.
                sql = f"INSERT INTO cells SELECT ?, ?, ? WHERE {here} ON CONFLICT (name) DO NOTHING"
                values = (name, data, version, self._mark, generation.encode())
            else:
                sql = f"UPDATE cells SET data = ?, version = ? WHERE name = ? AND CAST(version AS BLOB) = ? AND {here}"
                values = (data, version, name, known, self._mark, generation.encode())
            # Not RETURNING, which SQLite has since 3.35: RHEL 8 has 3.26, RHEL 9 and Debian 11 have 3.34.
            done = db.execute(sql, values).rowcount == 1
            if not done:
                self._describe(db)  # another generation may have begun
        return (generation, version.encode()) if done else None

    def remove(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Remove the rows, `MANY` in one transaction, so that others need not wait for long."""
        sql = f"DELETE FROM cells WHERE name = ? AND CAST(version AS BLOB) = ? AND {_GENERATION} = ?"
        gone = 0
        for begin in range(0, len(cells), MANY):
            with self._open() as db, _transaction(db):
                some = cells[begin : begin + MANY]
                rows = [(name, version, self._mark, generation.encode()) for name, (generation, version) in some]
                gone += db.executemany(sql, rows).rowcount
        return gone

    def remembers(self, seconds: float) -> bool:
        """Return whether the file is older than that. A younger file may have replaced a deleted one."""
        # `born` is a time of a clock that begins at zero when the machine starts. If it lies in the future, the machine
        # was started again since, and no process lives that may have held a lease.
        born = self._about("born")
        # Somebody may have edited the file.
        return isinstance(born, float) and math.isfinite(born) and abs(SystemClock().now() - born) > seconds

    def _about(self, column: str) -> Any:
        """Return a column of the table `store`, which describes the file."""
        rows = self._rows(column, "store")
        if not rows:
            self.close()  # the next call describes the file anew
            raise StoreUnavailable(f"the store {self.path} cannot be used: somebody has emptied its table `store`")
        return rows[0][1]

    def names(self) -> Iterable[str]:
        """Return all names, sorted."""
        with self._open() as db:
            return lease_names(row[0] for row in db.execute("SELECT CAST(name AS BLOB) FROM cells"))

    def close(self) -> None:
        """Close the file, if this process opened it."""
        if not self._forked():
            with self._lock:
                self._close()


@contextlib.contextmanager
def _transaction(db: sqlite3.Connection) -> Iterator[None]:
    db.execute("BEGIN IMMEDIATE")
    try:
        yield
        db.execute("COMMIT")
    except BaseException:
        with contextlib.suppress(sqlite3.Error):
            db.execute("ROLLBACK")
        raise


def check_sqlite_version() -> None:
    """Raise ValueError if Python uses an SQLite that does not know our SQL."""
    if sqlite3.sqlite_version_info < OLDEST:
        raise ValueError(
            f"this Python uses SQLite {sqlite3.sqlite_version}, and it takes {'.'.join(map(str, OLDEST))} or later. "
            "Take a Python that brings its own SQLite, as conda and uv install it, or a server in place of the file"
        )


def connect(parts: SplitResult, options: dict[str, str]) -> SQLiteRegister:
    """Return the register for `///path`. The path may have a `#`."""
    check_sqlite_version()
    path = parts.netloc + parts.path.removeprefix("/")
    if parts.fragment:
        # Versions up to 0.2.0 end the path before the `#`. If there is such a file, they may be using it.
        earlier, whole = path, f"{path}#{parts.fragment}"
        if os.path.exists(os.path.expanduser(whole)) or not os.path.isfile(os.path.expanduser(earlier)):
            path = whole
    check_path(path)
    return SQLiteRegister(path)


def enable_full_sync(db: sqlite3.Connection) -> None:
    """Let SQLite wait until its writes are on the disk. On a Mac they may otherwise still be in the disk's cache."""
    db.execute("PRAGMA fullfsync = ON")
    db.execute("PRAGMA checkpoint_fullfsync = ON")


def _kind(code: int) -> int:
    """Return the kind of an error. The other bits of SQLite's code say more about it."""
    return code & 0xFF


def _birth_of(path: Path) -> str:
    """Return the moment of birth of a file, on Linux in seconds; "" if the system does not tell."""
    if born := getattr(os.stat(path), "st_birthtime_ns", None) or getattr(os.stat(path), "st_birthtime", None):
        return str(born)
    # Python does not ask Linux for it. This is `struct statx`: `stx_mask` is its beginning, `stx_btime` is at byte 80.
    found = ctypes.create_string_buffer(256)
    try:
        failed = ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found)
    except (AttributeError, OSError, TypeError):
        return ""
    known = not failed and struct.unpack_from("=I", found)[0] & _STATX_BTIME
    return "{}.{:09}".format(*struct.unpack_from("=qI", found, 80)) if known else ""


def _name_of(raw: bytes | None) -> str:
    """Return the name of a generation; "" if `raw` is not one that we write."""
    return raw.decode() if raw and re.fullmatch(rb"[0-9a-f]{16}", raw) else ""
