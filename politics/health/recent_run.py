"""Decides `--ran-within`: whether a job has succeeded recently, whatever has happened to it since. Pure.

Workers and `politics lock` record their runs, but a restarted memcached loses that. A job that runs continuously must
instead have had a leader in that time, and not be failing.
"""

from collections.abc import Sequence
from typing import NamedTuple

from politics.health.status import JobKind, LeaseState, LeaseStatus
from politics.health.verdict import Problem, Reason, Severity, format_time
from politics.worker.cron import state as ticks


class Finding(NamedTuple):
    """The result for one job. `level` is None if the store cannot tell yet."""

    level: Severity | None
    text: str


def ran_since(status: LeaseStatus, problems: Sequence[Problem], earliest: float, *, has_members: bool) -> Finding:
    """Check that a successful run has started since the Unix time `earliest`.

    Args:
        status: the job's lease.
        problems: the verdict on it.
        earliest: the start of the period.
        has_members: whether workers were discovered. The lease is then no lock, whatever its record looks like.
    """
    # During a split brain the job keeps succeeding, so waiting would never show it.
    if found := _first_of(problems, Reason.STORE, Reason.SPLIT, Reason.UNREADABLE):
        return found
    if not status.succeeded:
        is_lost = status.state in (LeaseState.VACANT, LeaseState.RESTORED) and has_members
        if is_lost or status.state is LeaseState.MISSING:
            return Finding(None, "The store has no record of a run. It may have been restarted.")
        if status.kind is JobKind.CONTINUOUS or (has_members and not status.has_runs):
            return _first_of(problems, Reason.FAILING) or _led_since(status, earliest)
    level, text = _succeeded_since(status, earliest)
    if status.running:
        text += " A run is in progress."
    return Finding(level, text)


def shards_are_running(problems: Sequence[Problem]) -> Finding:
    """Check a sharded group, given the verdict on all its shards."""
    found = _first_of(problems, Reason.SPLIT, Reason.SHARDS, Reason.FAILING)
    return found or Finding(Severity.OK, "Each shard has an owner.")


def _first_of(problems: Sequence[Problem], *reasons: Reason) -> Finding | None:
    for problem in problems:
        if problem.reason in reasons:
            return Finding(problem.level, problem.text)
    return None


def _led_since(status: LeaseStatus, earliest: float) -> Finding:
    if status.written < earliest:
        return Finding(Severity.CRITICAL, "It has had no leader in that time.")
    return Finding(Severity.OK, "It runs continuously, and has had a leader in that time.")


def _succeeded_since(status: LeaseStatus, earliest: float) -> Finding:
    if status.succeeded:
        level = Severity.CRITICAL if status.succeeded < earliest else Severity.OK
        return Finding(level, f"The last successful run started at {format_time(status.succeeded)}.")
    if status.work in (ticks.NONE, ticks.RUNNING) and not status.failures.count:
        elected = status.fence / 1000  # a fencing token approximates the election time
        last_active = status.written if status.unfinished else elected
        if last_active >= earliest:
            return Finding(None, "No finished run is recorded yet.")
    return Finding(Severity.CRITICAL, "No run has succeeded.")
