"""`Limits`: what a worker tells the `JobSupervisor` about one call of a job, such as its time limit."""

import math
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from election.clock import LostEvent
from election.lease import LeasePolicy, stop_seconds
from politics.runtime.run.outcome import Outcome
from politics.runtime.stopping.sequence import ITEM_SECONDS, JobStop, StopReason


class Stoppable(Protocol):
    """The part of a term that the supervisor needs."""

    name: str

    @property
    def lost(self) -> LostEvent: ...

    def remaining(self) -> float: ...

    def ask_to_stop(self, reason: str) -> None: ...


class JobProcess(Protocol):
    """One call of a job in a process of its own."""

    def run(self) -> object: ...

    def kill(self) -> None: ...

    def check_in_loops(self, *, inner: bool) -> bool: ...

    def has_used_children(self) -> bool: ...

    def stop_place(self) -> str:
        """Return the application's line at which the job was asked to stop, once it has ended. Empty after a kill."""

    def job_seconds(self) -> float:
        """Return how long ago the job was called, or 0 while the process is still importing it."""


current_stop_seconds = ContextVar("politics_stop_seconds", default=math.inf)
"""The `Expiry.stop_seconds` of the job that this thread runs. An async job's tasks must end within it."""


class Expiry(NamedTuple):
    """How much time a job has to stop when its lease expires. See `expiry.py`."""

    check: Callable[[], None]
    """The job's `term.check`."""
    policy: LeasePolicy
    stop_seconds: float
    """For how long after the end of the term no other worker starts the job."""
    no_successor_for: float = 0.0
    """For how many seconds from its start no other worker would run the job, even if the lease expired."""
    head_start: float = 0.0
    """How many seconds before the end of the term the job is asked to stop."""

    @classmethod
    def of_run(cls, check: Callable[[], None], policy: LeasePolicy, no_successor_for: float = 0.0) -> "Expiry":
        """Give a job half a lease. What a very long lease cannot add after its end is taken from before it."""
        reserved = stop_seconds(policy.ttl)
        return cls(check, policy, reserved, no_successor_for, head_start=policy.ttl / 2 - reserved)

    @property
    def total_seconds(self) -> float:
        """The time that the job has to stop."""
        return self.head_start + self.stop_seconds

    @property
    def is_service(self) -> bool:
        """Whether it has no such time, because the application's `stop` is called before the lease expires."""
        return not self.total_seconds

    def stop(self, now: float, *, expires_at: float, not_before: float) -> JobStop:
        """Return the stop of a job whose lease was not renewed. It ends before another worker can start the job.

        Args:
            now: the current time.
            expires_at: the end of the term, as last known.
            not_before: the earliest end, for a job that has no successor yet, or is too late anyway.
        """
        share = 1 - self.policy.drift  # this clock may be slow
        seconds = self.total_seconds * share
        ends_at = min(now + seconds, expires_at + self.stop_seconds * share)
        ends_at = max(ends_at, not_before)
        asked_at = min(now, ends_at - seconds)  # a job that is asked late has that much less time for its inner loops
        return JobStop(StopReason.EXPIRY, asked_at, grace=0.0, item_seconds=ends_at - asked_at)


@dataclass(frozen=True, slots=True)
class Limits:
    """When the supervisor acts on a call that has not returned. The callbacks run on other threads than the job.

    Args:
        time_limit: seconds from the call of the job until it is stopped, or None.
        grace: seconds from then until its loop is stopped. None: the life cycle's `grace`.
        due: seconds until the first warning.
        warn: called with the elapsed seconds and the job's current line.
        is_canceled: returns whether an operator has canceled the job. None if that is not possible.
        must_yield: returns whether a handover has begun, which starts the grace period.
        is_superseded: returns whether another worker has begun a later attempt at the task.
        on_abandon: reports and records the outcome of an abandoned job, while its lease is still held.
        release: gives back what an abandoned job holds, if that is a bucket or a queued job instead of a lease.
        process: the job's own process, if it has one. Such a job is killed instead of abandoned.
        stops_worker: whether abandoning the call may stop its worker. If not, the worker waits for it to return.
        expiry: how to stop the job if its lease expires. Such a job also keeps its lease through a shutdown.
        check: raises in the stopped loop of a queued task, which has no `expiry`.
        delegates: whether the job is our own, which only hands out work. Its loops are never stopped.
        item_seconds: the longest time for the job's current item, once its loop is being stopped.
    """

    time_limit: float | None = None
    grace: float | None = None
    due: float = math.inf
    warn: Callable[[float, str], object] = lambda _seconds, _where: None
    is_canceled: Callable[[], bool] | None = None
    must_yield: Callable[[], bool] | None = None
    is_superseded: Callable[[], bool] | None = None
    on_abandon: Callable[[Outcome], object] = lambda _outcome: None
    release: Callable[[], object] | None = None
    process: JobProcess | None = None
    stops_worker: bool = True
    expiry: Expiry | None = None
    check: Callable[[], None] | None = None
    delegates: bool = False
    item_seconds: float = ITEM_SECONDS
