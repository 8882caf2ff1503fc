"""Cells in a table of MySQL or MariaDB.

**A swap is one statement about one row**, which compares the row's version. If another transaction has just changed the
row, the statement waits until that has ended, and then compares the version that the row has now.

**Each call is one message, and one transaction**, which is sent once. Values are in it as hexadecimal digits, so
neither the encoding nor `sql_mode` can change them.

**What others see may not be on the disk yet**, and with some settings not even what was confirmed is. A crash undoes
it. For this reason another generation begins with each start of the server.
"""

import re
import secrets
import uuid
from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

from election.errors import StoreUnavailable
from election.record import MAX_CELL_BYTES
from election.register import Cell, Swap, lease_names, store_identity
from election.runtime.forks import call_after_fork
from election.stores.ensemble import EnsembleSettings
from election.stores.mysql.session import MySQLSession, RolledBack, Row
from election.stores.sql_session import SessionRegister, Version

TABLE = (
    "CREATE TABLE IF NOT EXISTS politics_cells "
    "(name VARBINARY(255) PRIMARY KEY, data BLOB NOT NULL, version BINARY(8) NOT NULL) ENGINE=InnoDB"
)
COLUMNS = {("name", "varbinary(255)", "PRI"), ("data", "blob", ""), ("version", "binary(8)", "")}
T = TypeVar("T")
OLDEST = {"MySQL": (8, 0), "MariaDB": (10, 5)}

# The row without a name has the identity of the store, and the server that was the last to be its primary. No lease has
# an empty name. Whenever another server is the primary, this row is written, and has another version.
_MAIN = "SELECT data, version FROM politics_cells WHERE name = x''"
_SERVER = "CONCAT_WS('/', @@server_id, @@hostname, @@port)"
_OURS = "WHERE table_schema = DATABASE() AND table_name = 'politics_cells'"
# A hash of what changes when an old state may have come back.
#
# - The server and its start: UUID_SHORT() begins with the time of the start in seconds, and this part of UUID() is
#   chosen anew then. (After 16 million calls of UUID_SHORT() the next second begins, which does no harm.)
# - Whether it is a replica, which may be behind: what was read there does not count after a promotion.
# - The version of the row without a name: it tells that another server was the primary meanwhile, or that the table was
#   emptied.
# - When the table was made, as a reloaded dump does.
#
# The statement opens the table, so nobody can replace that before our transaction ends. It is no SET, which would lock
# the row.
_GENERATION = (
    f"SELECT LEFT(SHA2(CONCAT_WS('/', {_SERVER}, UUID_SHORT() >> 24, SUBSTR(UUID(), 20, 4), "
    "@@read_only, (SELECT HEX(version) FROM politics_cells WHERE name = x''), "
    f"(SELECT UNIX_TIMESTAMP(create_time) FROM information_schema.tables {_OURS})), 256), 16) INTO @politics_generation"
)
# Clusters in which several servers are written at the same time: Galera, and MySQL's Group Replication.
_SEVERAL = (
    "SHOW VARIABLES WHERE (variable_name = 'wsrep_on' AND value = 'ON') "
    "OR (variable_name = 'group_replication_single_primary_mode' AND value = 'OFF')"
)


