"""No SQLite file is open while a process forks. Parent and child open it again when they need it.

SQLite counts the locks on a file in the memory of the process. A forked child inherits the count, but not the locks
of the kernel. So it would believe that it holds the file. Another process that closes the file would then delete the
log, with all that the child has written and SQLite has confirmed, and two leaders would be possible. Or the child
would wait for ever for a lock that another thread of its parent had.
"""

import contextlib
import os
import sqlite3
import threading
import weakref
from collections.abc import Callable
from typing import Protocol

_files: weakref.WeakSet["ForkedFile"] = weakref.WeakSet()
_forks = threading.RLock()
_waiting: list[threading.Lock] = []
LONGEST_WAIT = 5.0
"""Seconds for which a fork waits at most while another thread uses a file."""


class ForkedFile(Protocol):
    """An object that has an SQLite file open, and uses it only while it holds `_lock`."""

    _lock: threading.Lock
    _forked: Callable[[], bool]

    def _close(self) -> None: ...


def close_before_fork(file: ForkedFile) -> None:
    """Close this file whenever the process forks. Its next use opens it again."""
    with _forks:
        _files.add(file)


def _before_fork() -> None:
    _forks.acquire()
    for file in _files:
        lock = file._lock
        # Not for ever: this very thread may hold the lock, if it forks in a signal handler.
        if not file._forked() and lock.acquire(timeout=LONGEST_WAIT):
            _waiting.append(lock)
            with contextlib.suppress(sqlite3.Error):
                file._close()


def _after_fork() -> None:
    while _waiting:
        _waiting.pop().release()
    _forks.release()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
