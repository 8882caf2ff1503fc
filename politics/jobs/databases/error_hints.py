"""Translate database errors into messages that explain the fix."""

from election.stores.connections.credentials import RDS_PROXY_THROTTLED, TOO_MANY_CLIENTS
from election.stores.connections.failed_logins import RDS_PROXY_WRONG_PASSWORD
from election.stores.urls.parsing import HOSTNAME_MISMATCH_HINT
from politics.jobs.databases.server_pool import LOCK_TIMEOUT_SECONDS

PERMISSION_HINT = (
    "permission denied. The user needs SELECT, INSERT, UPDATE and DELETE on the tables politics_*, USAGE on the "
    "sequence politics_jobs_id_seq (PostgreSQL), and CREATE on the schema until the tables exist"
)
_LOCKED_HINT = (
    f"locked by another transaction for {LOCK_TIMEOUT_SECONDS:g} s. "
    "End that transaction or, if it is yours, pass it as on=connection"
)

# Each pair is (the message to show, whether the error is permanent). An empty message keeps the driver's own.
_PERMANENT = "", True
LOCKED = _LOCKED_HINT, False
DISK_FULL = "the disk is full. Free some space", False
ACCESS_DENIED = "access denied. Check the user and password in the URL, and the user's permissions", True
TIMED_OUT = "no response in time. Check the server, or raise the limit with ?timeout=60", False
READ_ONLY = "the server is read-only, probably a replica. Connect to the primary", False
ERROR_HINTS: dict[str, tuple[str, bool]] = {
    # PostgreSQL: match SQLSTATE codes, because messages are localized. Connection errors have only a message.
    "53100": DISK_FULL,
    "55P03": LOCKED,
    "57014": TIMED_OUT,
    "25006": READ_ONLY,
    "42501": (PERMISSION_HINT, True),
    RDS_PROXY_THROTTLED: ("", False),  # first, because the next entries match it too
    TOO_MANY_CLIENTS: ("the server has too many clients. Close some, or raise max_connections", False),  # likewise
    RDS_PROXY_WRONG_PASSWORD: ACCESS_DENIED,
    "28P01": ACCESS_DENIED,
    "authentication failed": ACCESS_DENIED,
    "statement pooling mode": (
        "the pooler is in statement mode. Set pool_mode = transaction, or connect directly to the server",
        True,
    ),
    # MySQL: match the error number, as in "(1205, ...)".
    "(1205,": (f"{_LOCKED_HINT}. mysqldump takes such a lock unless you pass --single-transaction", False),
    "(1290,": READ_ONLY,  # ER_OPTION_PREVENTS_STATEMENT
    "(1792,": READ_ONLY,  # ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION
    "(1044,": ACCESS_DENIED,  # ER_DBACCESS_DENIED_ERROR
    "(1045,": ACCESS_DENIED,  # ER_ACCESS_DENIED_ERROR
    "(1142,": (PERMISSION_HINT, True),  # ER_TABLEACCESS_DENIED_ERROR
    "(1665,": ("unsupported binary log format. Set binlog_format to ROW or MIXED", True),
    # SQLite
    "disk is full": DISK_FULL,
    "disk I/O error": (
        "the disk is full or failing. Check the system log. If instead the database was deleted without its -wal and "
        "-shm files, first stop all processes that use it, then delete those too",
        False,
    ),
    "database is locked": LOCKED,
    "readonly": ("the file is read-only. Give this user write permission", True),
    "unable to open": ("cannot open the file. Check its path and this user's write permission on its directory", True),
    "not a database": ("the file is not an SQLite database. Use another path", True),
    "malformed": ("the file is corrupt. Restore it from a backup, or move it away", True),
    # Any database
    "mismatch, certificate": (HOSTNAME_MISMATCH_HINT, True),
    "certificate verify failed": _PERMANENT,
    "does not match host name": _PERMANENT,
    "SSL was required": _PERMANENT,
    "no schema has been selected": _PERMANENT,
    "No space left": DISK_FULL,
    "read-only": READ_ONLY,
    "timed out": TIMED_OUT,
    # The original message is clear enough, e.g. a wrong database name or unrelated tables with our names.
    "does not exist": _PERMANENT,
    "(1049,": _PERMANENT,  # ER_BAD_DB_ERROR
    "(1054,": _PERMANENT,  # ER_BAD_FIELD_ERROR
    "(1820,": _PERMANENT,  # ER_MUST_CHANGE_PASSWORD
    "(1862,": _PERMANENT,  # ER_MUST_CHANGE_PASSWORD_LOGIN
    "(3118,": _PERMANENT,  # ER_ACCOUNT_HAS_BEEN_LOCKED
    "no such column": _PERMANENT,
}
"""The pair for each fragment of an error's text. The first fragment that matches is used."""


def explain_error(cause: BaseException) -> tuple[str, bool]:
    """Return the message to show for a driver error, and whether the error is permanent."""
    detail = cause.args[-1] if cause.args else cause  # an error number may come first
    message = str(detail).strip() or type(cause).__name__
    first_line = message.splitlines()[0]
    searchable = f"{getattr(cause, 'sqlstate', '')} {cause}"
    for fragment, (hint, permanent) in ERROR_HINTS.items():
        if fragment in searchable:
            return hint or first_line, permanent
    return first_line, False
