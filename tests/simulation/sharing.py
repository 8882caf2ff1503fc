"""A world where the leader assigns buckets to all workers. Additional invariants:

- No two workers have a valid term for the same bucket, and a bucket's fencing tokens increase.
- No bucket starts twice in a slot without `takeover`, unless the record of it was lost.
- Every bucket is done by the end of its slot.
- If crashes are the only fault, a bucket is rerun only when its worker crashed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

import politics.sharing.connections
import politics.sharing.consumer
import politics.sharing.coordinator
import politics.sharing.item_term
import politics.sharing.life_cycle
from election import Event
from election.events import EventKind
from politics import StaticQueueWorker
from politics.sharing.item_term import ItemTerm
from tests.simulation import threads
from tests.simulation.network import NetworkWorld
from tests.simulation.store import TTL
from tests.simulation.threads import Process, Threading, simulate
from tests.simulation.world import ITERATION, Fault, InvariantViolation

BUCKETS = 6
KILL_FAULTS = ("kill",)
"""Workers die, and nothing else happens."""
UNDELIVERED_SECONDS = 4 * TTL
"""Seconds within which a bucket must be reassigned if its consumer never received it."""


class BucketWorker(StaticQueueWorker):
    """The worker under test."""

    group, iteration_length, lease_ttl, announce, buckets = "job", ITERATION, TTL, False, BUCKETS

    def perform(self, bucket: int, term: politics.Term) -> None:
        world = current_world()
        world.bucket_started(bucket, term)
        for _ in range(world.rng.choice([0, 1, 1, 3, 3, 15, 30])):
            term.check()
            term.remaining()
            if term.lost.wait(world.rng.uniform(0, 0.3)):
                term.check()
        world.histories[term.iteration, bucket].done += 1

    def on_event(self, event: Event) -> None:
        current_world().record_event(event)


def current_world() -> SharingWorld:
    world = threads.world()
    assert isinstance(world, SharingWorld)
    return world


@dataclass
class RunHistory:
    """The history of one bucket in one slot.

    `started` and `done` are counts. `by`, `at` and `losses` describe the last start: the process, the time, and the
    number of records lost until then.
    """

    started: int = 0
    done: int = 0
    by: Process | None = None
    at: float = 0.0
    losses: int = 0


class SharingWorld(NetworkWorld):
    """A world whose workers share the buckets of each slot."""

    worker: Any = BucketWorker

    def __init__(self, seed: int, faults: list[Fault], seconds: float, **more: Any) -> None:
        self.items: list[tuple[Process, ItemTerm]] = []
        self.fences: dict[int, int] = {}
        self.delivered: set[int] = set()
        self.undelivered: dict[int, float] = {}
        self.histories: dict[tuple[int, int], RunHistory] = {}
        self.reruns = self.needless_reruns = self.slots = self.returned = 0
        super().__init__(seed, faults, seconds, **more)

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with super()._patched(), contextlib.ExitStack() as stack:
            for module in (politics.sharing.coordinator, politics.sharing.consumer):
                stack.enter_context(patch.object(module, "threading", Threading()))
            stack.enter_context(patch.object(politics.sharing.consumer, "ItemTerm", self.make_item_term))
            stack.enter_context(simulate(politics.sharing.item_term, "fork_detector", self.fork_detector))
            yield

    def make_item_term(self, *args: Any) -> ItemTerm:
        """Create an item's term and record its owner."""
        item = ItemTerm(*args)
        self.items.append((self.current_process(), item))
        if item.fence <= (highest := self.fences.get(item.assignment.number, 0)) and item.held:
            self.violation = InvariantViolation(
                f"bucket {item.assignment.number} has fence {item.fence} after {highest}"
            )
        self.fences[item.assignment.number] = max(highest, item.fence)
        self.delivered.add(item.fence)
        return item

    def check_connections(self) -> None:
        """Also check that every assignment reaches its consumer or is revoked soon. Otherwise the slot never ends."""
        super().check_connections()
        tables = [
            endpoint.coordinator._table
            for process, endpoint in self.served.values()
            if process.alive and endpoint.coordinator
        ]
        assigned = {
            fence for table in tables for session in table.sessions.values() for fence in session.fences.values()
        }
        self.undelivered = {fence: self.undelivered.get(fence, self.now) for fence in assigned - self.delivered}
        if any(self.now - since > UNDELIVERED_SECONDS for since in self.undelivered.values()):
            self.violation = InvariantViolation(f"a consumer never learned about its bucket, at {self.now:.3f}")

    # The verifier.

    def verify(self) -> None:
        """Also check that each bucket has at most one valid term. That can only change when a process has run."""
        needs_check = self.needs_check
        super().verify()
        if not needs_check:
            return
        self.items = [(process, item) for process, item in self.items if self.valid(process, item)]
        items = [item.assignment.number for _, item in self.items]
        if len(items) > len(set(items)):
            who = [(item.assignment.number, process.pid, item.fence) for process, item in self.items]
            self.violation = InvariantViolation(f"several workers have one bucket at {self.now:.3f}: {sorted(who)}")

    def bucket_started(self, bucket: int, term: politics.Term) -> None:
        """Record that a bucket started, and check that a rerun is marked as a takeover."""
        if not self.valid(self.current_process(), term._lease):
            self.histories.setdefault((term.iteration, bucket), RunHistory(losses=self.store.losses))
            return
        history = self.histories.setdefault((term.iteration, bucket), RunHistory(losses=self.store.losses))
        if history.started and not term.takeover and history.losses == self.store.losses:
            self.violation = InvariantViolation(
                f"bucket {bucket} of {term.iteration} started twice without takeover, at {self.now}"
            )
        self.reruns += history.started > 0
        # A worker keeps its bucket through one leader crash, but not through two in a row.
        deaths = sum(history.at < process.died_at for process in self.processes if not process.alive)
        self.needless_reruns += history.by is not None and history.by.alive and deaths < 2
        history.by, history.at = self.current_process(), self.now
        self.takeovers += term.takeover
        history.started += 1
        history.losses = self.store.losses

    def record_event(self, event: Event) -> None:
        """Check that all buckets are done when a worker reports the end of a slot."""
        has_failed_bucket = event.kind is EventKind.SLOT_FAILED and "BucketFailed" in (event.reason or "")
        if event.kind is EventKind.SLOT_DONE or has_failed_bucket:
            self.slots += 1
            missing = [n for n in range(BUCKETS) if not self.histories.get((event.slot or 0, n), RunHistory()).done]
            if missing:
                self.violation = InvariantViolation(
                    f"slot {event.slot} ended without buckets {missing}, at {self.now:.3f}"
                )
        self.returned += event.kind is EventKind.BUCKETS_RETURNED
