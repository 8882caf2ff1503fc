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
from typing import Any

from election.runtime.forks import ProcessLocal
from election.stores.connections.connection_holder import ConnectionHolder

_files: weakref.WeakSet[ProcessLocal[ConnectionHolder[Any]]] = weakref.WeakSet()
_fork_lock = threading.RLock()
"""Guards `_files` and `_held_locks`. It is held from before a fork until after it, in both processes."""
_held_locks: list[threading.Lock] = []
"""The connection locks that `_before_fork` has taken, so that no thread reopens a file until `_after_fork`."""
FORK_WAIT_SECONDS = 5.0
"""How long a fork waits for another thread to finish using a file."""


def close_before_fork(file: ProcessLocal[ConnectionHolder[Any]]) -> None:
    """Close the connection to an SQLite file whenever the process forks.

    If a fork skips the hooks or times out, the child inherits an open connection. SQLite forbids it even to close that,
    so the `ProcessLocal` keeps it referenced.
    """
    with _fork_lock:
        _files.add(file)


def _before_fork() -> None:
    _fork_lock.acquire()
    for file in _files:
        holder = file.peek()
        # The timeout avoids a deadlock when a signal handler forks while this thread holds the lock.
        if holder and holder.lock.acquire(timeout=FORK_WAIT_SECONDS):
            _held_locks.append(holder.lock)
            with contextlib.suppress(sqlite3.Error):
                holder.disconnect()


def _after_fork() -> None:
    while _held_locks:
        _held_locks.pop().release()
    _fork_lock.release()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
