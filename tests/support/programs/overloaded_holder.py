"""Holds the lock `report` and runs a scheduled job, while callers of other locks arrive faster than it can serve them.

    python -m tests.support.programs.overloaded_holder URL LEDGER tasks|threads LOAD

`LOAD` is the arrival rate as a multiple of the capacity, which the program measures first. The block of `report` and
the job append to the file `LEDGER`. At the end, one line of JSON describes the other callers.
"""

import asyncio
import collections
import itertools
import json
import os
import queue
import sys
import threading
import time
from pathlib import Path

from election import LeadershipLost, Lock, open_register
from politics import Scheduler, Term
from tests.support.waiting import STEADY_TTL, until

OVERLOAD_SECONDS = 2.5 * STEADY_TTL
TICK_SECONDS = 3
BURST = 1000
"""How many callers measure the capacity."""
THREADS = 3000
"""They start in advance. Starting one for each caller would be slower than the store, so no backlog would form."""
MAX_WAITING = {"tasks": 50_000, "threads": THREADS}
"""Arrivals pause at this backlog, which protects the host."""


class Orders:
    """Callers that each take a lock with a new name."""

    def __init__(self, mode: str) -> None:
        self._mode = mode
        self._numbers = itertools.count()
        self._tasks = set[asyncio.Task[None]]()
        self.arrived = 0
        self.outcomes = collections.deque[str]()
        self.most_waiting = 0
        self.most_threads = 0
        self._arrivals = queue.SimpleQueue[None]()
        self._waking = collections.deque[None]()
        """An item for each thread that has been woken, and has not run yet."""
        if mode == "threads":
            for _ in range(THREADS):
                threading.Thread(target=self._serve, daemon=True).start()

    @property
    def waiting(self) -> int:
        return self.arrived - len(self.outcomes)

    def _new_lock(self) -> Lock:
        return Lock(f"order-{next(self._numbers)}", store=store, ttl=STEADY_TTL, timeout=1)

    def _serve(self) -> None:
        while True:
            self._arrivals.get()
            self._waking.pop()
            self._in_thread()

    def _in_thread(self) -> None:
        try:
            with self._new_lock():
                pass
            self.outcomes.append("served")
        except (Exception, LeadershipLost) as error:  # noqa: BLE001 - the test reports it
            self.outcomes.append(type(error).__name__)

    async def _in_task(self) -> None:
        try:
            async with self._new_lock():
                await asyncio.sleep(0)
            self.outcomes.append("served")
        except (Exception, LeadershipLost) as error:  # noqa: BLE001 - the test reports it
            self.outcomes.append(type(error).__name__)

    @property
    def is_waking(self) -> bool:
        """Whether the last burst is still waking. CPython stalls for seconds if thousands wake, whatever they run."""
        return bool(self._waking)

    def add(self, count: int) -> None:
        for _ in range(min(count, MAX_WAITING[self._mode] - self.waiting)):
            self.arrived += 1
            if self._mode == "threads":
                self._waking.append(None)
                self._arrivals.put(None)
            else:
                task = asyncio.create_task(self._in_task())
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
        self.most_waiting = max(self.most_waiting, self.waiting)
        self.most_threads = max(self.most_threads, threading.active_count())

    async def finish(self) -> None:
        while self.waiting:
            self.add(0)
            await asyncio.sleep(0.01)


def write(entry: str) -> None:
    with Path(ledger).open("a") as file:
        file.write(f"{entry}\n")


def tick(term: Term) -> None:
    assert term.tick
    write(f"tick {term.tick.timestamp():.0f}")


async def measure_capacity(orders: Orders) -> float:
    """Return how many callers the process serves in a second."""
    for _ in range(3):  # a new store makes the first locks wait
        orders.add(1)
        await orders.finish()
    durations = []
    for _ in range(3):  # one slow burst would make the overload too light
        started = time.monotonic()
        orders.add(BURST)
        await orders.finish()
        durations.append(time.monotonic() - started)
    orders.most_waiting = 0
    return BURST / min(durations)


async def overload(orders: Orders, rate: float) -> None:
    started = time.monotonic()
    due = 0
    while (seconds := time.monotonic() - started) < OVERLOAD_SECONDS:
        count = 0 if orders.is_waking else min(round(rate * seconds) - due, BURST)
        due += count
        orders.add(count)
        await asyncio.sleep(0.01)
    await orders.finish()


async def main() -> None:
    orders = Orders(mode)
    capacity = await measure_capacity(orders)
    jobs = Scheduler(f"shop {os.getpid()}", store=store, lease_ttl=STEADY_TTL, announce=False)
    jobs.every(TICK_SECONDS)(tick)
    with jobs:
        await asyncio.to_thread(until, lambda: "tick" in Path(ledger).read_text())
        with Lock("report", store=store, ttl=STEADY_TTL):
            write("holder enters")
            print("holding")
            await asyncio.to_thread(until, lambda: Path(f"{ledger}.rival").exists())
            await overload(orders, float(load) * capacity)
            write("holder leaves")
    report = {"capacity": round(capacity), "most_waiting": orders.most_waiting, "most_threads": orders.most_threads}
    print(json.dumps(report | {"outcomes": collections.Counter(orders.outcomes)}))


if __name__ == "__main__":
    url, ledger, mode, load = sys.argv[1:]
    store = open_register(url)
    asyncio.run(main())
