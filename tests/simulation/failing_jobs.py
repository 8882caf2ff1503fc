"""A world where the job fails in every process for a while. Afterwards a leader is not enough: the job must run."""

from __future__ import annotations

from typing import Any

import politics
from election import LeaseTerm
from election.record import Record
from politics.worker.agenda import Assignment
from politics.worker.campaign import TokenLifeCycle
from politics.worker.turn_taking.priority import Standing
from politics.worker.turn_taking.yielding import FAILURES_BEFORE_YIELDING, Yielding
from tests.simulation.breakages import Breakage
from tests.simulation.store import TTL
from tests.simulation.world import ITERATION, STANDARD_FAULTS, Fault, InvariantViolation, World

FAULTS_WITHOUT_NEW_PROCESSES = tuple(kind for kind in STANDARD_FAULTS if kind not in ("kill", "stop"))
"""The standard faults that replace no worker. A process that has never failed would hide a stall."""
OUTAGE_SLOTS = (8, 20)
"""The shortest and longest outage. A process gives others a head start only after three failures in a row."""
MAX_RECOVERY_SECONDS = 7 * TTL + 2 * ITERATION
"""How long the job may take to succeed after the last fault: an election, the backoff after a failure, and a slot."""


class FailingJobWorld(World):
    """The job's database is down for a while. There are only one or two workers, so that each fails many times."""

    def __init__(self, seed: int, faults: list[Fault], seconds: float, **options: Any) -> None:
        super().__init__(seed, faults, seconds, workers=1 + seed % 2, **options)
        self.repaired_at = min(self.rng.uniform(*OUTAGE_SLOTS) * ITERATION, 0.6 * seconds)
        self.last_success_at = 0.0
        self.failed_runs = self.successful_runs = 0

    def must_fail(self, term: politics.Term, again: bool) -> bool:
        if self.now < self.repaired_at:
            self.failed_runs += 1
            return True
        self.successful_runs += 1
        self.last_success_at = self.now
        return False

    def verify(self) -> None:
        super().verify()
        waiting_since = max(self.last_success_at, self.repaired_at, self.quiet_since)
        if self.workers and self.now > waiting_since + MAX_RECOVERY_SECONDS:
            raise InvariantViolation(f"no run from {waiting_since:.3f} to {self.now:.3f}")


_head_start = Yielding.head_start
_run_iteration = TokenLifeCycle._run_iteration


def makes_way_on_an_empty_cell(self: Yielding, record: Record | None, standing: Standing) -> float:
    if record is None:
        return self._backoff
    return _head_start(self, record, standing)


def idles_after_failures(self: TokenLifeCycle, lease: LeaseTerm, assignment: Assignment) -> bool:
    if self._yielding.health.failures < FAILURES_BEFORE_YIELDING:
        return _run_iteration(self, lease, assignment)
    lease.lost.wait()
    return False


SIMULATIONS = [
    ("jobs that fail on every host for a while", STANDARD_FAULTS, FailingJobWorld),
    ("jobs that fail on every host, with no new processes", FAULTS_WITHOUT_NEW_PROCESSES, FailingJobWorld),
]

CAUGHT = (
    Breakage(
        "failures",
        "a head start on an empty cell restarts at every poll",
        ((Yielding, "head_start", makes_way_on_an_empty_cell),),
        FAULTS_WITHOUT_NEW_PROCESSES,
        world=FailingJobWorld,
    ),
    Breakage(
        "failures",
        "a worker that keeps failing holds the lease, but runs nothing",
        ((TokenLifeCycle, "_run_iteration", idles_after_failures),),
        FAULTS_WITHOUT_NEW_PROCESSES,
        world=FailingJobWorld,
    ),
)
