"""Chooses the jobs whose leases a scheduler attempts together, in one round. Pure."""

import math
from collections.abc import Sequence
from typing import NamedTuple, Protocol

READY_JOBS_PER_START = 4
"""A round starts one in this many of the ready jobs.

Otherwise, when a few jobs are due together, the process with the lowest latency to the store would win them all.
"""


class ReadyJob(Protocol):
    """A job that is due, or whose record has changed. `JobWatch` explains the properties."""

    @property
    def joins_rounds(self) -> bool: ...

    @property
    def expects_to_run(self) -> bool: ...

    @property
    def only_needs_room(self) -> bool: ...


class JobRound[J: ReadyJob](NamedTuple):
    """The next round, and what it leaves to later ones."""

    jobs: Sequence[J]
    """The jobs whose leases to read."""
    room: int
    """How many of them may start."""
    remaining: Sequence[J]
    """The jobs for later rounds, in their order."""


def choose_round[J: ReadyJob](ready: Sequence[J], free_threads: int, max_size: int) -> JobRound[J]:
    """Return the next round. Fewer jobs remain after it than were ready, unless there were none.

    Args:
        ready: the jobs to attempt, the most overdue first.
        free_threads: how many more jobs may run in this process.
        max_size: the most jobs in a round.
    """
    if free_threads <= 0:
        return _round_without_room(ready, max_size)
    room = min(free_threads, math.ceil(len(ready) / READY_JOBS_PER_START))
    jobs: list[J] = []
    expected_runs = 0
    for job in ready:
        # The jobs of a round race for its room, so a further one could overtake a more overdue one.
        if expected_runs == room or not _may_join(job, jobs, max_size):
            break
        jobs.append(job)
        if job.expects_to_run:
            expected_runs += 1
    return JobRound(jobs, room, ready[len(jobs) :])


def _round_without_room[J: ReadyJob](ready: Sequence[J], max_size: int) -> JobRound[J]:
    """Read the least overdue jobs, so that the others are still next when a thread becomes free."""
    jobs: list[J] = []
    remaining_count = len(ready)
    for job in reversed(ready):
        if not _may_join(job, jobs, max_size):
            break
        remaining_count -= 1
        if not job.only_needs_room:  # or all waiting jobs would be read again whenever one thread becomes free
            jobs.append(job)
    return JobRound(jobs, 0, ready[:remaining_count])


def _may_join(job: ReadyJob, jobs: Sequence[ReadyJob], max_size: int) -> bool:
    if not jobs:
        return True
    return len(jobs) < max_size and job.joins_rounds and jobs[0].joins_rounds
