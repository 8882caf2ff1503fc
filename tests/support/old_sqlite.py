"""Simulates RHEL 8's SQLite 3.26: connections reject newer syntax with SQLite's own error messages."""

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
"""Syntax and functions added after 3.26. `UPDATE … FROM` is also newer, but a regex cannot detect it."""


class OldCursor(sqlite3.Cursor):
    def execute(self, sql: str, parameters: Any = ()) -> Self:
        refuse(sql)
        return super().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any) -> Self:
        refuse(sql)
        return super().executemany(sql, parameters)


class OldConnection(sqlite3.Connection):
    """The `factory` for `sqlite3.connect`."""

    def cursor(self, factory: Any = OldCursor) -> Any:
        """Return an `OldCursor`. `Connection.execute` calls this too."""
        return super().cursor(factory)

    def executescript(self, sql: str) -> sqlite3.Cursor:
        refuse(sql)
        return super().executescript(sql)


@pytest.fixture
def old_sqlite(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this process behave as if it had SQLite 3.26."""
    monkeypatch.setattr(sqlite3, "connect", functools.partial(sqlite3.connect, factory=OldConnection))
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 26, 0))


def refuse(sql: str) -> None:
    """Raise the error that SQLite 3.26 would raise for unsupported SQL."""
    if found := NEWER.search(sql):
        text = f"no such function: {found['function']}" if found["function"] else f'near "{found[0]}": syntax error'
        error = sqlite3.OperationalError(text)
        error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_ERROR, "SQLITE_ERROR"
        raise error
