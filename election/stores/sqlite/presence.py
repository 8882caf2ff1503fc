"""Lets the creator of an SQLite file prove that no process still uses an earlier file at the same path.

A new file may replace one that was deleted under a live leader, so its first election would have to wait out a lease.
To avoid that, every writer holds kernel locks that outlive the file: shared locks on two bytes of each ancestor
directory. The first offset is derived from the rest of the path, so any ancestor that survives the deletion reveals the
writer. Containers may share no such ancestor. The second offset is therefore derived from the file's *location*: its
device and its path from the root of that file system, which are the same in every container. The creator looks for that
offset in /proc/locks. contributing/proof.md has the argument.

This needs Linux's open file description locks. Elsewhere nothing is proven, and the first election waits.
"""

import contextlib
import glob
import hashlib
import os
import re
import struct
import sys
import weakref
from collections.abc import Iterator
from pathlib import Path

from election.runtime.signals import suppress_failure

_FLOCK = struct.Struct("hhqqi4x")
"""`struct flock`: type, whence, start, length and PID."""

_F_OFD_GETLK, _F_OFD_SETLK = 36, 37  # portable Python builds (conda, uv) have no names for these


class WriterPresence:
    """Marks a register as a writer of `path`. The mark lasts as long as the register, which a valid term references."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.is_marked = False

    def mark(self) -> None:
        """Take the locks. Call this before the first write, and check afterwards that the file was not replaced."""
        if sys.platform == "linux":
            import fcntl

            location = _locate(self._path)
            for directory, offset in _open_ancestors(self._path):
                # The locks last as long as the descriptor, so it stays open until this object is collected.
                finalizer = weakref.finalize(self, os.close, directory)
                finalizer.atexit = False
                starts = [offset]
                if location:
                    starts.append(_offset(location))
                for start in starts:
                    with suppress_failure(OSError):  # this file system cannot answer `may_have_writers` either
                        fcntl.fcntl(directory, _F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, os.SEEK_SET, start, 1, 0))
        self.is_marked = True

    def may_have_writers(self) -> bool:
        """Return False only if no live register has written to this path."""
        locked: list[bool] = []  # one item for each ancestor that could be probed
        if sys.platform == "linux":
            import fcntl

            for directory, offset in _open_ancestors(self._path):
                with suppress_failure(OSError):
                    probe = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, offset, 1, 0)
                    lock_type, *_ = _FLOCK.unpack(fcntl.fcntl(directory, _F_OFD_GETLK, probe))
                    locked.append(lock_type != fcntl.F_UNLCK)
                os.close(directory)
        if self.is_marked:
            return True  # this register is a writer itself
        if not locked:
            return True  # no ancestor could be probed, so nothing is proven
        if any(locked):
            return True  # another register has marked this path
        location = _locate(self._path)
        return _is_locked_anywhere(location) or _is_open_but_deleted(self._path.resolve(), location)


def _offset(name: str | Path) -> int:
    """Return the offset of the byte whose lock stands for `name`."""
    return int.from_bytes(hashlib.sha256(os.fsencode(name)).digest()[:7])  # 7 bytes fit in a signed 64-bit offset


def _open_ancestors(path: Path) -> Iterator[tuple[int, int]]:
    """Yield a descriptor and a lock offset for each readable ancestor, with and without symbolic links resolved."""
    for spelling in {Path(os.path.normpath(path)), path.resolve()}:
        for ancestor in spelling.parents:
            with contextlib.suppress(PermissionError, FileNotFoundError):
                yield os.open(ancestor, os.O_RDONLY), _offset(spelling.relative_to(ancestor))


def _is_locked_anywhere(location: str) -> bool:
    """Return whether a writer has marked `location`. /proc/locks lists these locks for all users and containers."""
    with suppress_failure(OSError):
        return bool(location) and f" {_offset(location)} " in Path("/proc/locks").read_text()
    return False


def _is_open_but_deleted(path: Path, location: str) -> bool:
    """Return whether a process has a deleted file open here. A read of /proc/locks is not atomic, and can miss it."""
    for descriptor in glob.iglob("/proc/[0-9]*/fd/*"):
        with suppress_failure(OSError):
            target = os.readlink(descriptor)
            if target == f"{path} (deleted)":
                return True
            if location and target.endswith(f"/{path.name} (deleted)") and _locate_open(descriptor) == location:
                return True
    return False


def _locate(path: Path) -> str:
    """Return the location of `path` (see `_locate_open`), or "" if /proc does not tell."""
    with suppress_failure(OSError):
        path = path.resolve()
        directory = os.open(path.parent, os.O_RDONLY)  # closing the file itself would release SQLite's locks
        try:
            parent = _locate_open(f"/proc/self/fd/{directory}")
        finally:
            os.close(directory)
        if parent:
            return os.path.join(parent, path.name)
    return ""


def _locate_open(descriptor: str) -> str:
    """Return the location of `/proc/PID/fd/N`, such as `8:1:/srv/data/leases.db`, or "" if its mount is not listed.

    A location is the device and the path from the root of the file system. It is the same under every bind mount.
    """
    process, _, number = descriptor.rpartition("/fd/")
    path = Path(os.readlink(descriptor).removesuffix(" (deleted)"))
    mount_ids = re.findall(rb"^mnt_id:\s*(\d+)", Path(process, "fdinfo", number).read_bytes(), re.MULTILINE)
    for line in Path(process, "mountinfo").read_bytes().split(b"\n"):
        fields = line.split(b" ")  # mount ID, parent's ID, device, root, mount point, …
        if fields[0] in mount_ids:
            device, root, mount_point = map(_unescape, fields[2:5])
            if path.is_relative_to(mount_point):
                path_from_root = Path(root.removesuffix("//deleted"), path.relative_to(mount_point))
                return f"{device}:{path_from_root}"
    return ""


def _unescape(field: bytes) -> str:
    """Decode a field of `mountinfo`, which writes white space and backslashes in octal."""
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), field))
