"""Statement wrappers that cache compiled SQL and emulate `RETURNING`."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from sqlalchemy import Connection, Select, bindparam, select
from sqlalchemy.dialects import sqlite
from sqlalchemy.engine import Dialect
from sqlalchemy.sql.elements import ColumnElement


class Compiled(NamedTuple):
    """A statement's SQL, with the parameters that the caller does not supply."""

    sql: str
    called: dict[str, Callable[[], Any]]
    """The parameters that are computed on each run, by calling these functions."""
    fixed: dict[str, Any]
    """The parameters that are constant."""


class Prepared:
    """A statement that is compiled once per dialect.

    Compiling on every call would take as long as SQLite needs to run it. Parameters and results skip SQLAlchemy's type
    conversion, so they must be numbers or strings.
    """

    def __init__(self, statement: Any) -> None:
        self.statement = statement
        self.known = dict[str, Compiled]()
        """The cache of `compiled`, by dialect name."""

    @property
    def is_select(self) -> bool:
        return bool(self.statement.is_select)

    def compiled(self, dialect: Dialect) -> Compiled:
        if dialect.name not in self.known:
            # `run` passes the values by name, but SQLite's dialect uses positional parameters by default.
            with_named_parameters = sqlite.dialect(paramstyle="named") if dialect.name == "sqlite" else dialect
            compiled = self.statement.compile(dialect=with_named_parameters)
            # The driver gets the SQL directly, so we must supply the values that SQLAlchemy would have filled in.
            binds = {name: bind for bind, name in compiled.bind_names.items()}
            called = {name: bind.callable for name, bind in binds.items() if bind.callable}
            fixed = {name: bind.value for name, bind in binds.items() if not (bind.callable or bind.required)}
            self.known[dialect.name] = Compiled(str(compiled), called, fixed)
        return self.known[dialect.name]

    def run(self, driver: Any, dialect: Dialect, values: Mapping[str, Any], execute: Callable[..., Any]) -> Any:
        """Run the statement through `execute`. Return the rows, or the number of rows changed."""
        sql, called, fixed = self.compiled(dialect)
        computed = {name: call() for name, call in called.items()}
        cursor = execute(driver, sql, fixed | computed | dict(values))
        if cursor.description:
            return cursor.fetchall()
        return inserted_ids(cursor) if self.statement.is_insert else cursor.rowcount


class Change:
    """Updates or deletes the rows that a query selects, and returns `columns` of them, or else their count.

    This is one statement on databases with `RETURNING`, and a transaction on the others.

    Args:
        which: selects and locks the rows' ids.
        change: an UPDATE or DELETE without a WHERE clause.
        columns: the columns to return, with their new values.
        one: whether `which` selects at most one row.
        listed: whether a parameter is a list, which SQLAlchemy must expand on every run.
    """

    is_select = False

    def __init__(
        self,
        which: Select[tuple[int]],
        change: Any,
        *columns: ColumnElement[Any],
        one: bool = False,
        listed: bool = False,
    ) -> None:
        (key,) = which.selected_columns
        is_selected = (key == which.scalar_subquery()) if one else key.in_(which)
        whole = change.where(is_selected)
        if columns:
            whole = whole.returning(*columns)
        self.whole = whole if listed else Prepared(whole)
        """The single statement, for databases with `RETURNING`. The others use `run`.

        With `listed`, its SQL depends on the length of the list, so it is a plain SQLAlchemy statement.
        """
        these = key.in_(bindparam("these", expanding=True))
        self._which = which
        self._change = change.where(these)
        self._rows = select(*columns).where(these) if columns else None

    def run(self, connection: Connection, values: Mapping[str, Any]) -> Any:
        """Select, change and read back the rows, inside the caller's transaction."""
        ids = connection.execute(self._which, values).scalars().all()
        if ids:
            connection.execute(self._change, {**values, "these": ids})
        if self._rows is None:
            return len(ids)
        return connection.execute(self._rows, {"these": ids}).all() if ids else []


def inserted_ids(inserted: Any) -> list[tuple[int]]:
    """Return what an INSERT would have returned with `RETURNING id`."""
    return [(inserted.lastrowid,)] if inserted.rowcount else []
