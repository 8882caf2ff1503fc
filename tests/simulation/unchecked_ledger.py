"""Does a job that never checks its term run twice at once, after partitions, outages, crashes and deployments?

Real workers of every kind run on the fake clock, embedded, so that only the loop checks can stop their jobs. Each job
has the usual handler around each item, and writes a ledger. The judge reads only that ledger.

**Not covered:** frozen hosts, commands and the exit of a process. `tests/hosts/outages.py` has the last two.
"""

import itertools
import logging
import random
from typing import Any

from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.testing import Rehearsal
from tests.support.interleaving import Entry

KINDS = ("interval", "sticky", "schedule", "scheduler", "shards", "buckets")
EVENTS = ("partition", "outage", "outage_with_loss", "crash", "deployment", "new_worker")
ITEMS = 20
ITEM_SECONDS = 3
"""A run outlasts a failover and a shutdown's `grace`, and an item takes most of the time that the job has to stop."""


def play(seed: int) -> "Hosts":
    """Play every event once, in this seed's order. Consecutive seeds go through all of `KINDS`."""
    rng = random.Random(seed)
    logging.disable(logging.CRITICAL)
    try:
        with Rehearsal() as test:
            hosts = Hosts(test, rng, KINDS[seed % len(KINDS)])
            for event in rng.sample(EVENTS, len(EVENTS)):
                hosts.wait_for_a_write()
                getattr(hosts, event)()
            hosts.wait_for_a_write()
            hosts.is_over = True
            return hosts
    finally:
        logging.disable(logging.NOTSET)


class Hosts:
    """The processes of one group, each with one worker."""

    def __init__(self, test: Rehearsal, rng: random.Random, kind: str) -> None:
        self.ledger = list[Entry]()
        self.skipped_items = 0
        self.is_over = False
        """Killed workers wake up when the rehearsal ends, so the ledger is closed before that."""
        self._clock = test.clock
        self._store = test.store
        self._rng = rng
        self._kind = kind
        self._numbers = itertools.count(1)
        self._workers = dict[str, Any]()
        self.new_worker()
        self.new_worker()

    def _perform(self, host: str, work: str) -> None:
        entry = Entry(work, host, run=str(next(self._numbers)))
        for _ in itertools.count() if self._kind == "shards" else range(ITEMS):
            if self.is_over:
                return
            try:
                self._write(entry)
                self._clock.advance(ITEM_SECONDS)
                self._write(entry)
            except Exception:  # noqa: BLE001
                self.skipped_items += 1

    def _write(self, entry: Entry) -> None:
        if not self.is_over:
            self.ledger.append(entry)

    def wait_for_a_write(self) -> None:
        known = len(self.ledger)
        for _ in range(200):
            self._clock.advance(self._rng.uniform(0.5, 1.5))
            if any(entry.host in self._workers for entry in self.ledger[known:]):
                return
        raise AssertionError("no host works")

    # Events. Each hits the host that wrote last.

    def partition(self) -> None:
        worker = self._workers[self._busy_host()]
        self._store.cut(worker)
        self._clock.advance(self._rng.uniform(20, 45))
        self._store.heal()

    def outage(self) -> None:
        self._store.cut()
        self._clock.advance(self._rng.uniform(5, 20))
        self._store.heal()

    def outage_with_loss(self) -> None:
        self.outage()
        self._store.restart()

    def crash(self) -> None:
        self._clock.pause(self._workers.pop(self._busy_host()))
        self.new_worker()

    def deployment(self) -> None:
        """Stop a worker whose application, and so its job, lives on for a while."""
        worker = self._workers.pop(self._busy_host())
        self.new_worker()
        worker.stop()
        self._clock.advance(self._rng.uniform(0, 20))
        self._clock.pause(worker)

    def new_worker(self) -> None:
        host = f"host{next(self._numbers)}"

        def job(_term: Term) -> None:
            self._perform(host, "the job")

        def part(number: int, _term: Term) -> None:
            self._perform(host, f"part {number}")

        match self._kind:
            case "scheduler":
                worker = Scheduler("shop")
                worker.every(30)(job)
                worker.start()
            case "shards":
                worker = type("Parts", (ShardWorker,), {"perform": staticmethod(part)})(group="shop", shards=2)
                worker.start()
            case "buckets":
                worker = StaticQueueWorker(group="shop", buckets=2, iteration_length=30)
                worker.start(part)
            case "schedule":
                worker = TokenWorker(group="shop", schedule="* * * * *")
                worker.start(job)
            case _:
                worker = TokenWorker(group="shop", iteration_length=30, sticky=self._kind == "sticky")
                worker.start(job)
        self._workers[host] = worker

    def _busy_host(self) -> str:
        return next(entry.host for entry in reversed(self.ledger) if entry.host in self._workers)
