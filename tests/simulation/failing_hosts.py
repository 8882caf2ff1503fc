"""A world in which the work of some processes always fails, as on a machine with a full disk, while others are well."""

from __future__ import annotations

from collections import Counter
from typing import Any

import politics
import politics.worker.campaign
from tests.simulation.breakages import Breakage
from tests.simulation.threads import Process
from tests.simulation.world import Broken, World

ASKED = ("ask", "ask", "fork")
"""Faults that keep nobody from leading."""
MOST = 6
"""How many slots a process may run whose work always fails, if others are there. It takes four to find out."""


class SickWorld(World):
    """Every second process is sick. It may run few slots, and the others do the rest."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.failures = Counter[Process]()

    def must_fail(self, term: politics.Term, again: bool) -> bool:
        """Whether the process is sick."""
        process = self.current_process()
        if process.pid % 2:
            return super().must_fail(term, again)
        self.failures[process] += 1
        if self.failures[process] > MOST:
            self.broken = Broken(f"work has failed {MOST} times in one process, and others stand by, at {self.now:.3f}")
        return True


CAUGHT = (
    Breakage(
        "failures",
        "a leader whose work fails again and again goes on",
        50_000,
        ((politics.worker.campaign, "should_yield", lambda _failures, rivals: False),),
        ASKED,
        world=SickWorld,
    ),
    Breakage(
        "failures",
        "a process whose work fails again and again is as quick as the others to take the lease",
        50_000,
        ((politics.worker.campaign, "failure_backoff", lambda _failures, poll, longest: 0.0),),
        ASKED,
        world=SickWorld,
    ),
)
