"""Identifies and syncs SQLite files, for the lease store and the job queue."""

import os
import sqlite3
import struct
from pathlib import Path

_AT_FDCWD = -100
_STATX_BTIME = 0x800


def file_id(path: Path) -> tuple[int, int] | None:
    """Return the device and inode of the file now at `path`, or None if it is missing."""
    try:
        stat = os.stat(path)
    except FileNotFoundError:
        return None
    return stat.st_dev, stat.st_ino


def birth_time(path: Path) -> str:
    """Return a file's birth time (in seconds on Linux), or "" if it is unavailable."""
    if born := getattr(os.stat(path), "st_birthtime_ns", None) or getattr(os.stat(path), "st_birthtime", None):
        return str(born)
    # `os.stat` has no birth time on Linux. In `struct statx`, `stx_mask` is at offset 0 and `stx_btime` at offset 80.
    try:
        import ctypes  # some Python builds lack it

        found = ctypes.create_string_buffer(256)
        failed = ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found)
    except (ImportError, AttributeError, OSError, TypeError):
        return ""
    known = not failed and struct.unpack_from("=I", found)[0] & _STATX_BTIME
    return "{}.{:09}".format(*struct.unpack_from("=qI", found, 80)) if known else ""


def enable_full_sync(db: sqlite3.Connection) -> None:
    """Make syncs flush the drive's write cache, which macOS does not do by default."""
    db.execute("PRAGMA fullfsync = ON")
    db.execute("PRAGMA checkpoint_fullfsync = ON")
