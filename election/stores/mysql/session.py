"""Sessions with MySQL or MariaDB, over PyMySQL.

Each message is sent once, and each wait for an answer has a limit.
"""

import socket
import ssl
from collections.abc import Sequence
from typing import Any

import pymysql  # type: ignore[import-untyped]
from pymysql.constants import CLIENT, CR  # type: ignore[import-untyped]

from election.errors import StoreUnavailable
from election.runtime.forks import no_fork
from election.stores.access import Files, StoreRefused
from election.stores.ensemble import EnsembleSettings
from election.stores.mysql.handshakes import wait_for_greeting, wait_for_turn
from election.stores.urls import HOSTNAME_MISMATCH_HINT

Row = tuple[Any, ...]

# Errors that last: a wrong user, password, host, database or way to log in, a missing right, a column or a table of
# another shape, a binary log that cannot have what we write, no TLS where the server wants it.
_PERMANENT = {
    1044, 1045, 1049, 1054, 1130, 1142, 1143, 1251, 1524, 1665, 1698, 1820, 1862, 2026, 2059, 3118, 3159, 4151,
}  # fmt: skip
_LOCKED = "somebody has locked politics_cells, as mysqldump does without --single-transaction"
_ADVICE = {
    1129: "flush the server's host cache, and raise max_connect_errors or set skip_name_resolve",
    1142: "it takes SELECT, INSERT, UPDATE and DELETE on politics_cells, and CREATE while it is missing",
    1205: f"{_LOCKED}: let that transaction end",
    1665: "set binlog_format to ROW or MIXED",
    3159: "add ca=/path/ca.pem or ssl=true to the URL",
}
# The whole transaction was rolled back, and none of it will ever land: a deadlock, or in Galera a write on another node
# that was first (1213); a row that has changed since the transaction began (1020); the same as 1213 in MySQL's Group
# Replication (3101).
_ROLLED_BACK = {1020, 1213, 3101}


class RolledBack(StoreUnavailable):
    """The store has undone the whole transaction, since others were first. Nothing of it has landed, or ever will."""


class MySQLSession:
    """One connection to one server, which is used by one thread at a time.

    Args:
        settings: the user, the password, the database (`prefix`), the time limit, and the files for TLS.
        place: host and port.
        path: the socket of a server on this machine, instead of `place`.
        tls: the mode of TLS, as MySQL's own programs call it.

    Raises:
        StoreUnavailable: so do all methods. Close the session then.
    """

    def __init__(self, settings: EnsembleSettings, place: tuple[str, int], path: str, tls: str) -> None:
        self.place = f"{path or f'{place[0]}:{place[1]}'}/{settings.prefix}"
        timeout = settings.timeout
        try:
            self._mysql, self._fileno = open_connection(
                settings, place, path, tls, conv={}, client_flag=CLIENT.MULTI_STATEMENTS, autocommit=None
            )
            # The server gives up before we do, or soon after us. So no session is left waiting for a lock.
            wait = max(1, int(timeout * 0.9))
            self._mysql.query("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
            self._mysql.query(f"SET SESSION innodb_lock_wait_timeout = {wait}, lock_wait_timeout = {wait}")
        except (pymysql.MySQLError, OSError, StoreRefused, RuntimeError) as exc:
            raise self._unavailable(exc) from exc

    def fileno(self) -> int:
        """Return the socket."""
        return self._fileno

    def ask(self, *statements: str) -> list[tuple[int, Sequence[Row]]]:
        """Do these statements in one transaction. Return for each how many rows it changed, and the rows that it found.

        They are one message. After an error the server does no more of it, and `close` undoes what it has done.

        Raises:
            RolledBack: nothing of it has landed, or ever will.
        """
        # A proxy that lets replicas answer what begins with SELECT sends this to the primary. The end of the
        # transaction is spelled out, since `completion_type` may be set to something else.
        message = "; ".join(["START TRANSACTION", *statements, "COMMIT AND NO CHAIN NO RELEASE"])
        found = []
        try:
            cursor = self._mysql.cursor()
            cursor.execute(message)
            while cursor.nextset():
                found.append((cursor.rowcount, cursor.fetchall()))
        except (pymysql.MySQLError, OSError) as exc:
            raise self._unavailable(exc) from exc
        return found[:-1]

    def close(self) -> None:
        """End the session. A statement that is under way may still be done."""
        if self._mysql.open:
            self._mysql.close()

    def _unavailable(self, exc: Exception) -> StoreUnavailable:
        code = exc.args[0] if isinstance(exc, pymysql.MySQLError) and len(exc.args) > 1 else 0
        text = " ".join(str(exc.args[1] if code else exc).split()) or type(exc).__name__
        lasts = code in _PERMANENT or isinstance(exc, StoreRefused) or "certificate verify failed" in text
        advice = HOSTNAME_MISMATCH_HINT if "mismatch, certificate" in text else _ADVICE.get(code, "")
        if code == CR.CR_SERVER_LOST and "timed out" in text:
            advice = f"it is busy or cut off, or {_LOCKED}"
        if isinstance(exc, RuntimeError):  # PyMySQL needs a library to encrypt the password
            lasts, advice = (
                True,
                "install it with pip. With TLS, which ssl=true or ca= asks for, cryptography is not needed",
            )
        kind = RolledBack if code in _ROLLED_BACK else StoreUnavailable
        said = f"MySQL at {self.place} cannot be used: {text}{advice and f' ({advice})'}"
        return kind(said, permanent=lasts)


def open_connection(
    settings: EnsembleSettings, place: tuple[str, int], path: str, tls: str, **options: Any
) -> tuple[Any, int]:
    """Return a new connection of PyMySQL, and its socket. `options` are more of PyMySQL's own.

    Raises:
        pymysql.MySQLError, OSError: the server does not answer, or refuses.
        StoreRefused: the files for TLS cannot be used, or the server has no TLS.
        RuntimeError: PyMySQL lacks a library to encrypt the password.
    """
    context = None
    if tls not in ("DISABLED", "PREFERRED"):
        context = Files(settings.ca or "", settings.cert or "", settings.key or "").context()
        context.check_hostname = tls == "VERIFY_IDENTITY"
        context.verify_mode = ssl.CERT_NONE if tls == "REQUIRED" else ssl.CERT_REQUIRED
    # Bytes, since PyMySQL knows only passwords of Western Europe as text.
    login = {"user": settings.user or None, "password": settings.password.encode(), "database": settings.prefix}
    options = {"read_timeout": settings.timeout, "write_timeout": settings.timeout, **options}
    with no_fork:  # it makes a TLS context
        connection = pymysql.connect(
            host=place[0], port=place[1], **login, ssl=context, ssl_disabled=tls == "DISABLED",
            program_name="politics", defer_connect=True, **options,
        )  # fmt: skip
    wait_for_turn(place, settings.timeout)
    made = _connected(place, path, settings.timeout)
    if not path:  # MySQL does not count errors on a Unix socket
        wait_for_greeting(connection, made, place, options["read_timeout"])
    fileno = made.fileno()  # which stays the same with TLS
    connection.connect(made)
    if context and made.fileno() >= 0:  # PyMySQL before 1.2 goes on without, and has left this socket as it was
        connection.close()
        raise StoreRefused("it has no TLS")
    return connection, fileno


def _connected(place: tuple[str, int], path: str, timeout: float) -> socket.socket:
    if path:
        made = socket.socket(socket.AF_UNIX)
        try:
            made.settimeout(timeout)
            made.connect(path)
        except BaseException:
            made.close()
            raise
    else:
        made = socket.create_connection(place, timeout)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return made
