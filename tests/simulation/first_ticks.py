"""Worlds in which schedules keep beginning on a new store, and the breakages of the rules for their first ticks.

Additional invariant: a new schedule contains the ticks since its first leader began to wait for the election.
`TickWorld` checks that they are run or reported, and that none starts twice without `takeover`.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from election.record import Record
from election.rules import View
from politics.worker.cron import agenda, ticks
from politics.worker.cron.agenda import TickAgenda
from tests.simulation.breakages import SHORT_SECONDS
from tests.simulation.broken_ticks import tick_breakage
from tests.simulation.clean_start import FILE_FAULTS, FileLink, FileWorld
from tests.simulation.store import TTL
from tests.simulation.threads import Process
from tests.simulation.ticks import SKEW_MS, ScheduledWorker, TickWorld, current_world
from tests.simulation.world import Fault, InvariantViolation, Worker

DEPLOY_FAULTS = ("deploy", "deploy", "strand", "kill", "stop")
"""`deploy` replaces the store and all workers. For `strand`, see `DeployWorld.strand`."""
LOOK_BACK_SECONDS = TTL + 2 * SKEW_MS / 1000
"""A lease plus the assumed clock skew."""
TOLERANCE_MS = 100
"""How much of the wait may be lost to latency and clock drift."""


class DeployedWorker(ScheduledWorker):
    """Tells the world when it first polls the store."""

    def eligible(self) -> bool:
        world = current_world()
        assert isinstance(world, DeployWorld)
        world.first_poll_ms.setdefault(world.current_process(), world.wall_ms())
        return True


class DeployWorld(TickWorld):
    """A world whose workers start on a store that is too young to skip the wait for the first election."""

    worker = DeployedWorker

    def __init__(self, *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self.first_poll_ms: dict[Process, int] = {}
        self.ticks_during_waits = 0
        self.busy_until = 0.0
        """Until when further faults are dropped, so that a deployment gets as far as its election."""

    def inject(self, fault: Fault) -> None:
        if self.now < self.busy_until:
            return
        super().inject(fault)
        if fault.kind in ("deploy", "strand"):
            self.replace_store(fault, survivors=0, downtime=0.1)
            self.busy_until = self.now + TTL / 2
        if fault.kind == "strand":
            self.after(TTL / 2, self.strand, fault)
            self.busy_until = self.now + 2 * LOOK_BACK_SECONDS

    def replace_store(self, fault: Fault, survivors: int, downtime: float) -> None:
        """Restart the store, and kill all workers but the oldest `survivors` for `downtime` seconds."""
        while len(self.workers) > survivors:
            super().inject(replace(fault, kind="kill", who=survivors, seconds=downtime))
        self.store.lose("restart", self.now, self.rng)

    def strand(self, fault: Fault) -> None:
        """Cut off a waiting worker while the others run ticks, and are then lost together with their record.

        It returns to an empty store that remembers for `LOOK_BACK_SECONDS`, but not for its own wait too.
        """
        others_run = 3 * TTL
        super().inject(replace(fault, kind="cut", who=0, seconds=others_run + LOOK_BACK_SECONDS + TTL / 4))
        self.after(others_run, self.replace_store, fault, 1, LOOK_BACK_SECONDS + 2 * TTL)

    def _note_recorded_tick(self, old: Record | None, tick: ticks.Tick, fence: int, process: Process) -> None:
        is_new = self.last is None or self.last.at != tick.at
        if is_new and tick.work == ticks.NONE:
            self._check_beginning(tick.at, process)
        super()._note_recorded_tick(old, tick, fence, process)

    def _check_beginning(self, began: int, leader: Process) -> None:
        wall = self.true_ms + self.clock_errors[leader]
        waiting_since = max(self.first_poll_ms[leader], wall - round(1000 * LOOK_BACK_SECONDS))
        self.ticks_during_waits += len(self.common_ticks(began, wall))
        if vanished := self.common_ticks(waiting_since + TOLERANCE_MS, began):
            self.violation = InvariantViolation(f"tick {vanished[0]} vanished in the first election at {self.now:.3f}")


class ExactAgeLink(FileLink):
    """A connection that knows the file's exact age, as SQLite does."""

    def remembers(self, seconds: float) -> bool:
        return bool(self._request(lambda store: self.world.now - store.started > seconds))


class CleanStoreWorld(FileWorld, TickWorld):
    """A custom store that proves a clean start, for workers whose wall clocks differ."""

    link = ExactAgeLink


class SQLiteWorld(CleanStoreWorld):
    """An SQLite file, whose workers share a wall clock."""

    first_ticks_without_doubt = 0

    def prepare(self, process: Process, worker: Worker) -> None:
        super().prepare(process, worker)
        self.clock_errors[process] = 0

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with super()._patched(), patch.object(agenda, "store_kind", always_sqlite):
            yield

    def _note_recorded_tick(self, old: Record | None, tick: ticks.Tick, fence: int, process: Process) -> None:
        is_first_run = self.last is not None and self.last.work == ticks.NONE and tick.work == ticks.RUNNING
        self.first_ticks_without_doubt += is_first_run and not tick.doubt
        super()._note_recorded_tick(old, tick, fence, process)


_may_be_lost = TickAgenda._may_be_lost


def always_sqlite(_store: object) -> str:
    return "sqlite"


def doubt_ignores_the_wait(self: TickAgenda, view: View, _waited: float) -> bool:
    return _may_be_lost(self, view, 0.0)


SIMULATIONS = [
    ("schedules that begin on a new store", DEPLOY_FAULTS, DeployWorld),
    ("schedules on a file that is deleted", FILE_FAULTS, SQLiteWorld),
]
CAUGHT = (
    tick_breakage(
        "a new schedule begins only after the first election",
        (TickAgenda, "_first_election_wait", lambda _agenda, _view: 0.0),
        kinds=DEPLOY_FAULTS,
        seconds=SHORT_SECONDS,
        world=DeployWorld,
    ),
    tick_breakage(
        "the store need not remember the wait for the first election",
        (TickAgenda, "_may_be_lost", doubt_ignores_the_wait),
        kinds=DEPLOY_FAULTS,
        world=DeployWorld,
    ),
    tick_breakage(
        "a clean start removes the doubt although the leaders' clocks differ",
        (agenda, "store_kind", always_sqlite),
        kinds=FILE_FAULTS,
        world=CleanStoreWorld,
    ),
)
