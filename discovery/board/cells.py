"""What is in the cells of a board, and how long it is believed. Pure.

A strange cell counts as an empty one. If what it holds is ever to change its form, give the cells other names.
"""

from __future__ import annotations

import json
import math
import re
import zlib
from collections.abc import Mapping
from typing import NamedTuple

from discovery.beacon.timing import CROWD, LONGEST, PERIODS
from discovery.errors import BadAnnouncement
from election.record import MAX_CELL_BYTES

Properties = Mapping[str, str]
Notices = Mapping[str, Properties]
"""What a process announces: the properties of each announcement, by its name."""

ROSTER = "board\t"
"""The name of the cell with the roster, with which those of the sheets begin."""
ID = "[0-9a-f]{16}"
"""What the id of a process looks like."""
MAX_TEXT = 4_000_000
"""The most bytes of a sheet when it is unpacked. So nobody can fill our memory with a small cell."""


class Roster(NamedTuple):
    """The ids of the processes that announce something, each with the number of the last change of its sheet.

    `life` is a random name, which is new if the store has lost them.
    """

    life: str
    revisions: Mapping[str, int]

    def encode(self) -> bytes:
        """Return the data of the cell.

        Raises:
            BadAnnouncement: there is no room for one more.
        """
        data = json.dumps(self, separators=(",", ":")).encode()
        if len(data) > MAX_CELL_BYTES:
            raise BadAnnouncement(f"{len(self.revisions)} processes announce something in this store: it has no room")
        return data


class Sheet(NamedTuple):
    """What one process announces, and the seconds between two of its heartbeats."""

    revision: int
    period: float
    notices: Notices

    def encode(self) -> bytes:
        """Return the data of the cell.

        Raises:
            BadAnnouncement: they are too long.
        """
        text = json.dumps(self, separators=(",", ":")).encode()
        data = zlib.compress(text, 1)
        if len(data) > MAX_CELL_BYTES or len(text) > MAX_TEXT:
            raise BadAnnouncement(
                f"a process can announce {MAX_CELL_BYTES} bytes in a store, "
                f"and these {len(self.notices)} announcements need "
                f"{len(data)}: shorten the descriptions, or use a process more"
            )
        return data


def sheet_of(key: str) -> str:
    """Return the name of the cell with the sheet of a process."""
    return f"{ROSTER}{key}"


def pulse_of(key: str) -> str:
    """Return the name of the cell with the pulse of a process."""
    return f"\tpulse {key}"


def read_roster(data: bytes) -> Roster:
    """Return the roster in a cell."""
    try:
        life, revisions = json.loads(data)
        return Roster(str(life), {key: int(revision) for key, revision in revisions.items() if re.fullmatch(ID, key)})
    except (ValueError, TypeError, AttributeError, RecursionError):
        return Roster("", {})


def read_sheet(data: bytes) -> Sheet | None:
    """Return the sheet in a cell; None if there is none."""
    try:
        unpacker = zlib.decompressobj()
        text = unpacker.decompress(data, MAX_TEXT)
        revision, period, notices = json.loads(text)
        sheet = Sheet(int(revision), float(period), notices)
    except (zlib.error, ValueError, TypeError, OverflowError, RecursionError):
        return None
    each = list(notices.values()) if isinstance(notices, dict) else [None]
    texts = all(isinstance(pairs, dict) and all(isinstance(text, str) for text in pairs.values()) for pairs in each)
    return sheet if texts and 0 < sheet.period <= LONGEST else None


def pace(period: float, processes: int) -> float:
    """Return the seconds between two heartbeats of a process that has this `period`.

    They grow with the number of processes as those of a beacon, since each process asks for the heartbeats of all.
    """
    return max(period, min(LONGEST, period * math.sqrt(processes / CROWD)))


def lifetime(period: float, processes: int) -> float:
    """Return for how many seconds a process is believed in after its last heartbeat."""
    return PERIODS * pace(period, processes)


def is_recent(pulse: bytes, now: float, lifetime: float) -> bool:
    """Return whether a pulse was written less than a lifetime ago, by the wall clocks of both machines.

    If it is from the future, the clocks differ, and that says nothing of its process. So believe in it.
    """
    try:
        return now - float(pulse.split()[0]) < lifetime
    except (ValueError, IndexError):
        return False
