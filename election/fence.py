"""Refuse the effects of a leader that does not know yet that there is a later one.

A lease alone cannot stop a process that was paused between its last look at the lease and its write. The place that it
writes to can. The idea is Martin Kleppmann's ("How to do distributed locking", 2016).
"""

import contextlib
import logging
import os
import re
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

from tenacity import RetryCallState, retry_if_exception, stop_after_attempt

from election.clock import Clock, SystemClock
from election.errors import BadPolicy, BadRecord, StaleFence
from election.record import check_name
from election.retries import retrying

log = logging.getLogger("election")

# What is between /*! and */ is read by MySQL and MariaDB alone. Otherwise "Ledger" and "ledger" could be one name
# there, the table might have no transactions, and a transaction that has read before would read an old number.
_CREATE = (
    "CREATE TABLE IF NOT EXISTS {} (name VARCHAR(80) /*! CHARACTER SET utf8mb4 COLLATE utf8mb4_bin */ PRIMARY KEY, "
    "fence BIGINT NOT NULL, admitted BIGINT NOT NULL) /*! ENGINE=InnoDB */"
)
_SELECT = "SELECT fence FROM {} WHERE name = [name] /*! LOCK IN SHARE MODE */"
_INSERT = "INSERT INTO {} (name, fence, admitted) VALUES ([name], 0, 0)"
# `admitted` grows so that the row changes each time. Some drivers count the rows that an UPDATE changes, not those that
# it finds.
_ADMIT = "UPDATE {} SET fence = [fence], admitted = admitted + 1 WHERE name = [name] AND fence <= [fence]"

_MARKS = {"qmark": "?", "format": "%s", "numeric": ":{number}", "named": ":{name}", "pyformat": "%({name})s"}
_DIGITS = 20


class FenceGuard:
    """Remembers the largest fence that has had an effect on `name`, and refuses every smaller one.

    The largest fence is kept beside the effect, and is compared in one step with it: in a row of the same database
    (`check`), or in a file under a lock (`locked`). An equal fence passes, since one leader has many effects. Fences of
    different leases cannot be compared, so each lease needs a guard with a name of its own.

    A guard has no state of its own, and its constructor does no I/O. It may be used from any thread.

    Args:
        name: what is guarded; printable, at most 80 bytes. The lease's own name is a good one.
        table: the SQL table with a row for each name.
        paramstyle: how the database's driver marks parameters (PEP 249), if the connection does not tell, as behind a
            wrapper: "qmark", "format", "numeric", "named" or "pyformat".

    Raises:
        BadPolicy: one of these cannot work; the message names it.
    """

    def __init__(self, name: str, *, table: str = "politics_fences", paramstyle: str | None = None) -> None:
        self.name = check_name(name)
        if not re.fullmatch(r"\w+(\.\w+)?", table):
            raise BadPolicy(f"table must be a plain SQL name, not {table!r}")
        if paramstyle is not None and paramstyle not in _MARKS:
            raise BadPolicy(f"paramstyle must be one of {', '.join(_MARKS)}, not {paramstyle!r}")
        self.table, self.paramstyle = table, paramstyle

    def prepare(self, connection: Any, *, clock: Clock | None = None) -> None:
        """Make the table and the row for `name` if they are missing, and commit. A second call changes nothing.

        Somebody else may just be making the same table, or hold a lock. So a try that fails is rolled back and
        repeated, four tries in all within half a second.

        Args:
            connection: as for `check`.
            clock: for tests.

        Raises:
            BadPolicy: it is unknown how the driver marks parameters (see `paramstyle`).
            Exception: what the driver has raised in the last try.
        """
        connection = _of_driver(connection)

        def make() -> None:
            try:
                self._execute(connection, _CREATE)
                if self._largest(connection) is None:
                    self._execute(connection, _INSERT, name=self.name)
                connection.commit()
            except Exception:
                connection.rollback()
                raise

        def say(state: RetryCallState) -> None:
            if state.attempt_number == 1 and state.outcome:
                log.info("%s: the fence table is not ready, trying again: %s", self.name, state.outcome.exception())

        retrying(
            clock or SystemClock(),
            first=0.05,
            longest=0.2,
            retry=retry_if_exception(lambda exc: isinstance(exc, Exception) and not isinstance(exc, BadPolicy)),
            wake=threading.Event(),
            stop=stop_after_attempt(4),
            before_sleep=say,
        )(make)

    def check(self, connection: Any, fence: int) -> None:
        """Refuse `fence` if a larger one has been here; otherwise remember it, in the connection's open transaction.

        Call this before the effect, in the same transaction, and commit both together. Then a later leader's check
        waits until this transaction is over, and a rollback undoes both.

        Args:
            connection: any DB-API 2.0 connection (sqlite3, psycopg, PyMySQL …), or a `Connection` of SQLAlchemy, that
                does not commit each statement by itself. For SQLite this is checked, for others it is not.

        Raises:
            StaleFence: a larger fence has been here. Roll back.
            BadPolicy: `fence` is no number, the row is missing (see `prepare`), or there is no transaction.
            Exception: what the driver raises. Roll back, since nothing is known then.
        """
        connection = _of_driver(connection)
        admitted = self._execute(connection, _ADMIT, name=self.name, fence=_number(fence)) == 1
        if admitted and not getattr(connection, "in_transaction", True):
            raise BadPolicy("check() must share a transaction with the effect, and this connection commits at once")
        if not admitted:
            largest = self._largest(connection)
            if largest is None:
                raise BadPolicy(f"{self.table} has no row for {self.name!r}: call prepare(connection) once")
            raise StaleFence(self.name, fence, largest)

    @contextlib.contextmanager
    def locked(self, folder: str | os.PathLike[str], fence: int) -> Iterator[None]:
        """Refuse `fence` if a larger one has been here; otherwise remember it, and hold the lock during the block.

            with guard.locked("/srv/ledger", term.fence):
                append_to_the_ledger()

        The number and the lock are one small file in `folder`, which must be on the machine's own disk, or on a network
        file system with working locks. A later leader waits for an effect that has begun, even if the process that has
        begun it is stopped.

        Raises:
            StaleFence: a larger fence has been here. The block is not entered.
            BadPolicy: `fence` is no number, or this is Windows, which has no such locks.
            BadRecord: the file has something else in it than a fence. Delete it by hand.
            OSError: the file cannot be used.
        """
        try:
            import fcntl  # not at the top: Windows lacks it, and the rest works without it
        except ModuleNotFoundError:
            raise BadPolicy(
                "locked() cannot lock a file on Windows: keep the number in a database, with check()"
            ) from None
        number = _number(fence)
        file, path = _open(Path(folder), self.name)
        try:
            fcntl.flock(file, fcntl.LOCK_EX)
            self._admit(file, path, number)
            yield
        finally:
            # close() alone would not do: a forked child may have a copy of the open file, which keeps the lock.
            fcntl.flock(file, fcntl.LOCK_UN)
            os.close(file)

    def _admit(self, file: int, path: Path, fence: int) -> None:
        found = os.pread(file, 2 * _DIGITS, 0)
        if found and not re.fullmatch(rb"[0-9]{%d}\n" % _DIGITS, found):
            raise BadRecord(f"{path} holds something that is not a fence of ours: {found!r}")
        largest = int(found or 0)
        if fence < largest:
            raise StaleFence(self.name, fence, largest)
        if not found or fence > largest:
            # The number always has the same length, so that one small write replaces all of it.
            os.pwrite(file, b"%0*d\n" % (_DIGITS, fence), 0)
            full_fsync(file)
        if not found:
            _sync_folder(path.parent)

    def _largest(self, connection: Any) -> int | None:
        row = self._execute(connection, _SELECT, fetch=True, name=self.name)
        return int(row[0]) if row else None

    def _execute(self, connection: Any, statement: str, fetch: bool = False, **values: Any) -> Any:
        """Run a statement, and return its first row or the number of rows.

        The statement has its parameters in brackets, as in `[name]`. They are marked here as the driver wants them.
        """
        style = self.paramstyle or _paramstyle(connection)
        names = re.findall(r"\[(\w+)\]", statement)
        for number, name in enumerate(names, 1):
            statement = statement.replace(f"[{name}]", _MARKS[style].format(number=number, name=name), 1)
        by_name = style in ("named", "pyformat")
        parameters = {name: values[name] for name in names} if by_name else tuple(values[name] for name in names)
        with contextlib.closing(connection.cursor()) as cursor:
            cursor.execute(statement.format(self.table), parameters)
            return cursor.fetchone() if fetch else cursor.rowcount

    def __repr__(self) -> str:
        return f"<FenceGuard {self.name!r} table={self.table}>"


