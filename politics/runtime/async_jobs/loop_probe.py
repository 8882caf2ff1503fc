"""`LoopProbe`: tells whether an event loop is blocked, so that its process takes no lease for a job that needs it.

Leases are taken outside the loop. Without a probe, a process whose loop hangs would win them, and run nothing.
"""

import asyncio
import contextlib
import threading

from election import LeasePolicy
from election.clock import uptime
from politics.runtime.loggers import guarded_logger
from politics.runtime.run.stack import application_line

log = guarded_logger("politics")

BLOCKED_LOOP_SECONDS = 10.0
"""A loop that is blocked for this long is logged, and its process hands over a lease that it holds between two runs."""


class LoopProbe:
    """Keeps at most one callback waiting in a loop. Call `send` or `is_blocked` at every poll, from any thread.

    A new probe counts as answered at first, so a loop that is merely slow still gets its jobs.

    Args:
        loop: the event loop.
        thread: the thread that runs it.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, thread: threading.Thread) -> None:
        self._loop = loop
        self._thread = thread
        self._sent_at = uptime()
        self._has_warned = False
        self._answered = threading.Event()
        self._answered.set()

    def send(self) -> None:
        """Send a probe, unless one is still waiting."""
        if not self._answered.is_set():
            return
        self._sent_at = uptime()
        self._has_warned = False
        self._answered.clear()
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._answered.set)

    def is_blocked(self, name: str, policy: LeasePolicy) -> bool:
        """Return whether to leave the job `name` to other processes, because a probe has waited for a whole poll."""
        self.send()
        seconds = uptime() - self._sent_at
        if seconds < policy.poll or has_ended(self._loop, self._thread):
            return False
        if seconds >= BLOCKED_LOOP_SECONDS and not self._has_warned:
            self._has_warned = True
            message = "%s: not starting async jobs here, because the event loop has been blocked for %.0f s%s"
            log.warning(message, name, seconds, application_line(self._thread))
        return True

    def answers_within(self, seconds: float) -> bool:
        """Send a probe, and return whether the loop answers it in time."""
        self.send()
        return self._answered.wait(self._sent_at + seconds - uptime()) or has_ended(self._loop, self._thread)

    def is_hung(self, name: str, policy: LeasePolicy) -> bool:
        """Like `is_blocked`, but first give a blocked loop until `BLOCKED_LOOP_SECONDS` to recover."""
        if not self.is_blocked(name, policy):
            return False
        return not self._answered.wait(self._sent_at + BLOCKED_LOOP_SECONDS - uptime())


def has_ended(loop: asyncio.AbstractEventLoop, thread: threading.Thread) -> bool:
    """Return whether the loop will never run again. The main thread counts as ended during exit handlers."""
    return loop.is_closed() or not (loop.is_running() or thread.is_alive())
