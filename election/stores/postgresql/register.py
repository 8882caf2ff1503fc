"""Cells in a table of PostgreSQL.

**A swap is one statement about one row**, which compares the row's version. `READ COMMITTED` is enough for that. If
another transaction has just changed the row, the statement waits until that has ended, and then compares the version
that the row has now. (At a higher isolation level it would fail, and nobody would know whether the swap has landed.) An
`INSERT … ON CONFLICT DO NOTHING` waits in the same way, and then does nothing.

**Each call is one message, and one transaction.** It sets the isolation level and the time limit itself, and leaves
nothing in the session. So a pooler may give it to any of its sessions. It is sent once: neither we nor libpq repeat it.
Values are in it as hexadecimal digits, so neither the encoding nor a setting can change them.

**What was confirmed is on the disk.** PostgreSQL shows nobody a commit that it has not flushed, unless
`synchronous_commit` is off for it. For our swaps it never is.
"""

import re
import secrets
import uuid
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from election.errors import StoreUnavailable
from election.record import MAX_CELL_BYTES
from election.register import Cell, Hints, Swap, lease_names, store_identity
from election.stores.notifications import HintListener
from election.stores.postgresql.notifications import Notifications, channel_of
from election.stores.postgresql.session import PostgreSQLSession, Row, Settings, attempts, parse, place
from election.stores.sql_session import SessionRegister, Version

TABLE = (
    "CREATE TABLE IF NOT EXISTS politics_cells (name bytea PRIMARY KEY, data bytea NOT NULL, version bytea NOT NULL)"
)
T = TypeVar("T")
OLDEST = 13
"""The oldest version that will do. Earlier ones apply `statement_timeout` to a message as a whole."""
IDENTITY = ""
"""The name of the row that has the identity of the store. No lease has an empty name."""

# A hash of the server's start time and of the path of the table's file. The start time changes when the server is
# restarted or restored, or a replica is promoted. The path changes when the table is dropped, truncated or restored,
# and has the number of the database. Each statement has this in it, since behind a pooler a connection outlives its
# server, and a table can be replaced at any time. It costs no round trip, and every user may read it, also where a
# provider runs the server.
_GENERATION = (
    "encode(substr(sha256(timestamptz_send(pg_postmaster_start_time()) || "
    "textsend(pg_relation_filepath(tableoid))), 1, 8), 'hex')"
)
# Sends the notification at the commit. The commit must wait for the disk, whatever the default of the database is.
# Without fsync the disk is elsewhere, and `local` would not wait for it.
_NOTE = (
    "SELECT generation, pg_notify('{channel}', ''), CASE WHEN current_setting('synchronous_commit') = 'off' OR "
    "current_setting('synchronous_commit') = 'local' AND current_setting('fsync') = 'off' "
    "THEN set_config('synchronous_commit', 'on', true) END FROM swapped"
)
_SERVER = (
    "SELECT pg_is_in_recovery(), current_setting('fsync'), current_setting('server_version_num'), version(), "
    "relpersistence, "
    f"relkind, {_GENERATION} FROM (SELECT to_regclass('politics_cells') AS tableoid) AS t "
    "LEFT JOIN pg_class AS c ON c.oid = t.tableoid"
)


