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
from politics.sharing.feeds.attempts import ItemAttempts, read

PLACE = "/failed item "
"""Separates the feed's name from the index in a record's name."""
TRIES = 3
"""A scan stops after this many consecutive missing records, rather than one, because the store may have lost some."""


def place_of(feed: str, number: int) -> str:
    name = f"{feed}{PLACE}{number}"
    if len(name.encode()) > MAX_NAME_BYTES:
        name = f"{hashlib.sha256(feed.encode()).hexdigest()[:32]}{PLACE}{number}"
    return name


def is_failure_record(name: str) -> bool:
    """Return whether `name` belongs to a failure record rather than a lease."""
    feed, place, number = name.rpartition(PLACE)
    return bool(feed and place) and number.isdecimal()


class FailureStore:
    """The failure records of one feed. Thread-safe; all methods may raise `StoreUnavailable`."""

    def __init__(self, register: Register, feed: str) -> None:
        self._register, self._feed = register, feed
        self._places = dict[int, int]()  # item number -> record index
        self._lock = threading.Lock()

    def read(self) -> list[ItemAttempts]:
        """Return the history of every failed item."""
        found, place, missing = dict[int, ItemAttempts](), 0, 0
        while missing < TRIES:
            record = self._look(place)
            missing = 0 if record else missing + 1
            if record and (trial := read(record.note)):
                found[trial.number], self._places[trial.number] = trial, place
            place += 1
        return [*found.values()]

    def keep(self, trial: ItemAttempts) -> None:
        """Store an item's history, replacing the previous version."""
        with self._lock:
            taken = self._places.values()
            free = next(place for place in itertools.count() if place not in taken)
            place = self._places.setdefault(trial.number, free)
        self._write(place, trial.note())

    def clear(self, number: int) -> None:
        """Delete the history of an item that has succeeded."""
        if (place := self._places.get(number)) is not None:
            self._write(place, {})
            del self._places[number]

    def _look(self, place: int) -> Record | None:
        name = place_of(self._feed, place)
        try:
            return read_record(self._register.shard(name), name)[0]
        except (BadRecord, BadPolicy):
            return None

    def _write(self, place: int, note: dict[str, Any]) -> None:
        name = place_of(self._feed, place)
        register = self._register.shard(name)
        cell = LeaseCell(register, name)

        def write() -> tuple[bool, None]:
            found = register.read(name)
            version = found.version if found else None
            record = cell.record(0, State.VACANT, ttl=0.001, note=note, before=None, over=version)
            return cell.swap(record, version) is not None, None

        retry_until_settled(write, None)
