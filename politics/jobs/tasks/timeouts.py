"""Enforce a job's timeout by exiting its process.

Python cannot kill a thread. An asynchronously raised exception does not interrupt a C call, and may leave locks held.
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

KILL_DELAY_SECONDS = 5.0
"""How long after the timeout SIGALRM kills a process that is still running."""


class JobTimedOut(TimeoutError):
    """Raised when a job exceeds its `timeout`."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"The job exceeded its timeout of {seconds:g} s")


@contextlib.contextmanager
def exit_process_after(seconds: float, job: Job, report: Callable[[], None]) -> Iterator[None]:
    """Exit the process if the block takes longer than `seconds`, after recording the failure and calling `report`.

    Use this only in a process that runs nothing else.
    """
    first = threading.Lock()  # the timer and the end of the block race for this lock

    def end() -> None:
        if first.acquire(blocking=False):
            error = JobTimedOut(seconds)
            job.__exit__(JobTimedOut, error, None)
            report()
            log.error("%r: exiting the process to stop the job", job)
            os._exit(EXIT_TIMED_OUT)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()
    signal.setitimer(signal.ITIMER_REAL, seconds + KILL_DELAY_SECONDS)
    try:
        yield
    finally:
        timer.cancel()
        first.acquire()  # if the timer won, block until it exits the process
        signal.setitimer(signal.ITIMER_REAL, 0)
