"""Limits how many threads prepare a lock's first request at the same time.

A thread that waits for the GIL wakes every 5 ms. When thousands arrive together, they take the CPU from the GIL's
holder, and the renewer waits among them for seconds. Here most of them fall asleep after a few microseconds instead.
"""

import contextlib
import itertools
import threading
from contextlib import AbstractContextManager

from election.runtime.forks import ProcessLocal

PLACES = 32

# They are reentrant, because a finalizer may use a lock too. Unlike a `Semaphore`, they are safe from interruptions.
_places = ProcessLocal(lambda: itertools.cycle([threading.RLock() for _ in range(PLACES)]))
_NO_PLACE = contextlib.nullcontext()


def next_place() -> AbstractContextManager[object]:
    """Return the mutex to hold while preparing a request. Never wait for anything under it."""
    # Signal handlers run on the main thread. If that held a place, a handler could not join a thread that waits for it.
    if threading.get_ident() == threading.main_thread().ident:
        return _NO_PLACE
    return next(_places.get())
