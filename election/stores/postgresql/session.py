"""PostgreSQL sessions, built on psycopg's libpq binding.

Messages are never resent. We enforce our own timeouts, because libpq waits until the TCP connection fails. A timed-out
statement is not cancelled: cancelling a commit that is waiting for a replica would acknowledge it unreplicated.
"""

import contextlib
import os
import sys
import time
from collections.abc import Generator, Iterable
from typing import Any

import psycopg
from psycopg import generators, pq
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, make_conninfo

from election.errors import StoreUnavailable
from election.runtime.host_names import check_host_name
from election.stores.connections.credentials import RDS_PROXY_THROTTLED, TOO_MANY_CLIENTS
from election.stores.connections.failed_logins import RDS_PROXY_WRONG_PASSWORD
from election.stores.connections.idle_connection import new_selector
from election.stores.postgresql.connection_errors import advice_on_settings, describe_endpoint, hosts_in
from election.stores.urls.parsing import UNESCAPED_PASSWORD_HINT

Row = list[bytes | None]
Settings = dict[str, Any]

# SQLSTATEs of permanent errors: a missing privilege, database, schema or column, or an incompatible table.
_PERMANENT_STATES = ("28", "3D", "3F", "42501", "42P10", "42703", "42804")
# A feature, setting or function that every real PostgreSQL has is missing.
_NOT_POSTGRESQL = ("0A", "42704", "42883")
# Permanent connection errors from libpq, Supabase, Neon and RDS Proxy, which have no SQLSTATE. Translated messages do
# not match, so they are retried.
_PERMANENT_MESSAGES = ("authentication failed", "does not exist", "no pg_hba.conf entry", "no password supplied",
          "certificate verify failed", "does not match host name", "does not support SSL", "Tenant or user not found",
          "Endpoint ID is not specified", RDS_PROXY_WRONG_PASSWORD)  # fmt: skip


def default_settings(given: Iterable[str]) -> Settings:
    """Return default settings, given the names of those already set.

    On macOS, libpq may crash in a forked process when it negotiates GSS encryption. psycopg[binary] 3.3 and later
    disable that by default, but other builds do not.
    """
    set_in_url = any(name in ("gssencmode", "service") for name in given)
    set_in_environment = "PGGSSENCMODE" in os.environ or "PGSERVICE" in os.environ
    if sys.platform == "darwin" and not (set_in_url or set_in_environment):
        return {"gssencmode": "disable"}
    return {}


def skip_standbys(settings: Settings) -> dict[str, str]:
    """Return the setting that makes libpq choose the primary among several hosts, unless the user may have set it."""
    set_in_url = "target_session_attrs" in settings or "service" in settings
    set_in_environment = "PGTARGETSESSIONATTRS" in os.environ or "PGSERVICE" in os.environ
    if set_in_url or set_in_environment or len(hosts_in(settings)) < 2:
        return {}
    if pq.version() < 140000:  # `primary` needs libpq 14. This value also turns away a read-only role
        return {"target_session_attrs": "read-write"}
    return {"target_session_attrs": "primary"}


def parse(url: str) -> Settings:
    """Parse a URL with libpq.

    Raises:
        ValueError: The URL is invalid. The message never contains part of the password.
    """
    try:
        settings: Settings = {"fallback_application_name": "politics", **conninfo_to_dict(url)}
    except (psycopg.Error, UnicodeError) as exc:
        raise ValueError(_without_url(str(exc))) from None
    ports = str(settings.get("port", "")).split(",")
    has_invalid_port = any(port and not port.isdecimal() for port in ports)
    has_stray_at_sign = "@" in f"{settings.get('host')}{settings.get('dbname')}"
    if has_invalid_port or has_stray_at_sign:
        # libpq mistook part of the password for a port, host or database name, which its errors would reveal.
        raise ValueError(UNESCAPED_PASSWORD_HINT)
    return settings


def _without_url(parse_error: str) -> str:
    """Return libpq's message without the part of the URL that it quotes, which may belong to the password."""
    text, _, quoted = parse_error.partition(': "')
    if text == "invalid percent-encoded token":
        return UNESCAPED_PASSWORD_HINT
    option = quoted.rstrip().rstrip('"')
    if text == "invalid URI query parameter" and option.isidentifier():
        return f"unknown option {option}"
    return text


def attempts(settings: Settings) -> list[Settings]:
    """Return the settings for each host, and for each of its addresses.

    Raises:
        StoreUnavailable: No host name resolves.
    """
    try:
        check_host_names(settings)
        return conninfo_attempts(settings)
    except (psycopg.Error, OSError) as exc:
        raise _unavailable(exc, settings) from exc


def check_host_names(settings: Settings) -> None:
    """Raise `OSError` if psycopg could not look up one of the hosts, which may also come from `$PGHOST`."""
    for host in hosts_in(settings):
        is_socket = host.startswith(("/", "@"))
        if not is_socket:
            check_host_name(host)


