"""Ending a job that takes too long, by ending its process.

Python cannot end a thread. An error that is raised in it from outside does not reach a call that hangs in C, and may
leave locks held.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import threading
from collections.abc import Callable, Iterator

from politics.jobs.job import Job
from politics.runtime.daemon import EXIT_TIMED_OUT

log = logging.getLogger("politics")

STUCK = 5.0
"""Seconds after the timeout at which the kernel ends a process that could not end itself."""


class Outlasted(TimeoutError):
    """A job has taken longer than its `timeout`."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"it has taken longer than its timeout of {seconds:g} s")


@contextlib.contextmanager
def process_ends_after(seconds: float, job: Job, tell: Callable[[], None]) -> Iterator[None]:
    """End this process if the block takes longer. Before that, write down that the job has failed, and call `tell`.

    Use this only in a process that does nothing else.
    """
    first = threading.Lock()  # taken by the end of the block or by the timer: the second one does nothing

    def end() -> None:
        if first.acquire(blocking=False):
            error = Outlasted(seconds)
            job.__exit__(Outlasted, error, None)
            tell()
            log.error("%r: the process ends, since the job still runs", job)
            os._exit(EXIT_TIMED_OUT)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()
    signal.setitimer(signal.ITIMER_REAL, seconds + STUCK)
    try:
        yield
    finally:
        timer.cancel()
        first.acquire()  # if the timer was first, this waits until it ends the process
        signal.setitimer(signal.ITIMER_REAL, 0)
