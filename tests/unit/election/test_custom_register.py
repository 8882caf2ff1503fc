"""A custom register need not be hashable."""

from dataclasses import dataclass, field

from election import Lock, Register
from election.stores.memory import MemoryRegister
from politics import Scheduler, TokenWorker
from tests.support.waiting import until


@dataclass
class Custom(Register):
    cells: MemoryRegister = field(default_factory=MemoryRegister)
    writes: int = 0

    def identity(self):
        return self.cells.identity()

    def shard(self, name):
        return self

    def read(self, name):
        return self.cells.read(name)

    def swap(self, name, data, expected):
        self.writes += 1
        return self.cells.swap(name, data, expected)

    def remembers(self, seconds):
        return True

    def names(self):
        return self.cells.names()

    def close(self):
        self.cells.close()


def test_lock_in_a_dataclass_register_is_renewed():
    store = Custom()
    with Lock("backup", store=store, ttl=3):
        writes = store.writes
        until(lambda: store.writes > writes, "a renewal")


def test_workers_run_on_a_dataclass_register():
    ran, store = set(), Custom()
    jobs = Scheduler("shop", store=store)
    jobs.every(0.1, name="job")(lambda _term: ran.add("scheduler"))
    worker = TokenWorker(group="job", store=store, schedule="* * * * * *", announce=False)
    worker.start(lambda _term: ran.add("worker"))
    try:
        with jobs:
            until(lambda: len(ran) == 2, "both jobs")
    finally:
        worker.stop()
