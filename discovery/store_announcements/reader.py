"""Reads a board: which other processes exist, what they announce, and which of them are alive."""

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from discovery.store_announcements.cells import (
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
from discovery.store_announcements.writer import BoardWriter, remove
from election.clock import uptime
from election.register import Cell, Register

MONITORED_NEIGHBOURS = 8
"""How many neighbours each process monitors."""


@dataclass
class RemoteProcess:
    """Another process on the board."""

    epoch: str
    """The epoch of the last roster that listed it. A recreated roster has a new epoch."""
    sheet: Sheet
    pulse: Any
    """The version of its pulse key."""
    since: float
    """When it last showed a sign of life, or when monitoring started."""
    alive: bool
    """Whether its announcements are delivered. A sign of life sets this, and `find_dead` clears it."""
    watched: bool = True
    """Whether its pulse was checked in the last heartbeat. If not, `pulse` and `since` are out of date."""
    unconfirmed: bool = False
    """Whether its pulse looked old at first sight, and it has neither shown a sign of life nor been found dead."""

    def start_watching(self, pulse: Any, now: float) -> None:
        """Take `pulse` as the starting point. It may have changed long ago, so it is no sign of life."""
        self.pulse = pulse
        self.since = now

    def saw_sign_of_life(self, now: float) -> None:
        """Record that its pulse or its sheet has changed."""
        self.since = now
        self.alive = True
        self.unconfirmed = False


class BoardReader:
    """Tracks the other processes on a board. The ID of `writer` is our position in the ring of neighbours."""

    def __init__(self, writer: BoardWriter) -> None:
        self.known: dict[str, RemoteProcess] = {}
        self.roster = Roster("", {})
        self.version: Any = None
        """The version of the roster's cell when it was last read."""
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

    def unconfirmed_notices(self) -> list[Notices]:
        """Return the announcements of the processes that are either dead or have a clock that is behind ours."""
        return [process.sheet.notices for process in self.known.values() if process.unconfirmed]

    def check_unconfirmed(self, store: Register) -> None:
        """Look for a sign of life from the unconfirmed processes, between two calls of `find_dead`."""
        unconfirmed = {key: process for key, process in self.known.items() if process.unconfirmed}
        if not unconfirmed:
            return
        pulses = store.versions([*map(pulse_key, unconfirmed)])
        for process, pulse in zip(unconfirmed.values(), pulses, strict=True):
            if pulse is not None and pulse != process.pulse:
                process.pulse = pulse
                process.saw_sign_of_life(uptime())

    def read(self, store: Register, *, everything: bool) -> None:
        """Read the roster and the changed sheets, of either all processes or just the neighbours."""
        cell = store.read(ROSTER)
        roster = read_roster(cell.data if cell else b"")
        changed = self._changed(roster, everything=everything)
        sheets = store.read_many([*map(sheet_key, changed)])
        pulses = store.read_many([*map(pulse_key, changed)])
        for key, sheet, pulse in zip(changed, sheets, pulses, strict=True):
            self._record(key, sheet, pulse)
        self._forget_departed(roster)
        self.roster = roster
        self.version = cell.version if cell else None
        self.complete = everything

    def watched(self) -> dict[str, RemoteProcess]:
        """Return the processes whose pulses to check now: the neighbours, and any that may be dead."""
        order = self._ring_order(self.known)
        ring = {key: self.known[key] for key in order}
        neighbours = {key: ring[key] for key in order[:MONITORED_NEIGHBOURS]}
        stale_before = uptime() - 2 * self.pace  # two missed heartbeats: one short of being declared dead
        if any(process.watched and process.since < stale_before for process in neighbours.values()):
            return ring  # a whole host may be down
        return neighbours | {key: process for key, process in ring.items() if self._may_be_dead(process)}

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
                process.start_watching(pulse, now)
            elif pulse is not None and pulse != process.pulse:
                process.pulse = pulse
                process.saw_sign_of_life(now)
            # Silence counts only since our last failed request: an outage also keeps a live process from writing.
            elif now - max(process.since, last_failure) > self.lifetime(process.sheet.period):
                process.alive = False
                process.unconfirmed = False
                dead[key] = process
        for key, process in self.known.items():
            # An unconfirmed process that is not in `watched` has only just been read, so its pulse is up to date.
            process.watched = key in watched or process.unconfirmed
        return dead

    def remove(self, store: Register, dead: Mapping[str, RemoteProcess]) -> None:
        """Delete dead processes from the board."""
        remove(store, dead.keys())
        for key in dead:
            self.known.pop(key, None)

    def _changed(self, roster: Roster, *, everything: bool) -> list[str]:
        """Return the IDs of the processes, or just the neighbours, whose current sheet we do not have."""
        ring = self._ring_order(roster.revisions)
        if not everything:
            ring = ring[:MONITORED_NEIGHBOURS]
        revisions = {key: process.sheet.revision for key, process in self.known.items()}
        return [key for key in ring if revisions.get(key) != roster.revisions[key]]

    def _forget_departed(self, roster: Roster) -> None:
        """Forget the processes that have left this roster.

        If the store loses the roster, it is recreated with a new epoch. A process that was last listed under an older
        epoch has not left: it may just not have enrolled again yet, so it is kept.
        """
        for key, process in list(self.known.items()):
            if key in roster.revisions:
                process.epoch = roster.epoch
            elif process.epoch == roster.epoch:
                del self.known[key]

    def _may_be_dead(self, process: RemoteProcess) -> bool:
        is_missing_from_recreated_roster = process.epoch != self.roster.epoch
        return is_missing_from_recreated_roster or not process.alive

    def _ring_order(self, keys: Iterable[str]) -> list[str]:
        """Return the other processes' IDs in ring order, starting after ours."""
        ours = self._writer.id
        ordered = sorted(set(keys))
        return [key for key in ordered if key > ours] + [key for key in ordered if key < ours]

    def _record(self, key: str, cell: Cell | None, pulse: Cell | None) -> None:
        """Record the sheet of a new or changed process."""
        sheet = read_sheet(cell.data) if cell else None
        if key not in self.known:
            if sheet is None:  # lost; a live process rewrites it, and revision -1 makes us fetch it again
                sheet = Sheet(revision=-1, period=self._period, notices={})
            alive = pulse is not None and is_recent(pulse.data, time.time(), self.lifetime(sheet.period))
            pulse_version = pulse.version if pulse else None
            # `read` calls `_forget_departed` next, which fills in the epoch.
            self.known[key] = RemoteProcess(
                epoch="", sheet=sheet, pulse=pulse_version, since=uptime(), alive=alive, unconfirmed=not alive
            )
        # A process that died before it listed its new revision has the same sheet at every read.
        elif sheet and sheet != self.known[key].sheet:
            process = self.known[key]
            process.sheet = sheet
            process.saw_sign_of_life(uptime())
