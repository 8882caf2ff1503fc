"""The one sequence that stops a job, whatever the reason and however its worker was started. Pure.

The job is asked to stop. If it has not after `grace`, its loop is stopped between two items. Its lease is kept until it
has ended. `next_step` decides what is due, and `WatchedCall.follow` does it. Python cannot kill a thread, so the wait
for the job has an end. What happens then is the only thing that depends on who has asked:

| Reason             | Followed by             | When the wait is over                                      |
|--------------------|-------------------------|------------------------------------------------------------|
| SHUTDOWN           | the caller and overseer | the caller returns; the job keeps its lease until it ends  |
| TIME_LIMIT, CANCEL | the overseer            | the job is abandoned: its lease is released                |
| HANDOVER           | the overseer            | the job is abandoned: its lease is left to expire          |
| EXPIRY             | `ExpiryGuard`           | the process ends, if it is ours                            |
| SUPERSEDED         | the overseer            | never: the task holds nothing that another worker needs    |

An isolated run is killed instead. See "Jobs that never check their term" in contributing/proof.md.
"""

import enum
import math
from typing import NamedTuple

from politics.runtime.run.outcome import CANCELED, DID_NOT_STOP, TIME_LIMIT_EXCEEDED

ITEM_SECONDS = 5.0
"""The time for a job's current item after `grace`, unless `grace` is shorter."""
HANDOVER_GRACES = 30
"""A shard's job counts as hung once its handover has taken this many times `grace`."""
SAMPLE_SECONDS = 0.05
"""How often we look where a job is, while it has only seconds left."""
CHECK_SECONDS = 1.0
"""How often we look at a job otherwise: for a reason to stop it, or for a loop that it has entered since."""


class StopReason(enum.Enum):
    """Why a job has to stop. The value becomes the `reason` of its term and its events, unless they have one."""

    SHUTDOWN = "its worker is shutting down"
    TIME_LIMIT = TIME_LIMIT_EXCEEDED
    CANCEL = CANCELED
    HANDOVER = DID_NOT_STOP
    """A shard's or a service's term has ended, and another worker is waiting for it."""
    EXPIRY = "the lease was not renewed in time"
    SUPERSEDED = "a later attempt has begun"
    """Another worker has claimed the task. An overdue renewal is not enough, because this may be the only attempt."""


class JobStop(NamedTuple):
    """A request that a job stop. A job may get several, and each runs its course."""

    reason: StopReason
    asked_at: float
    grace: float
    item_seconds: float
    """The time for the current item, once the job's loop is being stopped."""

    @property
    def loops_at(self) -> float:
        """When the job's loop is stopped. A job without a lease gets no grace period."""
        if self.reason in (StopReason.EXPIRY, StopReason.SUPERSEDED):
            return self.asked_at
        return self.asked_at + self.grace

    @property
    def inner_loops_at(self) -> float:
        """When its inner loops are stopped too. Until then, an item with a loop of its own can finish."""
        return self.loops_at + self.item_seconds / 2

    @property
    def ends_at(self) -> float:
        """When the time for its current item is over."""
        return self.loops_at + self.item_seconds


class Seen(NamedTuple):
    """What is known about a job that has not returned."""

    is_run: bool = True
    """False for a hook, a service or a `lead` block, which have no items. Only an expiry stops their loops."""
    was_in_loop: bool = False
    """Whether a loop has been found to stop."""
    has_lease: bool = True
    may_finish: bool = False
    """Whether a shutdown leaves it alone: its process may live on, and stopping it would lose work."""


class Loops(enum.IntEnum):
    """Which of a job's loops raise `LeadershipLost` before their next pass."""

    NONE = 0
    OUTERMOST = 1
    ALL = 2


class Step(NamedTuple):
    """What is due."""

    loops: Loops
    is_over: bool
    """Whether to wait no longer for the job."""
    next_at: float
    """When to decide again."""


def next_step(stop: JobStop, seen: Seen, now: float) -> Step:
    """Return what is due for a job that has been asked to stop."""
    # 1. Leave the job alone during its grace period.
    if now < stop.loops_at:
        return Step(Loops.NONE, is_over=False, next_at=stop.loops_at)

    # 2. Some calls have no loop that we may stop, so there is nothing more to wait for.
    is_shutdown = stop.reason is StopReason.SHUTDOWN
    has_items = seen.is_run or stop.reason is StopReason.EXPIRY
    if not has_items or (is_shutdown and seen.may_finish):
        return Step(Loops.NONE, is_over=True, next_at=now + CHECK_SECONDS)

    # 3. Stop its outermost loop, and later the inner ones. After a shutdown the lease protects the job, so an item
    #    that it begins once everybody has stopped waiting need not be cut short.
    inner_loops_at, over_at, interval = _timing(stop, seen)
    loops = Loops.OUTERMOST
    if now >= inner_loops_at and not (is_shutdown and now >= stop.ends_at):
        loops = Loops.ALL

    # 4. Wait for its current item.
    if now < over_at:
        return Step(loops, is_over=False, next_at=min(now + interval, over_at))
    return Step(loops, is_over=True, next_at=now + CHECK_SECONDS)


def _timing(stop: JobStop, seen: Seen) -> tuple[float, float, float]:
    """Return when inner loops are stopped, when the wait is over, and how often to look for loops meanwhile."""
    match stop.reason:
        case StopReason.HANDOVER if seen.has_lease:  # abandoning the job would end its process, and all its shards
            return stop.loops_at + stop.grace, stop.asked_at + HANDOVER_GRACES * stop.grace, CHECK_SECONDS
        case StopReason.SUPERSEDED:
            return stop.loops_at + stop.grace, math.inf, CHECK_SECONDS
        case StopReason.EXPIRY:  # any job may use the time that its successor waits anyway
            return stop.inner_loops_at, stop.ends_at, SAMPLE_SECONDS
        case _ if seen.was_in_loop:
            return stop.inner_loops_at, stop.ends_at, SAMPLE_SECONDS
        case _:  # it hangs in one call
            return stop.inner_loops_at, stop.loops_at, SAMPLE_SECONDS
