"""Identifies and syncs SQLite files, for the lease store and the job queue."""

import os
import sqlite3
import struct
from pathlib import Path

from election.runtime.signals import is_from_signal_handler

_AT_FDCWD = -100
_STATX_BTIME = 0x800
_STATX_BYTES = 256
_STX_BTIME_OFFSET = 80
"""Where `struct statx` has `stx_btime`. It starts with `stx_mask`, which says what fields were filled in."""


def file_id(path: Path) -> tuple[int, int] | None:
    """Return the device and inode of the file now at `path`, or None if it is missing."""
    try:
        stat = os.stat(path)
    except FileNotFoundError:
        return None
    return stat.st_dev, stat.st_ino


def birth_time(path: Path) -> str:
    """Return a file's birth time (in seconds on Linux), or "" if it is unavailable."""
    born = getattr(os.stat(path), "st_birthtime_ns", None) or getattr(os.stat(path), "st_birthtime", None)
    if born:
        return str(born)
    # `os.stat` has no birth time on Linux, so call `statx`.
    try:
        import ctypes  # some Python builds lack it

        found = ctypes.create_string_buffer(_STATX_BYTES)
        failed = ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found)
    except (ImportError, AttributeError, OSError, TypeError) as exc:
        if is_from_signal_handler(exc):
            raise
        return ""
    (mask,) = struct.unpack_from("=I", found)
    if failed or not mask & _STATX_BTIME:
        return ""
    seconds, nanoseconds = struct.unpack_from("=qI", found, _STX_BTIME_OFFSET)
    return f"{seconds}.{nanoseconds:09}"


def enable_full_sync(db: sqlite3.Connection) -> None:
    """Make syncs flush the drive's write cache, which macOS does not do by default."""
    db.execute("PRAGMA fullfsync = ON")
    db.execute("PRAGMA checkpoint_fullfsync = ON")
