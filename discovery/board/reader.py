"""What this process reads on a board: which others there are, what they announce, and which of them live."""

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
    pulse_of,
    read_roster,
    read_sheet,
    sheet_of,
)
from discovery.board.writer import OwnCells, remove
from election.clock import uptime
from election.register import Cell, FullRegister

NEAR = 8
"""How many neighbours a process looks at."""


@dataclass
class Other:
    """Another process on the board."""

    life: str  # of the last roster that had it
    sheet: Sheet
    pulse: Any  # the version of its pulse
    since: float  # when that was new, or when we began to watch it
    lives: bool  # whether we believe in it, and in what it announces
    watched: bool = True  # whether we have looked at its pulse in the last heartbeat


class Others:
    """The other processes on a board.

    Args:
        own: our cells, which say where in the ring our place is.
    """

    def __init__(self, own: OwnCells) -> None:
        self.known: dict[str, Other] = {}
        self.roster, self.version = Roster("", {}), None  # the roster as it was last, and its version
        self.complete = False
        """Whether we have read all sheets of this roster, and not only those of our neighbours."""
        self._own, self._period = own, own.sheet.period

    @property
    def pace(self) -> float:
        """Seconds between two heartbeats among so many processes."""
        return pace(self._period, len(self.roster.revisions))

    def lifetime(self, period: float) -> float:
        """Return for how many seconds a process with that period is believed in."""
        return lifetime(period, len(self.roster.revisions))

    def notices(self) -> list[Notices]:
        """Return what the living announce."""
        return [other.sheet.notices for other in self.known.values() if other.lives]

    def read(self, store: FullRegister, *, everything: bool) -> None:
        """Read the roster, and the sheets that have changed: all, or those of our neighbours."""
        cell, own = store.read(ROSTER), self._own
        roster = read_roster(cell.data if cell else b"")
        known = {key: other.sheet.revision for key, other in self.known.items()} | {own.id: own.sheet.revision}
        around = self._around(roster.revisions)[: None if everything else NEAR]
        news = [key for key in around if known.get(key) != roster.revisions[key]]
        sheets, pulses = store.read_many([*map(sheet_of, news)]), store.read_many([*map(pulse_of, news)])
        for key, sheet, pulse in zip(news, sheets, pulses, strict=True):
            self._take(key, sheet, pulse)
        for key, other in list(self.known.items()):
            if key in roster.revisions:
                other.life = roster.life
            elif other.life == roster.life:
                del self.known[key]
        self.roster, self.version, self.complete = roster, cell.version if cell else None, everything

    def watched(self) -> dict[str, Other]:
        """Return the processes at whose pulses to look now: our neighbours, and those that may be gone."""
        around = {key: self.known[key] for key in self._around(self.known)}
        near, silent = dict([*around.items()][:NEAR]), uptime() - 2 * self.pace
        if any(other.watched and other.since < silent for other in near.values()):
            return around
        return near | {key: other for key, other in around.items() if not other.lives or other.life != self.roster.life}

    def judge(self, watched: Mapping[str, Other], pulses: Sequence[Any], silent: float) -> dict[str, Other]:
        """Find out from their pulses which processes live, and return the dead.

        Args:
            watched: what `watched` has returned.
            pulses: the versions of their pulses.
            silent: when the store last did not answer.
        """
        now, dead = uptime(), dict[str, Other]()
        for (key, other), pulse in zip(watched.items(), pulses, strict=True):
            if not other.watched:
                other.pulse, other.since = pulse, now
            elif pulse not in (None, other.pulse):
                other.pulse, other.since, other.lives = pulse, now, True
            elif now - max(other.since, silent) > self.lifetime(other.sheet.period):
                other.lives, dead[key] = False, other
        for key, other in self.known.items():
            other.watched = key in watched
        return dead

    def remove(self, store: FullRegister, dead: Mapping[str, Other]) -> None:
        """Remove the dead from the board."""
        remove(store, dead.keys())
        for key in dead:
            self.known.pop(key, None)

    def _around(self, keys: Iterable[str]) -> list[str]:
        """Return the ids of the others, in the order of a ring that begins with our neighbours."""
        return sorted(set(keys) - {self._own.id}, key=lambda key: (key < self._own.id, key))

    def _take(self, key: str, cell: Cell | None, pulse: Cell | None) -> None:
        """Take in the sheet of a process that is new here, or announces something new."""
        sheet = read_sheet(cell.data) if cell else None
        if key not in self.known:
            sheet = sheet or Sheet(-1, self._period, {})  # it is lost, and written again if its process lives
            lives = is_recent(pulse.data if pulse else b"", time.time(), self.lifetime(sheet.period))
            self.known[key] = Other("", sheet, pulse and pulse.version, uptime(), lives)
        elif sheet:
            other = self.known[key]
            other.sheet, other.since, other.lives = sheet, uptime(), True
