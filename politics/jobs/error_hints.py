"""What databases say when something goes wrong, and what to tell a person in its place."""

from election.stores.urls import HOSTNAME_MISMATCH_HINT, POOLER_OPTIONS_HINT
from politics.jobs.server_pool import BUSY

RIGHTS = (
    "this user lacks a right. It takes SELECT, INSERT, UPDATE and DELETE on the tables politics_*, in PostgreSQL USAGE "
    "on the sequence politics_jobs_id_seq, and CREATE on their schema while a table is missing"
)
LOCKED = (
    f"somebody has kept it locked for {BUSY:g} s: let that transaction end. If it is your own, pass on= its connection",
    False,
)
FULL = "its disk is full: free some space", False
REFUSED = "it does not accept the user or the password in the URL, or the user has no right to it", True
SILENT = "it has not answered in time: look at it, or let it take longer with ?timeout=60", False
READ_ONLY = "it can only be read, as a replica: name the primary", False
CAUSES: dict[str, tuple[str, bool]] = {
    # PostgreSQL's codes, since its texts are in many languages. Before there is a session, there is only a text.
    "53100": FULL,
    "55P03": LOCKED,
    "57014": SILENT,
    "25006": READ_ONLY,
    "unsupported startup parameter": (POOLER_OPTIONS_HINT, True),
    "42501": (RIGHTS, True),
    "28P01": REFUSED,
    "authentication failed": REFUSED,
    "statement pooling mode": (
        "its pooler lends a connection for a single statement: set pool_mode = transaction there, or name the server",
        True,
    ),
    # MySQL
    "(1205,": (f"{LOCKED[0]}. mysqldump locks it unless it is given --single-transaction", False),
    "(1290,": READ_ONLY,
    "(1792,": READ_ONLY,
    "(1044,": REFUSED,
    "(1045,": REFUSED,
    "(1142,": (RIGHTS, True),
    "(1665,": ("its binary log cannot have what jobs write: set binlog_format to ROW or MIXED", True),
    # SQLite
    "disk is full": FULL,
    "disk I/O error": ("its disk is full, or fails: look at the system's log", False),
    "database is locked": LOCKED,
    "readonly": ("this user must not write to it", True),
    "unable to open": ("the file cannot be opened: correct its path, or let this user write to its folder", True),
    "not a database": ("the file is something else: name another one", True),
    "malformed": ("the file is damaged: restore it from a backup, or move it away", True),
    # all
    "mismatch, certificate": (HOSTNAME_MISMATCH_HINT, True),
    "certificate verify failed": ("", True),
    "does not match host name": ("", True),
    "SSL was required": ("", True),
    "no schema has been selected": ("", True),
    "No space left": FULL,
    "read-only": READ_ONLY,
    "timed out": SILENT,
    # Their own words say it best: the name of the database is wrong, or somebody else has such tables.
    "does not exist": ("", True),
    "(1049,": ("", True),
    "(1054,": ("", True),
    "(1820,": ("", True),
    "(1862,": ("", True),
    "(3118,": ("", True),
    "no such column": ("", True),
}
"""Parts of what databases say. For each: what to tell a person in its place, and whether that lasts until one acts."""


def explained(cause: BaseException) -> tuple[str, bool]:
    """Return what to tell a person of a driver's error, and whether it lasts until somebody acts."""
    said = str(cause.args[-1] if cause.args else cause).strip() or type(cause).__name__
    whole = f"{getattr(cause, 'sqlstate', '')} {cause}"
    text, permanent = next((known for part, known in CAUSES.items() if part in whole), ("", False))
    return text or said.splitlines()[0], permanent