def _number(fence: object) -> int:
    if isinstance(fence, bool) or not isinstance(fence, int) or not 0 <= fence < 2**63:
        raise BadPolicy(f"a fence is a whole number, as term.fence, not {fence!r}")
    return fence


def _of_driver(connection: Any) -> Any:
    """Return the driver's own connection, also if this is one of SQLAlchemy's."""
    return getattr(getattr(connection, "connection", connection), "driver_connection", connection)


def _paramstyle(connection: Any) -> str:
    """Return the `paramstyle` of the module that the connection comes from, or of the package around it."""
    place = type(connection).__module__
    while place:
        if style := getattr(sys.modules.get(place), "paramstyle", None):
            return str(style)
        place = place.rpartition(".")[0]
    raise BadPolicy(f"the paramstyle of {type(connection).__name__} is unknown: pass FenceGuard(…, paramstyle=…)")


def _open(folder: Path, name: str) -> tuple[int, Path]:
    """Open the file of a guard, and make it if it is missing.

    A Mac takes "Ledger" and "ledger" for the same file. There the second of the two guards gets a file of another name.
    """
    # Only for its user: others who may read the file could lock it.
    flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
    path = folder / f"{quote(name, safe='')}.fence"
    file = os.open(path, flags, 0o600)
    if os.path.exists(folder / path.name.swapcase()) and path.name not in os.listdir(folder):
        os.close(file)
        path = folder / f"{''.join(f'%{byte:02X}' for byte in name.encode())}.fence"
        file = os.open(path, flags, 0o600)
    return file, path


def full_fsync(file: int) -> None:
    """Wait until what was written is on the disk. (On a Mac `fsync` alone only waits for the disk's own memory.)"""
    if sys.platform == "darwin":
        import fcntl

        with contextlib.suppress(OSError):  # a network drive may not know this
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)
            return
    os.fsync(file)


def _sync_folder(folder: Path) -> None:
    """Make the name of a new file in this folder survive a power cut."""
    file = os.open(folder, os.O_RDONLY)
    try:
        full_fsync(file)
    finally:
        os.close(file)
