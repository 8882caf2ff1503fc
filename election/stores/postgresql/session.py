"""Sessions with PostgreSQL, over psycopg's binding of libpq.

Each message is sent once. Each wait has a limit of ours, since libpq waits until the TCP connection ends. We cancel
nothing when we give up: a commit that waits for its replica would then be confirmed without it.
"""

import os
import sys
import time
from collections.abc import Generator, Iterable
from typing import Any

import psycopg
from psycopg import generators, pq
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, make_conninfo

from election.errors import StoreUnavailable
from election.stores.idle_connection import new_selector
from election.stores.urls import POOLER_OPTIONS_HINT, UNESCAPED

Row = list[bytes | None]
Settings = dict[str, Any]

# The codes of errors that last: a missing right, database, schema or column, or a table of another shape.
_PERMANENT = ("28", "3D", "3F", "42501", "42P10", "42703", "42804")
# Something is missing that each PostgreSQL has: a feature, a setting, a function.
_NOT_POSTGRESQL = ("0A", "42704", "42883")
# Errors that last and have no code: those of libpq, Supabase and Neon before there is a session. In other languages we
# do not know them, and try again.
_TEXTS = ("authentication failed", "does not exist", "no pg_hba.conf entry", "no password supplied",
          "certificate verify failed", "does not match host name", "does not support SSL", "Tenant or user not found",
          "Endpoint ID is not specified", "unsupported startup parameter")  # fmt: skip


def more_settings(given: Iterable[str]) -> Settings:
    """Return the settings to add to those whose names are `given`.

    On macOS libpq may crash in a forked process when it asks Kerberos for encryption. psycopg[binary] 3.3 and later do
    not ask by themselves, others do.
    """
    chosen = {"gssencmode", "service"}.intersection(given) or {"PGGSSENCMODE", "PGSERVICE"}.intersection(os.environ)
    return {"gssencmode": "disable"} if sys.platform == "darwin" and not chosen else {}


def parse(url: str) -> Settings:
    """Return the settings in a URL as libpq reads it.

    Raises:
        ValueError: libpq cannot read it. The message has no part of the URL that may be of a password.
    """
    try:
        settings: Settings = {"fallback_application_name": "politics", **conninfo_to_dict(url)}
    except (psycopg.Error, UnicodeError) as exc:
        text, _, quoted = str(exc).partition(': "')
        text = UNESCAPED if text == "invalid percent-encoded token" else text
        option = quoted.rstrip().rstrip('"') if text == "invalid URI query parameter" else ""
        raise ValueError(f"unknown option {option}" if option.isidentifier() else text) from None
    ports = str(settings.get("port", "")).split(",")
    if (
        not all(port.isdecimal() or not port for port in ports)
        or "@" in f"{settings.get('host')}{settings.get('dbname')}"
    ):
        # libpq has taken a part of the password for a port, a host or a name, and its errors would show that.
        raise ValueError(UNESCAPED)
    return settings


def place(settings: Settings) -> str:
    """Return `host:port/database` for messages."""
    host = settings.get("host") or settings.get("hostaddr") or "localhost"
    return f"{host}:{settings.get('port') or 5432}/{settings.get('dbname') or ''}"


def attempts(settings: Settings) -> list[Settings]:
    """Return the settings for each host, and for each of its addresses.

    Raises:
        StoreUnavailable: no host has an address.
    """
    try:
        return conninfo_attempts(settings)
    except (psycopg.Error, OSError) as exc:
        raise _unavailable(exc, settings) from exc


