"""Where the time comes from: a clock that nobody sets and that keeps counting while the machine sleeps.

Also `LostEvent`, which is set when a lease is over.
"""

import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Protocol

from election.durations import Duration, total_seconds
from election.runtime.overrides import current_fake_machine, handed_in

# time.monotonic() stands still on Linux and macOS while a laptop or a virtual machine sleeps: a leader would wake up
# and believe in a lease that others took over long ago. macOS has no CLOCK_BOOTTIME. Its CLOCK_MONOTONIC counts through
# sleep, but jumps for a moment when the wall clock is set; CLOCK_MONOTONIC_RAW does not. Windows has none of these, and
# its time.monotonic() counts through sleep.
CLOCK_NAME = next((n for n in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW", "CLOCK_MONOTONIC") if hasattr(time, n)), "")
"""The name that the clock for leases has in the module `time`; empty where that is `time.monotonic()`, on Windows."""

_NUMBER: int = getattr(time, CLOCK_NAME, 0)

_SLICE = 0.1
"""Seconds for which the main thread waits at a time on Windows."""


class Clock(Protocol):
    """Seconds since some fixed moment, and a way to wait. Two clocks never need to agree, only to run equally fast."""

    def now(self) -> float:
        """Return the time in seconds; it never goes back."""
        ...

    def wait(self, event: threading.Event, seconds: float) -> bool:
        """Wait until `event` is set or `seconds` have passed; return whether it is set."""
        ...


class SystemClock:
    """The machine's own clock: CLOCK_BOOTTIME on Linux, CLOCK_MONOTONIC_RAW on macOS."""

    def now(self) -> float:
        """Return the seconds since the machine started, including those in which it slept."""
        if handed_in and (test := current_fake_machine()):
            return test.now()
        return time.clock_gettime(_NUMBER) if CLOCK_NAME else time.monotonic()  # tests of programs may replace these

    def wait(self, event: threading.Event, seconds: float) -> bool:
        """Wait for `event`, at most `seconds`. Signal handlers run meanwhile, so Ctrl-C is prompt."""
        if handed_in and (test := current_fake_machine()):
            return test.wait(event, seconds)
        if sys.platform == "win32" and threading.current_thread() is threading.main_thread():
            # On Windows, Ctrl-C is handled only after the main thread has stopped waiting.
            end = self.now() + seconds
            while (seconds := end - self.now()) > _SLICE:
                if event.wait(_SLICE):
                    return True
        return event.wait(max(0.0, min(seconds, threading.TIMEOUT_MAX)))


uptime: Callable[[], float] = partial(time.clock_gettime, _NUMBER) if CLOCK_NAME else time.monotonic
"""Return the same as `SystemClock.now`, in less time. Tuple spaces use it. Tests of workers do not replace it."""


def wall_ms() -> int:
    """Return the wall clock in milliseconds: for people to read, and as the least that a new fence can be."""
    test = current_fake_machine()
    return (test.time_ns() if test else time.time_ns()) // 1_000_000


class Limited(Protocol):
    """What a `LostEvent` looks at: a `LeaseTerm`, or something else that is ours for a limited time."""

    _clock: Clock

    @property
    def _asked(self) -> str: ...

    @property
    def valid(self) -> bool: ...

    def remaining(self) -> float: ...


class LostEvent:
    """An event that is set the moment its term's deadline passes. No thread has to set it."""

    def __init__(self, term: Limited) -> None:
        self._term = term

    def is_set(self) -> bool:
        """Whether the work must stop."""
        return bool(self._term._asked) or not self._term.valid

    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until it is set, at most `timeout` seconds (None: for as long as it takes); return whether it is set."""
        # The first thread that waits makes the event, before it checks `is_set`. So `wake` finds the event if the
        # reason is set after that check.
        event: threading.Event = vars(self).setdefault("_event", threading.Event())
        clock = self._term._clock
        end = float("inf") if timeout is None else clock.now() + total_seconds(timeout)
        while not self.is_set():
            now = clock.now()
            if now >= end:
                return False
            clock.wait(event, min(end - now, self._term.remaining()))
        return True

    def subscribe(self, news: Callable[[], object]) -> Callable[[], object]:
        """Have `news` called by each `wake`; return a function that ends this.

        It is called in the thread that calls `wake`, and must return at once. No thread calls it when the deadline
        passes, so check `is_set` again after `remaining()` seconds.
        """
        subscribers: dict[object, Callable[[], object]] = vars(self).setdefault("_subscribers", {})
        key = object()
        subscribers[key] = news
        return lambda: subscribers.pop(key, None)

    def wake(self) -> None:
        """Wake all waiting threads and tell all subscribers, which then look again."""
        if event := vars(self).get("_event"):
            event.set()
        for news in tuple(vars(self).get("_subscribers", {}).values()):
            news()
