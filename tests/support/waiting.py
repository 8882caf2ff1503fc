"""Poll for a condition, with timeouts that are generous enough for a busy host."""

import inspect
import threading
import time
from collections.abc import Callable

DEADLINE = 60.0
"""Seconds before a test stops waiting: half of pytest's per-test timeout."""

SOON = 10.0
"""Seconds within which a busy host completes a non-blocking operation. Any timeout that it could mask is longer."""

STEADY_TTL = 5.0
"""Seconds of a lease that a test can wait out, but that outlasts a 2 s stall just before its renewal."""


def until[T](condition: Callable[[], T], what: object = "", seconds: float = DEADLINE) -> T:
    """Poll `condition()` until it returns a truthy value, and return that value.

    Args:
        condition: polled with backoff, from every 4 ms to every 50 ms.
        what: completes the message "timed out waiting for ..."; defaults to the source of `condition`.
        seconds: the timeout.

    Raises:
        AssertionError: the timeout expired. The message includes the last value.
    """
    end, pause, wait = time.monotonic() + seconds, threading.Event(), 0.004
    while not (value := condition()):
        if time.monotonic() > end:
            what = what or inspect.getsource(condition).strip()
            raise AssertionError(f"timed out after {seconds:g} s waiting for {what}; last value: {value!r}")
        pause.wait(wait)
        wait = min(1.2 * wait, 0.05)  # tight polling would starve the processes under test
    return value
