"""Detect a thread that enqueues a job while its own transaction holds the write lock on the same SQLite file.

SQLite allows one writer at a time, so the enqueue would wait for a transaction that is waiting for the enqueue.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session, scoped_session


def caller_has_open_transaction(path: Path) -> bool:
    """Return whether a caller has an open transaction on this SQLite file. A heuristic, which may miss one."""
    return any(_has_open(value, path) for value in _possible_connections())


def _has_open(value: Any, path: Path) -> bool:
    with contextlib.suppress(Exception):  # arbitrary user objects may raise anything
        if isinstance(value, Session) and value.in_transaction():
            value = value.connection()
        if isinstance(value, Connection) and value.in_transaction():
            value = value.connection.driver_connection
        if isinstance(value, sqlite3.Connection) and value.in_transaction:
            files = [name for _, _, name in value.execute("PRAGMA database_list")]
            return any(name and os.path.samefile(name, path) for name in files)
    return False


def _possible_connections() -> Iterator[Any]:
    """Yield objects that may be connections used by this thread."""
    if django := sys.modules.get("django.db"):
        with contextlib.suppress(Exception):  # e.g. Django is not configured
            yield from [item.connection for item in django.connections.all(initialized_only=True)]
    frame: FrameType | None = sys._getframe()
    while frame := frame and frame.f_back:
        yield from tuple(frame.f_locals.values())
        yield from _attributes(frame.f_locals.get("self"))
        for value in tuple(frame.f_globals.values()):
            for item in (value, *_attributes(value)):  # Flask-SQLAlchemy has db.session
                if type(item) is scoped_session and item.registry.has():
                    yield item()


def _attributes(value: Any) -> tuple[Any, ...]:
    with contextlib.suppress(Exception):
        return tuple(vars(value).values())
    return ()
