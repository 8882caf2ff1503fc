"""Reads a board: which other processes exist, what they announce, and which of them are alive."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from discovery.board.cells import (
    ROSTER,
    Notices,
    Roster,
    Sheet,
    is_recent,
    lifetime,
    pace,
    pulse_key,
    read_roster,
    read_sheet,
    sheet_key,
)
from discovery.board.writer import BoardWriter, remove
from election.clock import uptime
from election.register import Cell, FullRegister

MONITORED_NEIGHBOURS = 8
"""How many neighbours each process monitors."""


@dataclass
class RemoteProcess:
    """Another process on the board."""

    epoch: str  # of the last roster that listed it
    sheet: Sheet
    pulse: Any  # the version of its pulse key
    since: float  # when the pulse last changed, or when monitoring started
    alive: bool
    watched: bool = True  # whether its pulse was checked in the last heartbeat


class BoardReader:
    """Tracks the other processes on a board. The ID of `writer` is our position in the ring of neighbours."""

    def __init__(self, writer: BoardWriter) -> None:
        self.known: dict[str, RemoteProcess] = {}
        self.roster, self.version = Roster("", {}), None  # as last read
        self.complete = False
        """Whether all sheets of this roster have been read, not just the neighbours'."""
        self._writer = writer
        self._period = writer.sheet.period

    @property
    def pace(self) -> float:
        """The heartbeat interval in seconds for the current number of processes."""
        return pace(self._period, len(self.roster.revisions))

    def lifetime(self, period: float) -> float:
        """Return how many seconds a process with this period counts as alive after a heartbeat."""
        return lifetime(period, len(self.roster.revisions))

    def notices(self) -> list[Notices]:
        """Return the announcements of the live processes."""
        return [process.sheet.notices for process in self.known.values() if process.alive]

    def read(self, store: FullRegister, *, everything: bool) -> None:
        """Read the roster and the changed sheets, of either all processes or just the neighbours."""
        cell = store.read(ROSTER)
        writer = self._writer
        roster = read_roster(cell.data if cell else b"")
        known = {key: process.sheet.revision for key, process in self.known.items()} | {
            writer.id: writer.sheet.revision
        }
        ring = self._ring_order(roster.revisions)[: None if everything else MONITORED_NEIGHBOURS]
        changed = [key for key in ring if known.get(key) != roster.revisions[key]]
        sheets = store.read_many([*map(sheet_key, changed)])
        pulses = store.read_many([*map(pulse_key, changed)])
        for key, sheet, pulse in zip(changed, sheets, pulses, strict=True):
            self._record(key, sheet, pulse)
        for key, process in list(self.known.items()):
            if key in roster.revisions:
                process.epoch = roster.epoch
            elif process.epoch == roster.epoch:
                del self.known[key]
        self.roster, self.version, self.complete = roster, cell.version if cell else None, everything

    def watched(self) -> dict[str, RemoteProcess]:
        """Return the processes whose pulses to check now: the neighbours, and any that may be dead."""
        ring = {key: self.known[key] for key in self._ring_order(self.known)}
        neighbours = dict([*ring.items()][:MONITORED_NEIGHBOURS])
        stale_before = uptime() - 2 * self.pace
        if any(process.watched and process.since < stale_before for process in neighbours.values()):
            return ring
        return neighbours | {
            key: process for key, process in ring.items() if not process.alive or process.epoch != self.roster.epoch
        }

    def find_dead(
        self, watched: Mapping[str, RemoteProcess], pulses: Sequence[Any], last_failure: float
    ) -> dict[str, RemoteProcess]:
        """Update each process's liveness from its pulse, and return the dead ones.

        Args:
            watched: the result of `watched()`.
            pulses: the versions of their pulse keys.
            last_failure: when a store request last failed.
        """
        now = uptime()
        dead = dict[str, RemoteProcess]()
        for (key, process), pulse in zip(watched.items(), pulses, strict=True):
            if not process.watched:
                process.pulse = pulse
                process.since = now
            elif pulse not in (None, process.pulse):
                process.pulse = pulse
                process.since = now
                process.alive = True
            elif now - max(process.since, last_failure) > self.lifetime(process.sheet.period):
                process.alive, dead[key] = False, process
        for key, process in self.known.items():
            process.watched = key in watched
        return dead

    def remove(self, store: FullRegister, dead: Mapping[str, RemoteProcess]) -> None:
        """Delete dead processes from the board."""
        remove(store, dead.keys())
        for key in dead:
            self.known.pop(key, None)

    def _ring_order(self, keys: Iterable[str]) -> list[str]:
        """Return the other processes' IDs in ring order, starting after ours."""
        return sorted(set(keys) - {self._writer.id}, key=lambda key: (key < self._writer.id, key))

    def _record(self, key: str, cell: Cell | None, pulse: Cell | None) -> None:
        """Record the sheet of a new or changed process."""
        sheet = read_sheet(cell.data) if cell else None
        if key not in self.known:
            sheet = sheet or Sheet(-1, self._period, {})  # lost; a live process will rewrite it
            alive = is_recent(pulse.data if pulse else b"", time.time(), self.lifetime(sheet.period))
            self.known[key] = RemoteProcess("", sheet, pulse and pulse.version, uptime(), alive)
        elif sheet:
            process = self.known[key]
            process.sheet, process.since, process.alive = sheet, uptime(), True
