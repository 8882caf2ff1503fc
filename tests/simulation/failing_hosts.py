"""A world where the job always fails in some processes, as it would on a host with a full disk."""

from __future__ import annotations

from collections import Counter
from typing import Any

import politics
import politics.worker.turn_taking.yielding
from tests.simulation.breakages import Breakage
from tests.simulation.threads import Process
from tests.simulation.world import InvariantViolation, World

HARMLESS_FAULTS = ("resign", "resign", "fork")
"""Faults that never prevent a process from leading."""
MAX_FAILED_SLOTS = 6
"""The most slots that a failing process may run while healthy ones stand by. Detection takes four."""


class FailingHostWorld(World):
    """The job fails in every second process. The failing processes must leave most slots to the healthy ones."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.failures = Counter[Process]()

    def must_fail(self, term: politics.Term, again: bool) -> bool:
        process = self.current_process()
        if process.pid % 2:
            return super().must_fail(term, again)
        self.failures[process] += 1
        if self.failures[process] > MAX_FAILED_SLOTS:
            self.violation = InvariantViolation(
                f"one process failed {MAX_FAILED_SLOTS} times while others stood by, at {self.now:.3f}"
            )
        return True


CAUGHT = (
    Breakage(
        "failures",
        "a leader that keeps failing does not yield",
        ((politics.worker.turn_taking.yielding, "should_yield", lambda _failures, rivals: False),),
        HARMLESS_FAULTS,
        world=FailingHostWorld,
    ),
    Breakage(
        "failures",
        "a process that keeps failing campaigns without backoff",
        ((politics.worker.turn_taking.yielding, "failure_backoff", lambda _failures, poll, longest: 0.0),),
        HARMLESS_FAULTS,
        world=FailingHostWorld,
    ),
)