class PostgreSQLSession:
    """A connection to one host. Not thread-safe.

    Args:
        settings: One item from `attempts`.
        connect: Connection timeout in seconds.
        timeout: Response timeout in seconds.

    Raises:
        StoreUnavailable: Also raised by every method, after which the session must be closed.
    """

    def __init__(self, settings: Settings, connect: float, timeout: float) -> None:
        self._settings = settings
        self._timeout = timeout
        # The server times out first, even while waiting for a lock, so abandoned sessions do not pile up.
        statement_timeout_ms = max(1, int(timeout * 900))  # 90% of ours
        self.preamble = [
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
            f"SET LOCAL statement_timeout = {statement_timeout_ms}",
        ]
        """The statements that start every transaction."""
        try:
            steps = generators.connect(make_conninfo("", **settings, **default_settings(settings)))
            no_socket_yet = -1
            with contextlib.closing(steps):  # or a login that timed out keeps its socket until a garbage collection
                self._pg: pq.abc.PGconn = _wait(steps, no_socket_yet, time.monotonic() + connect)
        except (psycopg.Error, OSError) as exc:
            raise _unavailable(exc, settings) from exc
        self._notified = set[str]()
        # Notifications may also arrive with a statement's response.
        self._pg.notify_handler = self._on_notify

    def _on_notify(self, note: pq.PGnotify) -> None:
        self._notified.add(note.relname.decode())

    @property
    def pid(self) -> int:
        """The backend's process ID, as reported when connecting."""
        return self._pg.backend_pid

    def fileno(self) -> int:
        """Return the socket, which becomes readable when a notification arrives."""
        return self._pg.socket

    def execute(self, *statements: str) -> list[list[Row]]:
        """Run the statements as one transaction in a single simple-protocol message, and return the rows of each."""
        try:
            self._pg.send_query("; ".join([*self.preamble, *statements]).encode())
            results = _wait(generators.execute(self._pg), self._pg.socket, time.monotonic() + self._timeout)
        except (psycopg.Error, OSError) as exc:
            raise _unavailable(exc, self._settings) from exc
        for result in results:
            if result.status not in (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.TUPLES_OK):
                error = psycopg.errors.error_from_result(result)
                raise _unavailable(error, self._settings) from error
        return [
            [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
            for result in results[len(self.preamble) :]
        ]

    def query_text(self, statements: list[str]) -> str:
        """Run the statements as one transaction, and return the single value of the last one."""
        ((value,),) = self.execute(*statements)[-1]
        return (value or b"").decode(errors="replace")

    def notified_channels(self) -> set[str]:
        """Return the channels notified since the last call, without blocking."""
        try:
            self._pg.consume_input()
            for note in iter(self._pg.notifies, None):
                self._on_notify(note)
        except (psycopg.Error, OSError) as exc:
            raise _unavailable(exc, self._settings) from exc
        found = self._notified
        self._notified = set()
        return found

    def close(self) -> None:
        """Close the session. A statement in flight may still commit."""
        self._pg.finish()


class TimeoutConnection(psycopg.Connection[Any]):
    """A psycopg connection with a response timeout, for callers that need cursors, such as SQLAlchemy.

    It binds parameters on the client and prepares nothing, so one message can hold several statements.
    """

    response_timeout = 10.0
    """Response timeout in seconds."""

    @classmethod
    def open(cls, url: str, seconds: float, given: Iterable[str], **more: str) -> "TimeoutConnection":
        """Connect within `seconds` (2 at least). `given` names the URL's settings, and `more` adds to them."""
        options = {"connect_timeout": max(2, round(seconds)), **default_settings(given), **more}
        cursors = psycopg.ClientCursor[Any]
        return cls.connect(url, autocommit=True, prepare_threshold=None, cursor_factory=cursors, **options)

    def query_text(self, statements: list[str]) -> str:
        """Run the statements as one transaction, and return the single value of the last one."""
        cursor = self.execute("; ".join(statements))
        while cursor.nextset():
            pass
        ((value,),) = cursor.fetchall()
        return str(value)

    def wait(self, gen: Generator[Any, Any, Any], *_: Any, **__: Any) -> Any:
        """Return the response to a message. psycopg calls this hook to wait for each one. Raises TimeoutError."""
        try:
            return _wait(gen, self.pgconn.socket, time.monotonic() + self.response_timeout)
        except TimeoutError:
            raise TimeoutError(f"no response within {self.response_timeout:.3g} s") from None


def _wait(steps: Generator[Any, Any, Any], fileno: int, deadline: float) -> Any:
    """Drive a psycopg generator and return its result. Raises TimeoutError at the deadline.

    The generator yields the socket events that it is waiting for, and is sent those that have occurred.
    """
    try:
        step = next(steps)
        while True:
            # While connecting, the socket may change, so psycopg yields it with each step.
            if isinstance(step, tuple):
                fileno, wanted = step
            else:
                wanted = step
            with new_selector() as selector:
                selector.register(fileno, wanted)  # psycopg's wait flags equal the `selectors` events
                found = selector.select(max(0.0, deadline - time.monotonic()))
            if not found:
                raise TimeoutError("timed out")
            _, events = found[0]
            step = steps.send(events)
    except StopIteration as end:
        return end.value


def _unavailable(exc: Exception, settings: Settings) -> StoreUnavailable:
    message = exc.diag.message_primary if isinstance(exc, psycopg.Error) else None  # without the statement
    text = " ".join((message or str(exc)).split()) or type(exc).__name__
    state = getattr(exc, "sqlstate", None)
    if RDS_PROXY_THROTTLED in text or TOO_MANY_CLIENTS in text:
        permanent = False
    elif state:
        permanent = state.startswith((*_PERMANENT_STATES, *_NOT_POSTGRESQL))
    else:
        permanent = any(item in text for item in _PERMANENT_MESSAGES)
    if state == "42501":  # insufficient_privilege
        text += " (grant SELECT, INSERT, UPDATE and DELETE on politics_cells, and CREATE on its schema to create it)"
    elif state == "57014":  # query_canceled, as by statement_timeout
        text += " (the server is overloaded, or another transaction has locked politics_cells)"
    elif not state:
        advice = advice_on_settings(text, settings)
        if advice:
            text += f" ({advice})"
            permanent = True
    elif state.startswith(_NOT_POSTGRESQL) and "operator" not in text:  # a missing operator means wrong column types
        text += " (use PostgreSQL itself: CockroachDB and other compatible databases lack features that leases need)"
    return StoreUnavailable(f"PostgreSQL at {describe_endpoint(settings)} cannot be used: {text}", permanent=permanent)
