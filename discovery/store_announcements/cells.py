"""The names, formats and expiry rules of a board's keys. Pure.

A malformed value is treated as empty. If a format ever changes, use new key names.
"""

import json
import math
import re
import zlib
from collections.abc import Mapping
from typing import NamedTuple

from discovery.beacon.timing import EXPIRY_HEARTBEATS, LARGE_NETWORK_ANNOUNCEMENTS, MAX_HEARTBEAT_SECONDS
from discovery.errors import BadAnnouncement
from election.record import MAX_CELL_BYTES

Properties = Mapping[str, str]
Notices = Mapping[str, Properties]
"""A process's announcements: name -> properties."""

ROSTER = "board\t"
"""The roster's key, and the prefix of the sheet keys."""
PROCESS_ID_PATTERN = "[0-9a-f]{16}"
MAX_DECOMPRESSED_BYTES = 4_000_000
"""Guards against decompression bombs."""


class Roster(NamedTuple):
    """The ID and sheet revision of every process that announces something.

    `epoch` is a random ID, which changes when the store loses the roster and it is recreated.
    """

    epoch: str
    revisions: Mapping[str, int]

    def encode(self) -> bytes:
        """Serialize the roster. Raise `BadAnnouncement` if it is full."""
        data = json.dumps(self, separators=(",", ":")).encode()
        if len(data) > MAX_CELL_BYTES:
            raise BadAnnouncement(f"This store has no room for announcements from {len(self.revisions)} processes")
        return data


class Sheet(NamedTuple):
    """One process's announcements and heartbeat period."""

    revision: int
    period: float
    notices: Notices

    def encode(self) -> bytes:
        """Serialize and compress the sheet. Raise `BadAnnouncement` if it is too large."""
        text = json.dumps(self, separators=(",", ":")).encode()
        data = zlib.compress(text, zlib.Z_BEST_SPEED)
        if len(data) > MAX_CELL_BYTES or len(text) > MAX_DECOMPRESSED_BYTES:
            raise BadAnnouncement(
                f"{len(self.notices)} announcements need {len(data)} bytes, but a store holds {MAX_CELL_BYTES} per "
                "process. Shorten the descriptions, or spread the services over more processes"
            )
        return data


def sheet_key(process_id: str) -> str:
    """Return the key of a process's sheet."""
    return f"{ROSTER}{process_id}"


def pulse_key(process_id: str) -> str:
    """Return the key of a process's pulse."""
    return f"\tpulse {process_id}"


def read_roster(data: bytes) -> Roster:
    """Parse a roster. Malformed data gives an empty one."""
    try:
        epoch, revisions = json.loads(data)
        return Roster(
            str(epoch),
            {
                process_id: int(revision)
                for process_id, revision in revisions.items()
                if re.fullmatch(PROCESS_ID_PATTERN, process_id)
            },
        )
    except ValueError, TypeError, AttributeError, OverflowError, RecursionError:
        return Roster("", {})


def read_sheet(data: bytes) -> Sheet | None:
    """Parse a sheet. Return None if it is malformed."""
    try:
        decompressor = zlib.decompressobj()
        text = decompressor.decompress(data, MAX_DECOMPRESSED_BYTES)
        revision, period, notices = json.loads(text)
        sheet = Sheet(int(revision), float(period), notices)
    except zlib.error, ValueError, TypeError, OverflowError, RecursionError:
        return None
    has_valid_notices = isinstance(notices, dict) and all(map(_is_properties, notices.values()))
    has_valid_period = 0 < sheet.period <= MAX_HEARTBEAT_SECONDS
    return sheet if has_valid_notices and has_valid_period else None


def _is_properties(value: object) -> bool:
    return isinstance(value, dict) and all(isinstance(text, str) for text in value.values())


def pace(period: float, processes: int) -> float:
    """Return the heartbeat interval in seconds for a configured `period`.

    Like a beacon's, it grows with the number of processes, which limits the load on the store.
    """
    scaled = period * math.sqrt(processes / LARGE_NETWORK_ANNOUNCEMENTS)
    return max(period, min(MAX_HEARTBEAT_SECONDS, scaled))


def lifetime(period: float, processes: int) -> float:
    """Return how many seconds a process counts as alive after its last heartbeat."""
    return EXPIRY_HEARTBEATS * pace(period, processes)


def is_recent(pulse: bytes, now: float, lifetime: float) -> bool:
    """Return whether a pulse's wall-clock timestamp is less than `lifetime` seconds old.

    A future timestamp only shows that the clocks differ, so it counts as recent.
    """
    try:
        return now - float(pulse.split()[0]) < lifetime
    except ValueError, IndexError:
        return False
