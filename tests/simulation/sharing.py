"""A world in which the leader assigns buckets to all workers, and an account of each bucket.

Also verified here: no two workers have a valid term for the same bucket, and its fences grow. None is begun twice in a
slot without `takeover`, unless the record that told of it was lost. When a slot is over, somebody has done each of its
buckets. Where workers only die, a bucket is begun again only if its worker has died.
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
import politics.sharing.run
from election import Event
from election.events import EventKind
from politics import StaticQueueWorker
from politics.sharing.item_term import ItemTerm
from tests.simulation import threads
from tests.simulation.network import NetworkWorld
from tests.simulation.store import TTL
from tests.simulation.threads import Process, Threading, simulate
from tests.simulation.world import ITERATION, Broken, Fault

BUCKETS = 6
KILLS = ("kill",)
"""Workers die, and nothing else happens."""
LOST = 4 * TTL
"""Seconds after which a bucket must be assigned again, if its consumer was not told of it."""


class Sharing(StaticQueueWorker):
    """The worker under attack."""

    group, iteration_length, lease_ttl, announce, buckets = "job", ITERATION, TTL, False, BUCKETS

    def perform(self, bucket: int, term: politics.Term) -> None:
        world = here()
        world.bucket_started(bucket, term)
        for _ in range(world.rng.choice([0, 1, 1, 3, 3, 15, 30])):
            term.check()
            term.remaining()
            if term.lost.wait(world.rng.uniform(0, 0.3)):
                term.check()
        world.accounts[term.iteration, bucket].done += 1

    def on_event(self, event: Event) -> None:
        here().happened(event)


def here() -> SharingWorld:
    """The world that runs now."""
    world = threads.world()
    assert isinstance(world, SharingWorld)
    return world


@dataclass
class Account:
    """What became of one bucket in one slot.

    `started`, `done`: how often. `by`, `at`: who began it last, and when. `losses`: how many records had been lost
    then.
    """

    started: int = 0
    done: int = 0
    by: Process | None = None
    at: float = 0.0
    losses: int = 0


class SharingWorld(NetworkWorld):
    """A world whose workers share the buckets of each slot."""

    worker: Any = Sharing

    def __init__(self, seed: int, faults: list[Fault], seconds: float, **more: Any) -> None:
        self.items: list[tuple[Process, ItemTerm]] = []
        self.fences: dict[int, int] = {}
        self.known: set[int] = set()
        self.unknown: dict[int, float] = {}
        self.accounts: dict[tuple[int, int], Account] = {}
        self.again = self.needless = self.slots = self.returned = 0
        super().__init__(seed, faults, seconds, **more)

    @contextlib.contextmanager
    def _reigning(self) -> Iterator[None]:
        with super()._reigning(), contextlib.ExitStack() as stack:
            for module in (politics.sharing.coordinator, politics.sharing.consumer):
                stack.enter_context(patch.object(module, "threading", Threading()))
            stack.enter_context(patch.object(politics.sharing.consumer, "ItemTerm", self.take))
            stack.enter_context(simulate(politics.sharing.item_term, "fork_detector", self.fork_detector))
            yield

    def take(self, *args: Any) -> ItemTerm:
        """Make the term of an item, and remember who has it."""
        item = ItemTerm(*args)
        self.items.append((self.current_process(), item))
        if item.fence <= (highest := self.fences.get(item.assignment.number, 0)) and item.held:
            self.broken = Broken(f"bucket {item.assignment.number} has fence {item.fence} after {highest}")
        self.fences[item.assignment.number] = max(highest, item.fence)
        self.known.add(item.fence)
        return item

    def tend(self) -> None:
        """Also check that each consumer learns of its items, or loses them soon: otherwise a slot would never end."""
        super().tend()
        tables = [
            endpoint.coordinator._table
            for process, endpoint in self.served.values()
            if process.alive and endpoint.coordinator
        ]
        assigned = {
            fence for table in tables for session in table.sessions.values() for fence in session.fences.values()
        }
        self.unknown = {fence: self.unknown.get(fence, self.now) for fence in assigned - self.known}
        if any(self.now - since > LOST for since in self.unknown.values()):
            self.broken = Broken(f"somebody has a bucket, and does not know of it, at {self.now:.3f}")

    # The verifier.

    def verify(self) -> None:
        """Also check that each bucket has one valid term at most. This can change only when somebody has acted."""
        acted = self.acted
        super().verify()
        if not acted:
            return
        self.items = [(process, item) for process, item in self.items if self.valid(process, item)]
        items = [item.assignment.number for _, item in self.items]
        if len(items) > len(set(items)):
            who = [(item.assignment.number, process.pid, item.fence) for process, item in self.items]
            self.broken = Broken(f"several workers have one bucket at {self.now:.3f}: {sorted(who)}")

    def bucket_started(self, bucket: int, term: politics.Term) -> None:
        """Take note that the work on a bucket begins: for the first time in its slot, or as a takeover."""
        if not self.valid(self.current_process(), term._lease):
            self.accounts.setdefault((term.iteration, bucket), Account(losses=self.store.losses))
            return
        account = self.accounts.setdefault((term.iteration, bucket), Account(losses=self.store.losses))
        if account.started and not term.takeover and account.losses == self.store.losses:
            self.broken = Broken(f"bucket {bucket} of {term.iteration} was begun twice without takeover, at {self.now}")
        self.again += account.started > 0
        # A worker keeps its bucket through the death of one leader, but not of two in a row.
        deaths = sum(account.at < each.died_at for each in self.processes if not each.alive)
        self.needless += account.by is not None and account.by.alive and deaths < 2
        account.by, account.at = self.current_process(), self.now
        self.takeovers += term.takeover
        account.started += 1
        account.losses = self.store.losses

    def happened(self, event: Event) -> None:
        """Take note of what a worker reports."""
        if event.kind is EventKind.SLOT_DONE:
            self.slots += 1
            missing = [n for n in range(BUCKETS) if not self.accounts.get((event.slot or 0, n), Account()).done]
            if missing:
                self.broken = Broken(f"slot {event.slot} is over, and nobody has done {missing}, at {self.now:.3f}")
        self.returned += event.kind is EventKind.BUCKETS_RETURNED