class PostgreSQLRegister(SessionRegister[PostgreSQLSession]):
    """Cells in the table `politics_cells` of one database. The table is made if it is missing."""

    def __init__(self, url: str, timeout: float = 1.0, *, durable: bool = False) -> None:
        super().__init__()
        self._settings = parse(url)
        self.timeout, self._durable = timeout, durable
        connect = float(self._settings.get("connect_timeout") or 0)
        self._connect_timeout = connect if connect > 0 else timeout
        self._listener = HintListener(lambda: Notifications(self._open))

    def __repr__(self) -> str:
        return f"<PostgreSQLRegister at {place(self._settings)}>"

    def _places(self) -> Iterable[Settings]:
        """Return the settings for each address of each host."""
        return attempts(self._settings)

    def _connect(self, place: Settings) -> PostgreSQLSession:
        return PostgreSQLSession(place, self._connect_timeout, self.timeout)

    def _check(self, session: PostgreSQLSession, settings: Settings) -> None:
        """Make the table if it is missing. Refuse a server that may lose what it has confirmed.

        Raises:
            StoreUnavailable: the message says why the server cannot be used.
        """
        (found,) = session.ask(_SERVER)[0]
        if found[0] == b"f" and found[4] is None:
            try:
                session.ask(TABLE)
                (found,) = session.ask(_SERVER)[0]
            except StoreUnavailable:
                # If several processes make the table at once, all but one may fail. Then it is there.
                (found,) = session.ask(_SERVER)[0]
                if found[4] is None:
                    raise
        recovery, fsync, number, product, persistence, kind, generation = [each and each.decode() for each in found]
        version = int(number or 0) // 10000
        reasons = [
            (
                bool(re.search("CockroachDB|-YB-", product or "")),
                "is several servers (CockroachDB, YugabyteDB), which do not say together whether older data have come "
                "back: use PostgreSQL itself",
            ),
            (recovery != "f", "is a standby, which cannot be written: name the primary, or all hosts of the cluster"),
            (version < OLDEST, f"is version {version}: use {OLDEST} or later"),
            (
                fsync != "on" and not self._durable,
                "has fsync = off, so a power cut undoes what it has confirmed: set fsync = on. If its storage syncs by "
                "itself, as that of Neon does, add ?durable=yes to the URL",
            ),
            (persistence != "p", "has an unlogged or temporary table politics_cells, which a crash empties: drop it"),
            (kind != "r" or not generation, "has a politics_cells that is no ordinary table: drop or rename it"),
        ]
        for wrong, text in reasons:
            if wrong:
                lasts = recovery == "f"  # a standby may be promoted
                raise StoreUnavailable(f"PostgreSQL at {place(settings)} {text}", permanent=lasts)

    def _ask(self, *statements: str) -> list[list[Row]]:
        with self._use() as session:
            return session.ask(*statements)

    def _look(self) -> str:
        ((row,),) = self._ask(f"SELECT {_GENERATION} FROM (SELECT to_regclass('politics_cells') AS tableoid) AS t")
        return self._version(row[0], None)[0]

    def _version(self, generation: bytes | None, version: bytes | None) -> Version:
        return self._found((generation or b"").decode(), version or b"")

    def identity(self) -> str:
        """Return a random name, kept in a row of the table."""
        cell = self.read(IDENTITY)
        if cell is None:
            self._ask(f"{_insert(IDENTITY.encode(), uuid.uuid4().hex.encode(), b'1')} SELECT 1")
            cell = self.read(IDENTITY)
        return store_identity("postgresql", cell.data if cell else b"")

    def read(self, name: str) -> Cell | None:
        """Return the row, or None."""
        return self.read_batch([name])[0]

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Return the rows, which one statement reads."""
        # Data that are too long for a cell need not be read to their end.
        data = f"encode(substr(data, 1, {MAX_CELL_BYTES + 1}), 'hex')"
        return self._rows(names, data, lambda version, raw: Cell(bytes.fromhex(raw.decode()), version))

    def versions_batch(self, names: Sequence[str]) -> list[Version | None]:
        """Return the versions of the rows, which one statement reads."""
        return self._rows(names, "''", lambda version, _: version)

    def _rows(self, names: Sequence[str], column: str, made: Callable[[Version, bytes], T]) -> list[T | None]:
        """Return what `made` makes of the version and a column of each row; None where there is no row."""
        keys = ", ".join(_bytes(name.encode()) for name in names)
        rows = self._ask(
            f"SELECT encode(name, 'hex'), {_GENERATION}, encode(version, 'hex'), {column} FROM politics_cells "
            f"WHERE name = ANY (ARRAY[{keys}])"
        )[0]
        found = {row[0]: made(self._version(row[1], row[2]), row[3] or b"") for row in rows}
        return [found.get(name.encode().hex().encode()) for name in names]

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Version | None]) -> None:
        """Do the swaps in one transaction. Each succeeds or is refused by itself, unless nothing is known of any."""
        # Each transaction locks its rows in the order of their names, so no two transactions wait for each other.
        order = sorted(range(len(swaps)), key=lambda number: swaps[number].name.encode())
        versions = [secrets.token_hex(8).encode() for _ in swaps]
        found: list[Version | None] = [None] * len(swaps)
        for number, rows in zip(order, self._ask(*(_statement(swaps[n], versions[n]) for n in order)), strict=True):
            if rows:
                found[number] = self._version(rows[0][0], versions[number])
        answers += found

    def remove_batch(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Remove the rows in one transaction, which locks them in the order of their names, as `swap_batch` does."""
        order = sorted((name.encode(), version) for name, version in cells)
        rows = self._ask(*(f"DELETE FROM politics_cells {_unchanged(*each)} RETURNING 1" for each in order))
        return sum(map(len, rows))

    def watch(self, name: str, news: Callable[[], object]) -> Hints:
        """Have `news` called when a swap notifies the channel of the cell."""
        return self._listener.watch(name, news)

    def names(self) -> Iterable[str]:
        """Return all names, sorted."""
        rows = self._ask("SELECT encode(name, 'hex') FROM politics_cells")[0]
        return lease_names(bytes.fromhex((row[0] or b"").decode()) for row in rows)

    def close(self) -> None:
        """Close the connections, if this process opened them, and end all hints."""
        self._listener.close()
        super().close()


def _bytes(raw: bytes) -> str:
    """Return bytes as SQL."""
    return f"decode('{raw.hex()}', 'hex')"


def _insert(key: bytes, data: bytes, version: bytes) -> str:
    return (
        f"WITH swapped AS (INSERT INTO politics_cells (name, data, version) VALUES ({_bytes(key)}, {_bytes(data)}, "
        f"{_bytes(version)}) ON CONFLICT (name) DO NOTHING RETURNING {_GENERATION} AS generation)"
    )


def _statement(swap: Swap, version: bytes) -> str:
    """Return the statement for a swap. It returns a row if the swap succeeds."""
    key, note = swap.name.encode(), _NOTE.format(channel=channel_of(swap.name))
    raw = bytes.fromhex(version.decode())
    if swap.expected is None:
        return f"{_insert(key, swap.data, raw)} {note}"
    return (
        f"WITH swapped AS (UPDATE politics_cells SET data = {_bytes(swap.data)}, version = {_bytes(raw)} "
        f"{_unchanged(key, swap.expected)} RETURNING {_GENERATION} AS generation) {note}"
    )


def _unchanged(key: bytes, expected: Version) -> str:
    """Return the condition that a row still has a version."""
    generation, version = expected
    return (
        f"WHERE name = {_bytes(key)} AND version = {_bytes(bytes.fromhex(version.decode()))} "
        f"AND {_GENERATION} = '{generation}'"
    )
