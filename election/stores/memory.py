"""Cells in the memory of this process: for tests, and for threads of one process."""

import itertools
import os
import threading
import uuid
from collections.abc import Callable, Iterable, Sequence
from urllib.parse import SplitResult

from election.register import Cell, FullRegister, lease_names
from election.runtime.forks import fork_detector


class MemoryRegister(FullRegister):
    """Cells in a dictionary. A forked child has a copy of its own, with another identity."""

    def __init__(self) -> None:
        self._cells: dict[str, Cell] = {}
        self._versions = itertools.count(1)
        self._watches: dict[str, list[MemoryHints]] = {}
        self._lock, self._forked = threading.Lock(), fork_detector()
        self._identity = uuid.uuid4().hex

    def identity(self) -> str:
        """Return a name for the copy that this process has."""
        return f"memory:{self._identity}:{os.getpid()}"

    def shard(self, name: str) -> "MemoryRegister":
        """Return itself."""
        return self

    def read(self, name: str) -> Cell | None:
        """Return the cell, or None."""
        return self._cells.get(name)

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        """Compare and swap under a lock."""
        self._begin_in_child()
        with self._lock:
            cell = self._cells.get(name)
            if expected != (cell.version if cell else None):
                return None
            version = next(self._versions)
            self._cells[name] = Cell(data, version)
            watches = tuple(self._watches.get(name, ()))
        for watch in watches:
            watch.news()
        return version

    def remove(self, cells: Sequence[tuple[str, int]]) -> int:
        """Compare and remove under a lock."""
        self._begin_in_child()
        with self._lock:
            old = [name for name, version in cells if name in self._cells and self._cells[name].version == version]
            for name in old:
                del self._cells[name]
        return len(old)

    def watch(self, name: str, news: Callable[[], object]) -> "MemoryHints":
        """Have `news` called after each swap, in the thread that swaps."""
        self._begin_in_child()
        return MemoryHints(self, name, news)

    def _begin_in_child(self) -> None:
        """In a forked child, replace the lock, which may be held for ever, and drop the watches of the parent."""
        if self._forked():
            self._lock, self._watches, self._forked = threading.Lock(), {}, fork_detector()

    def remembers(self, seconds: float) -> bool:
        """Return True: no cell is ever lost while the process lives."""
        return True

    def names(self) -> Iterable[str]:
        """Return all names, sorted."""
        return lease_names(name.encode() for name in self._cells)

    def close(self) -> None:
        """Do nothing. Other threads may still use the cells."""


class MemoryHints:
    """Tells of each swap of one name until it is closed."""

    live = True

    def __init__(self, register: MemoryRegister, name: str, news: Callable[[], object]) -> None:
        self.news, self._register, self._name = news, register, name
        with register._lock:
            register._watches.setdefault(name, []).append(self)

    def close(self) -> None:
        """Send no more hints."""
        register, name = self._register, self._name
        register._begin_in_child()
        with register._lock:
            remaining = [hints for hints in register._watches.pop(name, []) if hints is not self]
            if remaining:
                register._watches[name] = remaining


_shared: dict[str, MemoryRegister] = {}


def connect(parts: SplitResult, options: dict[str, str]) -> MemoryRegister:
    """Return the register for `//space`."""
    return shared(parts.netloc)


def shared(space: str) -> MemoryRegister:
    """Return the register of `memory://space`, which all threads of this process share."""
    return _shared.setdefault(space, MemoryRegister())
