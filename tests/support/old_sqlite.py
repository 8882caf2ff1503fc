"""SQLite as RHEL 8 has it: a connection that refuses what is newer than version 3.26, in SQLite's own words."""

import functools
import re
import sqlite3
from typing import Any, Self

import pytest

NEWER = re.compile(
    r"\b(?:RETURNING|MATERIALIZED|STRICT|GENERATED|NULLS|(?<=ON CONFLICT DO )UPDATE|(?:RIGHT|FULL)(?= (?:OUTER )?JOIN)"
    r"|(?<=VACUUM )INTO|(?<=IS )(?:NOT )?DISTINCT|(?<=DROP )COLUMN)\b|->"
    r"|\b(?P<function>iif|format|unixepoch|timediff|unhex|octet_length|concat|concat_ws|string_agg)\(",
    re.I,
)
"""What one may come to write. `UPDATE … FROM` is newer too, but a pattern cannot tell it."""


class OldCursor(sqlite3.Cursor):
    """Executes statements that version 3.26 knows."""

    def execute(self, sql: str, parameters: Any = ()) -> Self:
        """Execute one."""
        refuse(sql)
        return super().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any) -> Self:
        """Execute one with each of these parameters."""
        refuse(sql)
        return super().executemany(sql, parameters)


class OldConnection(sqlite3.Connection):
    """The `factory` for `sqlite3.connect`."""

    def cursor(self, factory: Any = OldCursor) -> Any:
        """Return a cursor; `execute` uses one, too."""
        return super().cursor(factory)

    def executescript(self, sql: str) -> sqlite3.Cursor:
        """Execute statements that version 3.26 knows."""
        refuse(sql)
        return super().executescript(sql)


@pytest.fixture
def old_sqlite(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let this process have version 3.26."""
    monkeypatch.setattr(sqlite3, "connect", functools.partial(sqlite3.connect, factory=OldConnection))
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 26, 0))


def refuse(sql: str) -> None:
    """Raise what version 3.26 raises if this is newer."""
    if found := NEWER.search(sql):
        text = f"no such function: {found['function']}" if found["function"] else f'near "{found[0]}": syntax error'
        error = sqlite3.OperationalError(text)
        error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_ERROR, "SQLITE_ERROR"
        raise error
