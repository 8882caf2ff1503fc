"""Jobs that are due together on a Redis that is 2 ms or 30 ms away, beside APScheduler with its Redis job store.

A proxy adds the latency and counts the round trips. The jobs are empty, so they never wait for a thread.
"""

import contextlib
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

from election import Register, open_register
from tests.bench import TINY, sized
from tests.bench.election import Row, free
from tests.support import warm
from tests.support.processes import Process, running
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, until

JOBS = sized(300, 3)
NAMES = [f"bench/job {number}" for number in range(JOBS)]
ROUND_TRIPS_MS = sized((2, 30), (2,))
MORE_PROCESSES = sized(3, 2)
SETTLE_SECONDS = sized(20, 0)
"""Enough for the processes to start, and to write every job's record before the tick."""
TIMEOUT_SECONDS = sized(300, DEADLINE)


@dataclass(frozen=True)
class Cost:
    """What it took until a job started."""

    seconds: float
    round_trips: int

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s, {self.round_trips / JOBS:.1f} round trips per job"


def scheduler(library: str, proxy: Proxy, *tick: int) -> contextlib.AbstractContextManager[Process]:
    return running(sys.executable, "-m", "tests.bench._burst_scheduler", library, proxy.port, JOBS, *tick)


def job_starts(processes: list[Process]) -> list[float]:
    return [float(line.split()[1]) for process in processes for line in process.lines if line.startswith("job ")]


def all_await(register: Register, due: int) -> bool:
    """Return whether every job's record has this next tick. A job that is first read later would wait for a day."""
    cells = (register.read(name) for name in NAMES)
    return all(cell and f'"next":{due * 1000}'.encode() in cell.data for cell in cells)


def burst(library: str, round_trip_ms: int, process_count: int = 1) -> Cost:
    """Measure from the tick until the last job starts, on a store that already has the jobs' records."""
    with RedisServer() as server, Proxy(server.port) as proxy, contextlib.ExitStack() as stack:
        register = stack.enter_context(contextlib.closing(open_register(server.url)))
        free(register, *NAMES)
        warm.run([sys.executable, "-c", "pass"])  # or the start of the fork server would use up the time to settle
        due = int(time.time()) + SETTLE_SECONDS
        tick = () if TINY else (due,)  # a tiny run shares the host, so its processes could start after a fixed tick
        processes = [stack.enter_context(scheduler(library, proxy, *tick)) for _ in range(process_count)]
        if library == "politics" and tick:
            until(lambda: all_await(register, due), "the jobs' records; is this host busy?", due - time.time())
        time.sleep(max(0.0, due - time.time() - 0.1))
        proxy.delay = round_trip_ms / 2000
        proxy.request_count = 0
        until(lambda: len(job_starts(processes)) >= JOBS, "the last job", TIMEOUT_SECONDS)
        return Cost(max(job_starts(processes)) - due, proxy.request_count)


def first_run(library: str, round_trip_ms: int) -> Cost:
    """Measure from the scheduler's start until the first job starts, on a new store."""
    with RedisServer() as server, Proxy(server.port) as proxy:
        proxy.delay = round_trip_ms / 2000
        with scheduler(library, proxy) as process:
            started = float(process.line("starting ").split()[1])
            starts = until(lambda: job_starts([process]), "the first job", TIMEOUT_SECONDS)
            return Cost(min(starts) - started, proxy.request_count)


def compare(what: str, cost: Cost, baseline: Cost) -> Row:
    return what, f"{cost} / {baseline}", f"{cost.seconds / baseline.seconds:.2f}", ""


def rows() -> Iterator[Row]:
    for round_trip_ms in ROUND_TRIPS_MS:
        where = f"{JOBS} jobs, {round_trip_ms} ms away"
        alone = burst("politics", round_trip_ms)
        yield compare(f"{where}: last start / APScheduler", alone, burst("APScheduler", round_trip_ms))
        shared = burst("politics", round_trip_ms, MORE_PROCESSES)
        yield compare(f"{where}: last start, {MORE_PROCESSES} processes / one", shared, alone)
        new = first_run("politics", round_trip_ms)
        yield compare(f"{where}: first start, new store / APScheduler", new, first_run("APScheduler", round_trip_ms))
