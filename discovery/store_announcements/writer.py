"""Writes this process's part of a board: its sheet, its pulse and its roster entry.

The roster is the only index of these keys. So a process is listed before its keys are written, and unlisted after they
are deleted. If it is killed at any point, other processes can still find and delete its keys.
"""

import operator
import secrets
import threading
import time
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Any

from tenacity import retry_if_result

from discovery.loggers import guarded_logger
from discovery.store_announcements.cells import ROSTER, Notices, Roster, Sheet, pulse_key, read_roster, sheet_key
from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.register import Register
from election.retries import retrying
from election.runtime.loggers import warn_once

log = guarded_logger("discovery")

DELETE_ATTEMPTS = 3
"""How often to try deleting keys whose versions change meanwhile."""


class BoardWriter:
    """Maintains this process's keys, and rewrites them if the store loses them. `period` is in seconds."""

    def __init__(self, period: float) -> None:
        self.id = secrets.token_hex(8)
        self.sheet = Sheet(0, period, {})
        self._sheet_version: Any = None  # None if not written
        self._pulse_version: Any = None
        self.may_have_keys = False
        """Whether any of the keys may exist. A write can succeed although its response is lost."""

    def write(self, store: Register, notices: Notices, version: Any, roster: Roster, *, due: bool) -> None:
        """Write the pulse if it is due, the sheet if it changed or was lost, and the roster entry if it is stale.

        Args:
            store: the board's register.
            notices: this process's current announcements.
            version: the version of our sheet in the store.
            roster: the roster as last read.
            due: whether a heartbeat is due.
        """
        self.may_have_keys = True
        # 1. List this process before it has keys. That is not needed where abandoned keys expire by themselves.
        if self.id not in roster.revisions and not _keys_expire(store):
            enroll(store, {self.id: 0})  # no sheet has revision 0, so readers fetch ours after the next roster write

        # 2. Write the pulse and the sheet.
        if due or self._pulse_version is None:
            pulse = f"{time.time():.3f} {secrets.token_hex(4)}"
            self._pulse_version = _put(store, pulse_key(self.id), pulse.encode(), self._pulse_version)
        is_sheet_lost = version is None or version != self._sheet_version
        if is_sheet_lost or notices != self.sheet.notices:
            self.sheet = self.sheet._replace(revision=self.sheet.revision + 1, notices=notices)
            self._sheet_version = None  # if the write fails, the sheet counts as lost, so the next poll writes it
            self._sheet_version = _put(store, sheet_key(self.id), self.sheet.encode(), version)

        # 3. List the sheet's revision, which makes readers fetch it.
        if roster.revisions.get(self.id) != self.sheet.revision:
            enroll(store, {self.id: self.sheet.revision})

    def remove(self, store: Register) -> None:
        """Delete this process's keys and roster entry."""
        if self.may_have_keys:
            remove(store, {self.id})
            self._sheet_version = None
            self._pulse_version = None
            self.may_have_keys = False


def enroll(store: Register, new: Mapping[str, int], gone: AbstractSet[str] = frozenset()) -> None:
    """Add or update the `new` roster entries, and remove the `gone` ones."""

    def attempt() -> bool:
        """Return False if another process changed the roster between our read and our write."""
        cell = store.read(ROSTER)
        epoch, before = read_roster(cell.data if cell else b"")
        after = {key: before[key] for key in before.keys() - gone}
        after.update(new)
        if after == before:
            return True
        roster = Roster(epoch or secrets.token_hex(8), after)
        version = cell.version if cell else None
        return store.swap(ROSTER, roster.encode(), version) is not None

    retry = retrying(
        SystemClock(), first=0.01, longest=0.5, retry=retry_if_result(operator.not_), wake=threading.Event()
    )
    retry(attempt)  # until it returns True


def remove(store: Register, ids: AbstractSet[str]) -> None:
    """Delete the keys of these processes, then their roster entries. A process that is alive writes them again."""
    names = [name for process_id in ids for name in (sheet_key(process_id), pulse_key(process_id))]
    try:
        for _ in range(DELETE_ATTEMPTS):
            # Versions are read now: remembered ones are stale after a lost response or a restart of the store.
            versions = zip(names, store.versions(names), strict=True)
            found = [(name, version) for name, version in versions if version is not None]
            deleted = store.remove(found)
            if deleted is None or deleted == len(found):  # None: see `_keys_expire`
                break
    except StoreUnavailable as error:
        if not error.permanent:
            raise
        text = "cannot delete announcements, so every stopped process leaves two keys in the store: %s"
        warn_once(log, text, str(error))
    enroll(store, {}, ids)  # even if they were not deleted, or the roster would fill up


def _keys_expire(store: Register) -> bool:
    """Return whether a store leaves its keys to expire. Its `remove` then returns None instead of a count."""
    return store.remove([]) is None


def _put(store: Register, name: str, data: bytes, version: Any) -> Any:
    """Write a key that only this process writes, and return its new version.

    `version` is stale if another process deleted the key or the last response was lost, so retry with the current one.
    """
    new = store.swap(name, data, version)
    if new is None:
        new = store.swap(name, data, store.version(name))
    return new
