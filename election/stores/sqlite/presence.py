"""Lets the creator of an SQLite file prove that no process still uses an earlier file at the same path.

A new file may replace one that was deleted under a live leader, so its first election would have to wait out a lease.
To avoid that, every writer holds a kernel lock that outlives the file: a shared lock on one byte of each ancestor
directory, at an offset derived from the rest of the path. Any ancestor that survives the deletion reveals the writer,
also across containers that mount it under different names. docs/proof.md has the argument.

This needs Linux's open file description locks. Elsewhere nothing is proven, and the first election waits.
"""

import contextlib
import glob
import hashlib
import os
import struct
import sys
import weakref
from collections.abc import Iterator
from pathlib import Path

_FLOCK = struct.Struct("hhqqi4x")
"""`struct flock`: type, whence, start, length and PID."""


class WriterPresence:
    """Marks a register as a writer of `path`. The mark lasts as long as the register, which a valid term references."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.is_marked = False

    def mark(self) -> None:
        """Take the locks. Call this before the first write, and check afterwards that the file was not replaced."""
        if sys.platform == "linux":
            import fcntl

            for directory, offset in _open_ancestors(self._path):
                weakref.finalize(self, os.close, directory).atexit = False
                with contextlib.suppress(OSError):  # this file system cannot answer `may_have_writers` either
                    fcntl.fcntl(directory, fcntl.F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, os.SEEK_SET, offset, 1, 0))
        self.is_marked = True

    def may_have_writers(self) -> bool:
        """Return False only if no live register has written to this path."""
        locked: list[bool] = []
        if sys.platform == "linux":
            import fcntl

            for directory, offset in _open_ancestors(self._path):
                with contextlib.suppress(OSError):
                    probe = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, offset, 1, 0)
                    locked.append(_FLOCK.unpack(fcntl.fcntl(directory, fcntl.F_OFD_GETLK, probe))[0] != fcntl.F_UNLCK)
                os.close(directory)
        return self.is_marked or not locked or any(locked) or _is_open_but_deleted(self._path)


def _open_ancestors(path: Path) -> Iterator[tuple[int, int]]:
    """Yield a descriptor and a lock offset for each readable ancestor, with and without symbolic links resolved."""
    for spelling in {Path(os.path.normpath(path)), path.resolve()}:
        for ancestor in spelling.parents:
            digest = hashlib.sha256(os.fsencode(spelling.relative_to(ancestor))).digest()
            with contextlib.suppress(PermissionError, FileNotFoundError):
                yield os.open(ancestor, os.O_RDONLY), int.from_bytes(digest[:7])


def _is_open_but_deleted(path: Path) -> bool:
    """Return whether a process has a deleted file of this name open. Releases before 0.3.0 take no lock."""
    deleted = f"{path.resolve()} (deleted)"
    for descriptor in glob.iglob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            if os.readlink(descriptor) == deleted:
                return True
    return False
