"""Decides which jobs may share a process after crashes. Pure.

A crash counts against every job that was running, because nothing shows which of them caused it. If they were always
rerun together, the healthy ones would reach `MAX_CRASHES` too.
"""

from collections.abc import Collection, Iterable

from politics.worker.attempts import MAX_CRASHES
from politics.worker.cron.state import Tick
from politics.worker.slots import Cause

CRASHES_BEFORE_SUSPECT = 2
"""One crash is usually a failed host, whose jobs must fail over together. After this many, a job may be the cause."""


def must_wait(tick: Tick, running: Collection[Tick], waiting: Iterable[Tick] = ()) -> bool:
    """Return whether `tick` must not start in this process yet.

    Args:
        tick: the tick that is due.
        running: the ticks of other jobs that run in this process.
        waiting: the due ticks that no process is running. Only read if `tick` is a suspect.
    """
    # A job that crashes only now and then never becomes a suspect, so nothing at all starts during a last attempt.
    if any(other.attempts.crashes == MAX_CRASHES - 1 for other in running):
        return True
    if not _is_suspect(tick):
        return False
    # Suspects run one at a time.
    if any(_is_suspect(other) for other in running):
        return True
    # The fewest crashes go first, or the faulty job could win after every restart.
    crashes = _recent_crashes(tick)
    return any(_is_suspect(other) and _recent_crashes(other) < crashes for other in waiting)


def _is_suspect(tick: Tick) -> bool:
    return _recent_crashes(tick) >= CRASHES_BEFORE_SUSPECT


def _recent_crashes(tick: Tick) -> int:
    """Return the job's consecutive crashes, in this tick and in the failed ones before it."""
    failures = tick.failures
    # The record omits the error and its cause while it lists skipped ticks, as it does after the fifth crash.
    is_still_crashing = not failures.error and tick.attempts.crashes > 0
    if failures.cause is Cause.CRASH or is_still_crashing:
        return tick.attempts.crashes + failures.count
    return tick.attempts.crashes
