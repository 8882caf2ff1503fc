"""What this process writes on a board: its sheet, its pulse, and its line in the roster.

The roster is the only index of these keys. So a process is listed before its keys are written, and unlisted after they
are deleted. Wherever it is killed, the other processes can find and delete what it left.
"""

from __future__ import annotations

import functools
import logging
import operator
import secrets
import threading
import time
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Any

from tenacity import retry_if_result

from discovery.board.cells import ROSTER, Notices, Roster, Sheet, pulse_of, read_roster, sheet_of
from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.register import FullRegister
from election.retries import retrying

log = logging.getLogger("discovery")

DELETE_ATTEMPTS = 3
"""How often to try deleting keys whose versions change meanwhile."""


class OwnCells:
    """The cells of this process. It writes them again if the store has lost them.

    Args:
        period: seconds between two of its heartbeats.
    """

    def __init__(self, period: float) -> None:
        self.id, self.sheet = secrets.token_hex(8), Sheet(0, period, {})
        self._sheet: Any = None  # the versions of both cells; None: there is none
        self._pulse: Any = None
        self.are_there = False
        """Whether the store may have any of them. A write can succeed although its response is lost."""

    def write(self, store: FullRegister, says: Notices, version: Any, roster: Roster, *, due: bool) -> None:
        """Write our pulse if that is `due`, our sheet if it has changed or is lost, and its revision into the roster.

        Args:
            store: where to write.
            says: what this process announces now.
            version: of our sheet, as the store has it.
            roster: as we have last read it.
            due: whether it is time for a heartbeat.
        """
        self.are_there = True
        if self.id not in roster.revisions and store.remove([]) is not None:  # None: keys expire in this store
            enroll(store, {self.id: 0})  # no sheet has revision 0, so readers fetch ours after the next roster write
        if due or self._pulse is None:
            pulse = f"{time.time():.3f} {secrets.token_hex(4)}"
            self._pulse = _put(store, pulse_of(self.id), pulse.encode(), self._pulse)
        if version is None or version != self._sheet or says != self.sheet.notices:
            self.sheet = self.sheet._replace(revision=self.sheet.revision + 1, notices=says)
            self._sheet = _put(store, sheet_of(self.id), self.sheet.encode(), self._sheet)
        if roster.revisions.get(self.id) != self.sheet.revision:
            enroll(store, {self.id: self.sheet.revision})

    def remove(self, store: FullRegister) -> None:
        """Remove what we have written."""
        if self.are_there:
            remove(store, {self.id})
            self._sheet, self._pulse, self.are_there = None, None, False


def enroll(store: FullRegister, new: Mapping[str, int], gone: AbstractSet[str] = frozenset()) -> None:
    """Write these revisions into the roster, and remove the processes that are gone."""

    def enroll() -> bool:
        cell = store.read(ROSTER)
        life, before = read_roster(cell.data if cell else b"")
        after = {**{key: before[key] for key in before.keys() - gone}, **new}
        roster = Roster(life or secrets.token_hex(8), after)
        return after == before or store.swap(ROSTER, roster.encode(), cell and cell.version) is not None

    patience = retrying(
        SystemClock(), first=0.01, longest=0.5, retry=retry_if_result(operator.not_), wake=threading.Event()
    )
    patience(enroll)  # others may write at the same moment


def remove(store: FullRegister, ids: AbstractSet[str]) -> None:
    """Delete the keys of these processes, then their roster entries. A process that is alive writes them again."""
    names = [name for each in ids for name in (sheet_of(each), pulse_of(each))]
    try:
        for _ in range(DELETE_ATTEMPTS):
            # Versions are read now: remembered ones are stale after a lost response or a restart of the store.
            found = [pair for pair in zip(names, store.versions(names), strict=True) if pair[1] is not None]
            if store.remove(found) in (None, len(found)):
                break
    except StoreUnavailable as error:
        if not error.permanent:
            raise
        _warn_once(str(error))  # unlist them anyway, or the roster would fill up
    enroll(store, {}, ids)


@functools.cache
def _warn_once(error: str) -> None:
    log.warning("cannot delete announcements, so every stopped process leaves two keys in the store: %s", error)


def _put(store: FullRegister, name: str, data: bytes, version: Any) -> Any:
    """Write a cell that nobody else writes, and return its new version. Others may have removed it.

    If the last answer was lost, its version is not known.
    """
    new = store.swap(name, data, version)
    return store.swap(name, data, store.version(name)) if new is None else new
