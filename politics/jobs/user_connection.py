"""The connection of your own that you pass as `on=`: what is done to a job is then part of its transaction."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Any, Protocol

from sqlalchemy import Connection
from sqlalchemy.orm import Session, scoped_session

from politics.jobs.errors import BadJob


class DjangoConnection(Protocol):
    """`django.db.connection`, or one of `django.db.connections`."""

    @property
    def connection(self) -> Any:
        """The connection of the driver."""

    @property
    def settings_dict(self) -> dict[str, Any]:
        """Its settings."""

    @property
    def in_atomic_block(self) -> bool:
        """Whether a transaction is open."""

    def ensure_connection(self) -> None:
        """Connect to the database, if that has not been done."""


Lent = Connection | Session | scoped_session[Any] | DjangoConnection


def connection_of(on: Lent) -> Connection | DjangoConnection:
    """Return the connection that a session uses, or the connection itself.

    Raises:
        BadJob: it is neither.
    """
    if isinstance(on, Session | scoped_session):
        return on.connection()
    if isinstance(on, Connection) or hasattr(on, "ensure_connection"):
        return on
    known = "a connection or a session of SQLAlchemy, or django.db.connection"
    if hasattr(on, "run_sync"):
        known += ". One of asyncio lends its own: await session.run_sync(lambda session: queue.put(…, on=session))"
    raise BadJob(f"on={on!r} must be {known}")


def database_of(on: Lent) -> str | None:
    """Return the name under which a connection of yours knows its database. Ours has none."""
    mine = connection_of(on)
    return mine.engine.url.database if isinstance(mine, Connection) else str(mine.settings_dict["NAME"])


def is_open(on: Lent) -> bool:
    """Return whether a transaction is open there."""
    on = on() if isinstance(on, scoped_session) else on
    return on.in_transaction() if isinstance(on, Connection | Session) else on.in_atomic_block


def _kind(mine: Connection | DjangoConnection) -> str:
    return mine.dialect.name if isinstance(mine, Connection) else str(getattr(mine, "vendor", ""))


def check_server(mine: Connection | DjangoConnection, *others: str) -> None:
    """Raise `BadJob` if a connection of yours is one to another kind of database, as in tests with SQLite."""
    if (kind := _kind(mine)) in others:
        raise BadJob(f"on= must be a connection to the database of the jobs, and not to one of {kind}")


def check_file(mine: Connection | DjangoConnection, path: Path) -> None:
    """Raise `BadJob` unless a connection of yours is one to this SQLite file. No worker would find a job elsewhere."""
    found = "a server"
    if _kind(mine) == "sqlite":
        execute = mine.exec_driver_sql if isinstance(mine, Connection) else mine.connection.execute
        found = next(file for _, name, file in execute("PRAGMA database_list") if name == "main") or "one in memory"
        if os.path.realpath(found) == os.path.realpath(path):
            return
        with contextlib.suppress(OSError):  # one of them is not there yet
            if os.path.samefile(found, path):
                return
    raise BadJob(f"on= must be a connection to the database of the jobs, {path}, not to {found}")