class PostgreSQLSession:
    """One connection to one host, which is used by one thread at a time.

    Args:
        settings: one of `attempts`.
        connect: seconds for connecting.
        timeout: seconds for each answer.

    Raises:
        StoreUnavailable: so do all methods. Close the session then.
    """

    def __init__(self, settings: Settings, connect: float, timeout: float) -> None:
        self._settings, self._timeout = settings, timeout
        # The server gives up before we do, also if it waits for a lock. So no session is left waiting there.
        self._before = (
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; "
            f"SET LOCAL statement_timeout = {max(1, int(timeout * 900))}; "
        )
        try:
            steps = generators.connect(make_conninfo("", **settings, **more_settings(settings)))
            self._pg: pq.abc.PGconn = _wait(steps, -1, time.monotonic() + connect)
        except (psycopg.Error, OSError) as exc:
            raise _unavailable(exc, settings) from exc
        self._heard = set[str]()
        # Notifications may also come with the answer to a statement.
        self._pg.notify_handler = self._hear

    def _hear(self, note: pq.PGnotify) -> None:
        self._heard.add(note.relname.decode())

    @property
    def pid(self) -> int:
        """The id of the server process that serves this connection, as the server said when we connected."""
        return self._pg.backend_pid

    def fileno(self) -> int:
        """Return the socket. It can be read when a notification has come."""
        return self._pg.socket

    def ask(self, *statements: str) -> list[list[Row]]:
        """Do these statements in one transaction, and return the rows of each. An error undoes them all.

        They are one message of the simple protocol.
        """
        try:
            self._pg.send_query((self._before + "; ".join(statements)).encode())
            results = _wait(generators.execute(self._pg), self._pg.socket, time.monotonic() + self._timeout)
        except (psycopg.Error, OSError) as exc:
            raise _unavailable(exc, self._settings) from exc
        for result in results:
            if result.status not in (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.TUPLES_OK):
                error = psycopg.errors.error_from_result(result)
                raise _unavailable(error, self._settings) from error
        return [
            [[one.get_value(row, column) for column in range(one.nfields)] for row in range(one.ntuples)]
            for one in results[2:]
        ]

    def heard(self) -> set[str]:
        """Return the channels that were notified since the last call; does not wait."""
        try:
            self._pg.consume_input()
            while note := self._pg.notifies():
                self._hear(note)
        except (psycopg.Error, OSError) as exc:
            raise _unavailable(exc, self._settings) from exc
        found, self._heard = self._heard, set()
        return found

    def close(self) -> None:
        """End the session. A statement that is under way may still be done."""
        self._pg.finish()


class PatientConnection(psycopg.Connection[Any]):
    """psycopg's own connection, for SQLAlchemy and others who want cursors. Its answers have a limit, too.

    It prepares nothing, and writes values into the SQL. So several statements can be one message.
    """

    patience = 10.0
    """Seconds for each answer."""

    @classmethod
    def open(cls, url: str, seconds: float, given: Iterable[str], **more: str) -> "PatientConnection":
        """Connect in so many seconds, two at least. `given` are the names of the settings in the URL, `more` others."""
        options = {"connect_timeout": max(2, round(seconds)), **more_settings(given), **more}
        cursors = psycopg.ClientCursor[Any]
        return cls.connect(url, autocommit=True, prepare_threshold=None, cursor_factory=cursors, **options)

    def wait(self, gen: Generator[Any, Any, Any], *_: Any, **__: Any) -> Any:
        """Return the answer to a message; raise TimeoutError if it does not come in time."""
        try:
            return _wait(gen, self.pgconn.socket, time.monotonic() + self.patience)
        except TimeoutError:
            raise TimeoutError(f"it has not answered for {self.patience:.3g} s") from None


def _wait(steps: Generator[Any, Any, Any], fileno: int, until: float) -> Any:
    """Run a generator of psycopg to its end, and return its result.

    Raises:
        TimeoutError: it did not end by `until`.
    """
    try:
        step = next(steps)
        while True:
            # While it connects it says which socket to wait for, since that may change.
            fileno, wanted = step if isinstance(step, tuple) else (fileno, step)
            with new_selector() as selector:
                selector.register(fileno, wanted)  # psycopg's numbers for reading and writing are those of `selectors`
                found = selector.select(max(0.0, until - time.monotonic()))
            if not found:
                raise TimeoutError("timed out")
            step = steps.send(found[0][1])
    except StopIteration as end:
        return end.value


def _unavailable(exc: Exception, settings: Settings) -> StoreUnavailable:
    said = exc.diag.message_primary if isinstance(exc, psycopg.Error) else None  # without the statement
    text = " ".join((said or str(exc)).split()) or type(exc).__name__
    state = getattr(exc, "sqlstate", None)
    lasts = state.startswith((*_PERMANENT, *_NOT_POSTGRESQL)) if state else any(each in text for each in _TEXTS)
    if state == "42501":
        text += " (it takes SELECT, INSERT, UPDATE and DELETE on politics_cells, and CREATE on its schema to create it)"
    elif state and state.startswith(_NOT_POSTGRESQL) and "operator" not in text:  # which a table of other types lacks
        text += " (it takes PostgreSQL itself: CockroachDB and others that speak its protocol lack what leases need)"
    elif "unsupported startup parameter" in text:
        text += f" ({POOLER_OPTIONS_HINT})"
    elif state == "57014":
        text += " (it is busy, or somebody has locked politics_cells: let that transaction end)"
    return StoreUnavailable(f"PostgreSQL at {place(settings)} cannot be used: {text}", permanent=lasts)
