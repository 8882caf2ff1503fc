"""Stores the history of a feed's failed items, in one record per item.

The feed's own record has no room for errors. These extra records are always vacant: no process campaigns for them, and
only the current feeder writes them.
"""

from __future__ import annotations

import hashlib
import itertools
import threading
from typing import Any

from election import BadPolicy, Register
from election.cell import LeaseCell, read_record, retry_until_settled
from election.errors import BadRecord
from election.record import MAX_NAME_BYTES, Record, State
from election.runtime.enum_names import warn_of_enum_names
from politics.sharing.feeds.attempts import ItemAttempts, decode_attempts

NAME_SEPARATOR = "/failed item "
"""Separates the feed's name from the index in a record's name."""
MAX_MISSING_RECORDS = 3
"""A scan stops after this many consecutive missing records, rather than one, because the store may have lost some."""


def failure_record_name(feed: str, index: int) -> str:
    name = f"{feed}{NAME_SEPARATOR}{index}"
    if len(name.encode()) > MAX_NAME_BYTES:
        name = f"{hashlib.sha256(feed.encode()).hexdigest()[:32]}{NAME_SEPARATOR}{index}"
    return name


def is_failure_record(name: str) -> bool:
    """Return whether `name` belongs to a failure record rather than a lease."""
    feed, separator, index = name.rpartition(NAME_SEPARATOR)
    return bool(feed and separator) and index.isdecimal()


class FailureStore:
    """The failure records of one feed. Thread-safe; all methods may raise `StoreUnavailable`."""

    def __init__(self, register: Register, feed: str) -> None:
        self._register = register
        self._feed = feed
        self._indexes = dict[int, int]()  # item number -> record index
        self._lock = threading.Lock()

    def read(self) -> list[ItemAttempts]:
        """Return the history of every failed item."""
        found = dict[int, ItemAttempts]()
        index = 0
        missing = 0
        while missing < MAX_MISSING_RECORDS:
            record = self._read_record(index)
            if record:
                missing = 0
                history = decode_attempts(record.note)
                if history:
                    found[history.number] = history
                    self._indexes[history.number] = index
            else:
                missing += 1
            index += 1
        return [*found.values()]

    def save(self, history: ItemAttempts) -> None:
        """Store an item's history, replacing the previous version."""
        with self._lock:
            taken = self._indexes.values()
            free = next(index for index in itertools.count() if index not in taken)
            index = self._indexes.setdefault(history.number, free)
        warn_of_enum_names(self._feed)
        self._write(index, history.encode())

    def clear(self, number: int) -> None:
        """Delete the history of an item that has succeeded."""
        index = self._indexes.get(number)
        if index is not None:
            self._write(index, {})
            del self._indexes[number]

    def _read_record(self, index: int) -> Record | None:
        name = failure_record_name(self._feed, index)
        try:
            return read_record(self._register.shard(name), name)[0]
        except (BadRecord, BadPolicy):
            return None

    def _write(self, index: int, note: dict[str, Any]) -> None:
        name = failure_record_name(self._feed, index)
        register = self._register.shard(name)
        cell = LeaseCell(register, name)

        def write() -> tuple[bool, None]:
            found = register.read(name)
            version = found.version if found else None
            record = cell.record(0, State.VACANT, ttl=0.001, note=note, before=None, over=version)
            is_written = cell.swap(record, version) is not None
            return is_written, None

        retry_until_settled(write, None)