class MySQLRegister(SessionRegister[MySQLSession]):
    """Cells in the table `politics_cells` of one database. The table is made if it is missing.

    Args:
        settings: the servers, of which one at a time is the primary; the database (`prefix`), the user, the time limit.
        path: the socket of a server on this machine.
        tls: the mode of TLS, as MySQL's own programs call it.
    """

    def __init__(self, settings: EnsembleSettings, path: str = "", tls: str = "PREFERRED") -> None:
        super().__init__()
        call_after_fork(self._begin)
        self._settings, self._path, self._tls = settings, path, tls

    def __repr__(self) -> str:
        places = self._path or ",".join(f"{host}:{port}" for host, port in self._settings.endpoints)
        return f"<MySQLRegister at {places}/{self._settings.prefix}>"

    def _places(self) -> Iterable[tuple[str, int]]:
        return self._settings.endpoints

    def _connect(self, place: tuple[str, int]) -> MySQLSession:
        return MySQLSession(self._settings, place, self._path, self._tls)

    def _check(self, session: MySQLSession, place: object) -> None:
        """Make the table and its first row if they are missing. Refuse a server or a table that cannot be used.

        Raises:
            StoreUnavailable: the message says why.
        """
        number, read_only, server, engine, columns = _state(session)
        if engine is None and not read_only:
            session.ask(TABLE)
            number, read_only, server, engine, columns = _state(session)
        kind = "MariaDB" if "MariaDB" in number else "MySQL"
        version = tuple(map(int, re.findall(r"\d+", number)[:2]))
        oldest = ".".join(map(str, OLDEST[kind]))
        reasons = [
            (version < OLDEST[kind], f"is {kind} {number}: use {oldest} or later"),
            (read_only, "is read-only, as a replica is: name the primary, or all servers"),
            (columns != COLUMNS, f"has a politics_cells that is not ours: drop or rename it, or make it so: {TABLE}"),
            (engine != "InnoDB", f"keeps politics_cells in {engine}, which has no transactions: use InnoDB"),
        ]
        for wrong, text in reasons:
            if wrong:
                raise StoreUnavailable(f"MySQL at {session.place} {text}", permanent=not read_only)
        rows = session.ask(_MAIN)[0][1]
        identity, _, last = rows[0][0].partition(b" ") if rows else (uuid.uuid4().hex.encode(), b"", b"")
        if last != server.encode() and not (rows and session.ask(_SEVERAL)[0][1]):
            data = b"%b %b" % (identity, server.encode())
            session.ask(_write(b"", data, secrets.token_bytes(8), rows[0][1] if rows else None))

    def _ask(self, *statements: str) -> list[tuple[int, Sequence[Row]]]:
        """Do these statements in one transaction that knows its generation, and return what came of them."""
        with self._use() as session:
            return session.ask(_GENERATION, *statements)[1:]

    def _look(self) -> str:
        ((_, ((generation,),)),) = self._ask("SELECT @politics_generation")
        return self._found(generation, b"")[0]

    def identity(self) -> str:
        """Return a random name, kept in a row of the table."""
        ((_, rows),) = self._ask(_MAIN)
        return store_identity("mysql", rows[0][0].partition(b" ")[0] if rows else b"")

    def read(self, name: str) -> Cell | None:
        """Return the row, or None."""
        return self.read_batch([name])[0]

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Return the rows, which one statement reads."""
        # Data that are too long for a cell need not be read to their end.
        return self._rows(names, f"SUBSTR(data, 1, {MAX_CELL_BYTES + 1})", lambda version, data: Cell(data, version))

    def versions_batch(self, names: Sequence[str]) -> list[Version | None]:
        """Return the versions of the rows, which one statement reads."""
        return self._rows(names, "NULL", lambda version, _: version)

    def _rows(self, names: Sequence[str], column: str, made: Callable[[Version, Any], T]) -> list[T | None]:
        """Return what `made` makes of the version and a column of each row; None where there is no row."""
        keys = ", ".join(_bytes(name.encode()) for name in names)
        ((_, rows),) = self._ask(
            f"SELECT name, @politics_generation, version, {column} FROM politics_cells WHERE name IN ({keys})"
        )
        found = {name: made(self._found(generation, version), data) for name, generation, version, data in rows}
        return [found.get(name.encode()) for name in names]

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Version | None]) -> None:
        """Do the swaps in one transaction. Each succeeds or is refused by itself, unless nothing is known of any."""
        # Each transaction locks its rows in the order of their names, so hardly ever do two wait for each other.
        order = sorted(range(len(swaps)), key=lambda number: swaps[number].name.encode())
        versions = [secrets.token_bytes(8) for _ in swaps]
        found: list[Version | None] = [None] * len(swaps)
        try:
            ((_, ((generation,),)), *done) = self._ask(
                "SELECT @politics_generation", *(_statement(swaps[number], versions[number]) for number in order)
            )
        except RolledBack:
            done = []
        for number, (changed, _) in zip(order, done, strict=False):
            if changed:
                found[number] = self._found(generation, versions[number])
        answers += found

    def remove_batch(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Remove the rows in one transaction, which locks them in the order of their names, as `swap_batch` does."""
        order = sorted((name.encode(), version) for name, version in cells)
        try:
            done = self._ask(*(f"DELETE FROM politics_cells {_unchanged(*each)}" for each in order))
        except RolledBack:
            return 0
        return sum(changed for changed, _ in done)

    def names(self) -> Iterable[str]:
        """Return all names, sorted."""
        ((_, rows),) = self._ask("SELECT name FROM politics_cells")
        return lease_names(row[0] for row in rows)


def _state(session: MySQLSession) -> tuple[str, bool, str, str | None, set[Row]]:
    """Return the server's version, whether it is read-only, its name, and the engine and the columns of our table."""
    (_, ((number, read_only, server, engine),)), (_, columns) = session.ask(
        f"SELECT VERSION(), @@read_only, {_SERVER}, (SELECT engine FROM information_schema.tables {_OURS})",
        f"SELECT column_name, column_type, column_key FROM information_schema.columns {_OURS}",
    )
    return number, str(read_only) not in ("0", "OFF"), server, engine, set(columns)


def _bytes(raw: bytes) -> str:
    """Return bytes as SQL."""
    return f"x'{raw.hex()}'"


def _write(key: bytes, data: bytes, version: bytes, expected: bytes | None) -> str:
    """Return the statement that writes a row over the version `expected`, or a new one. It then changes one row."""
    if expected is None:
        return (
            f"INSERT INTO politics_cells (name, data, version) VALUES ({_bytes(key)}, {_bytes(data)}, "
            f"{_bytes(version)}) ON DUPLICATE KEY UPDATE name = name"
        )
    return f"UPDATE politics_cells SET data = {_bytes(data)}, version = {_bytes(version)} {_where(key, expected)}"


def _where(key: bytes, version: bytes) -> str:
    return f"WHERE name = {_bytes(key)} AND version = {_bytes(version)}"


def _unchanged(key: bytes, expected: Version) -> str:
    """Return the condition that a row still has a version, in a transaction that knows its generation."""
    generation, version = expected
    return f"{_where(key, version)} AND @politics_generation = '{generation}'"


def _statement(swap: Swap, version: bytes) -> str:
    """Return the statement for a swap. It changes a row if the swap succeeds."""
    if swap.expected is None:
        return _write(swap.name.encode(), swap.data, version, None)
    generation, expected = swap.expected
    return f"{_write(swap.name.encode(), swap.data, version, expected)} AND @politics_generation = '{generation}'"
