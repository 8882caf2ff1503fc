"""When a worker makes way for others, and for how long. Pure.

A fault may be local: a full disk, a broken installation, a closed terminal. So a worker on which the job fails releases
the lease, and lets standbys go first. It only ever waits, so a lone worker keeps running. `priority.py` has the rules
for `leader_priority`.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

from election.durations import backoff
from election.lease import LeasePolicy

FAILURES_BEFORE_YIELDING = 3
"""A leader yields to other workers after this many consecutive failures."""
MAX_RETRY_PAUSE_SECONDS = 60.0
"""The longest backoff after a failure that will be rerun. Shorter iterations shorten it."""


@dataclass(frozen=True, slots=True)
class Health:
    """How a job has fared recently in this process.

    Args:
        failures: the number of consecutive failed runs.
        will_rerun: whether the last run failed and was left for the next leader to rerun.
        hook_error: how `on_elected` failed in this term, if it did.
        hook_failures: the number of consecutive terms in which it has failed.
    """

    failures: int = 0
    will_rerun: bool = False
    hook_error: str = ""
    hook_failures: int = 0

    @property
    def penalty(self) -> int:
        """The failures that count against this worker. An `on_elected` that raises counts as enough to yield."""
        if self.hook_error:
            return max(self.failures, FAILURES_BEFORE_YIELDING)
        return self.failures

    def after_election(self, hook_error: str) -> "Health":
        """Return the health after `on_elected` has failed with `hook_error`, or succeeded if it is empty."""
        if not hook_error:
            return replace(self, hook_error="", hook_failures=0)
        return replace(self, hook_error=hook_error, hook_failures=self.hook_failures + 1)

    def after_run(self, *, done: bool, failed: bool) -> "Health":
        """Return the health after a run. One that is neither `done` nor `failed` was interrupted."""
        if failed:
            return replace(self, failures=self.failures + 1, will_rerun=not done)
        if done:
            return replace(self, failures=0, will_rerun=False)
        return replace(self, will_rerun=False)  # an interruption says nothing about this host


class Waits(NamedTuple):
    """How long a worker holds back after a term, in seconds."""

    pause: float
    """Before it campaigns again."""
    head_start: float
    """From when the lease becomes free until it takes it."""


def releases_unused(health: Health, *, standby_would_run: bool) -> bool:
    """Return whether a new leader releases the lease without running the job, because `on_elected` has raised.

    This happens once. If no standby takes over, or the next leader would skip the job, it runs here anyway and is
    recorded as failed.
    """
    return health.hook_failures == 1 and standby_would_run


def should_yield(failures: int, *, rivals: bool) -> bool:
    """Return whether a leader releases the lease after this many consecutive failures.

    With no known `rivals` it yields only after 4, 8, 16, ... failures, and continues if no other worker takes over.
    """
    if failures < FAILURES_BEFORE_YIELDING:
        return False
    is_power_of_two = failures.bit_count() == 1
    return rivals or is_power_of_two


def waits_after_term(health: Health, policy: LeasePolicy, length: float, *, rivals: bool, jitter: float) -> Waits:
    """Return how long a `TokenWorker` holds back after a term.

    Args:
        health: the worker's health.
        policy: the lease timings.
        length: the iteration length in seconds.
        rivals: whether there may be other workers.
        jitter: a random number in [0, 1).
    """
    poll = policy.poll
    pause = 0.0
    if rivals:  # each iteration is a new race, so let standbys poll first
        pause = min(1.2 * poll, length / 4)
    if health.will_rerun:
        pause += rerun_pause(health.failures, jitter, poll=poll, longest=max(poll, length))
    head_start = 0.0
    if health.hook_error or should_yield(health.failures, rivals=rivals):
        head_start = failure_backoff(health.penalty, poll=poll, longest=min(policy.ttl, length) / 2)
    return Waits(pause, head_start)


def rerun_pause(failures: int, jitter: float, *, poll: float, longest: float = MAX_RETRY_PAUSE_SECONDS) -> float:
    """Return how many seconds a process leaves an unfinished run to others, on which it may succeed."""
    return backoff(max(1, failures), jitter, first=2 * poll, longest=min(longest, MAX_RETRY_PAUSE_SECONDS))


def failure_backoff(failures: int, *, poll: float, longest: float) -> float:
    """Return how many seconds a process leaves a free lease to others after this many consecutive failures.

    A healthy process therefore wins the race, and otherwise the one with the fewest failures. If there is no other
    process, this one continues after the delay, so the group never stalls.

    Args:
        failures: the number of consecutive failures.
        poll: a standby's poll interval in seconds.
        longest: the maximum delay in seconds.
    """
    if failures < FAILURES_BEFORE_YIELDING:
        return 0.0
    doublings = min(failures - FAILURES_BEFORE_YIELDING, 10)  # bounded, or the power would overflow
    return min(longest, 4 * poll * 2.0**doublings)
