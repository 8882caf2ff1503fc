"""Releases the leases of jobs that have outlasted a shutdown, at the last moment of the process.

A job's thread runs on while Python waits for other threads and calls the exit handlers, so its lease must outlast both.
"""

import atexit
import contextlib
from collections.abc import Callable

from election.runtime.forks import ProcessLocal

_releases = ProcessLocal(dict[object, Callable[[], object]])


def releases_at_exit() -> dict[object, Callable[[], object]]:
    """Return the functions to call at that moment, by the job's call. Remove one when its job returns."""
    return _releases.get()


class _AfterExitHandlers:
    """Python drops the arguments of exit handlers once it has called them all, just before it stops daemon threads."""

    def __del__(self) -> None:
        for release in tuple(releases_at_exit().values()):
            with contextlib.suppress(RuntimeError):  # the store needs a new thread, so the lease has to expire
                release()


atexit.register(lambda _argument: None, _AfterExitHandlers())
