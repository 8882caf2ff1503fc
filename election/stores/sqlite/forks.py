"""Closes SQLite files before a fork. Parent and child reopen them on next use.

SQLite tracks its file locks in process memory. A forked child inherits that bookkeeping but not the kernel's locks, so
it would wrongly assume that it holds the file. Another process closing the file would then delete the WAL, including
the child's committed writes, which could elect two leaders. The child could also block forever on a lock that another
thread of the parent held.
"""

import contextlib
import os
import sqlite3
import threading
import weakref
from collections.abc import Callable
from typing import Protocol

_files: weakref.WeakSet["ForkedFile"] = weakref.WeakSet()
_fork_lock = threading.RLock()
_held_locks: list[threading.Lock] = []
FORK_WAIT_SECONDS = 5.0
"""How long a fork waits for another thread to finish using a file."""


class ForkedFile(Protocol):
    """An object that uses its open SQLite file only while holding `_lock`."""

    _lock: threading.Lock
    _forked: Callable[[], bool]

    def _close(self) -> None: ...


def close_before_fork(file: ForkedFile) -> None:
    """Close `file` whenever the process forks."""
    with _fork_lock:
        _files.add(file)


def _before_fork() -> None:
    _fork_lock.acquire()
    for file in _files:
        lock = file._lock
        # The timeout avoids a deadlock when a signal handler forks while this thread holds the lock.
        if not file._forked() and lock.acquire(timeout=FORK_WAIT_SECONDS):
            _held_locks.append(lock)
            with contextlib.suppress(sqlite3.Error):
                file._close()


def _after_fork() -> None:
    while _held_locks:
        _held_locks.pop().release()
    _fork_lock.release()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
