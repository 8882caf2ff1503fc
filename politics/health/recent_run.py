"""Decides `--ran-within`: whether a job has succeeded recently, whatever has happened to it since. Pure.

Workers and `politics lock` record their runs, but a restarted memcached loses that. A job that runs continuously must
instead have had a leader in that time, and not be failing.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

from politics.health.status import JobKind, LeaseState, LeaseStatus
from politics.health.verdict import Problem, Reason, Severity, format_time
from politics.worker.cron import state as ticks

SHORT_PERIOD_SECONDS = 30.0
"""A beat or APScheduler that cannot work is `failing` only after this long, so it can fail throughout such a period."""


class Recency(NamedTuple):
    """The result for one job. `level` is None if the store cannot tell yet."""

    level: Severity | None
    text: str


def ran_since(
    status: LeaseStatus, problems: Sequence[Problem], earliest: float, *, has_members: bool, period: float = math.inf
) -> Recency:
    """Check that a successful run has started since the Unix time `earliest`.

    A worker that has not run yet is unknown until one period after its latest election, and then critical.

    Args:
        status: the job's lease.
        problems: the verdict on it.
        earliest: the start of the period.
        has_members: whether workers were discovered. The lease is then no lock, whatever its record looks like.
        period: the period's length in seconds. A short one also reports a continuous job that is not `failing` yet.
    """
    # During a split brain the job keeps succeeding, so waiting would never show it.
    found = _first_of(problems, Reason.STORE, Reason.SPLIT, Reason.UNREADABLE)
    if found:
        return found
    if not status.succeeded:
        awaits_first_leader = status.state in (LeaseState.VACANT, LeaseState.RESTORED)
        is_lost = awaits_first_leader and has_members
        if is_lost or status.state is LeaseState.MISSING:
            return Recency(None, "The store has no record of a run. It may have been restarted.")
        is_worker_without_runs = has_members and not status.has_runs  # its record may look like a lock's
        if status.kind is JobKind.CONTINUOUS or is_worker_without_runs:
            return _first_of(problems, Reason.FAILING) or _led_since(status, problems, earliest, period)
    level, text = _succeeded_since(status, earliest)
    if level is Severity.CRITICAL and status.hook_error:
        text += f" The job cannot run, because {status.hook_error}."
    wrong_clock = _first_of(problems, Reason.CLOCK)
    if wrong_clock and level is not Severity.CRITICAL:
        return wrong_clock  # the time of the last success is in doubt too
    if status.running:
        text += " A run is in progress."
    return Recency(level, text)


def shards_are_running(problems: Sequence[Problem]) -> Recency:
    """Check a sharded group, given the verdict on all its shards."""
    found = _first_of(problems, Reason.SPLIT, Reason.SHARDS, Reason.FAILING)
    return found or Recency(Severity.OK, "Each shard has an owner.")


def _first_of(problems: Sequence[Problem], *reasons: Reason) -> Recency | None:
    for problem in problems:
        if problem.reason in reasons:
            return Recency(problem.level, problem.text)
    return None


def _led_since(status: LeaseStatus, problems: Sequence[Problem], earliest: float, period: float) -> Recency:
    if status.written < earliest:
        return Recency(Severity.CRITICAL, "It has had no leader in that time.")
    failed = _first_of(problems, Reason.FAILED)
    if failed and status.failures.count > 1 and period <= SHORT_PERIOD_SECONDS:
        return failed
    return Recency(Severity.OK, "It runs continuously, and has had a leader in that time.")


def _succeeded_since(status: LeaseStatus, earliest: float) -> Recency:
    if status.succeeded:
        level = Severity.CRITICAL if status.succeeded < earliest else Severity.OK
        return Recency(level, f"The last successful run started at {format_time(status.succeeded)}.")
    if status.work in (ticks.NONE, ticks.RUNNING) and not status.failures.count:
        # A renewal counts as activity only during a run. A leader that renews but never starts one must not pass.
        last_active = status.written if status.unfinished else status.elected
        if last_active >= earliest:
            return Recency(None, "No finished run is recorded yet.")
    return Recency(Severity.CRITICAL, "No run has succeeded.")
