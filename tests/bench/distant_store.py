"""Many jobs and shards on a distant Redis or memcached, beside APScheduler with its Redis job store.

A proxy adds the latency and counts the round trips. The jobs are empty, so they never wait for a thread.
"""

import contextlib
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from election import Event, Register, open_register
from politics import Scheduler
from tests.bench import TINY, sized
from tests.bench.election import Row, free
from tests.support import warm
from tests.support.processes import Process, running
from tests.support.servers.memcached import Memcached
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.slow_link import IdleShards, slow_link
from tests.support.waiting import DEADLINE, until

JOBS = sized(300, 3)
NAMES = [f"bench/job {number}" for number in range(JOBS)]
SHARDS = sized(256, 4)
SERVERS: dict[str, Callable[[], RedisServer | Memcached]] = {"Redis": RedisServer, "memcached": Memcached}
ROUND_TRIPS_MS = sized((2, 30), (2,))
FAR_MS = max(ROUND_TRIPS_MS)
MORE_PROCESSES = sized(3, 2)
SETTLE_SECONDS = sized(10, 0)
"""Enough for the processes to start, and to write every job's record before the tick."""
TIMEOUT_SECONDS = sized(300, DEADLINE)


@dataclass(frozen=True)
class Cost:
    """What it took to reach a goal."""

    seconds: float
    round_trips: int

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s, {self.round_trips} round trips"


@dataclass(frozen=True)
class Store:
    """A new server. `url` leads to it through `proxy`, and `register` directly."""

    url: str
    proxy: Proxy
    register: Register

    def move_away(self, round_trip_ms: int) -> None:
        """Add the latency, and count the round trips from now."""
        self.proxy.delay = round_trip_ms / 2000
        self.proxy.request_count = 0


@contextlib.contextmanager
def new_store(kind: str) -> Iterator[Store]:
    with (
        SERVERS[kind]() as server,
        slow_link(server.url) as (url, proxy),
        contextlib.closing(open_register(server.url)) as register,
    ):
        proxy.delay = 0.0
        yield Store(url, proxy, register)


def scheduler(library: str, store: Store, *tick: int) -> contextlib.AbstractContextManager[Process]:
    return running(sys.executable, "-m", "tests.bench._burst_scheduler", library, store.url, JOBS, *tick)


def job_starts(processes: list[Process]) -> list[float]:
    return [float(line.split()[1]) for process in processes for line in process.lines if line.startswith("job ")]


def all_await(register: Register, due: int) -> bool:
    """Return whether every job's record has this next tick. A job that is first read later would wait for a day."""
    cells = (register.read(name) for name in NAMES)
    return all(cell and f'"next":{due * 1000}'.encode() in cell.data for cell in cells)


def burst(library: str, kind: str, round_trip_ms: int, process_count: int = 1) -> Cost:
    """Measure from the tick until the last job starts, on a store that already has the jobs' records."""
    with new_store(kind) as store, contextlib.ExitStack() as stack:
        free(store.register, *NAMES)
        warm.run([sys.executable, "-c", "pass"])  # or the start of the fork server would use up the time to settle
        due = int(time.time()) + SETTLE_SECONDS
        tick = () if TINY else (due,)  # a tiny run shares the host, so its processes could start after a fixed tick
        processes = [stack.enter_context(scheduler(library, store, *tick)) for _ in range(process_count)]
        if library == "politics" and tick:
            until(lambda: all_await(store.register, due), "the jobs' records; is this host busy?", due - time.time())
        time.sleep(max(0.0, due - time.time() - 0.1))
        store.move_away(round_trip_ms)
        until(lambda: len(job_starts(processes)) >= JOBS, "the last job", TIMEOUT_SECONDS)
        return Cost(max(job_starts(processes)) - due, store.proxy.request_count)


def first_run(kind: str) -> Cost:
    """Measure from the scheduler's start until the first job starts, on a new store."""
    with new_store(kind) as store:
        store.move_away(FAR_MS)
        with scheduler("politics", store) as process:
            started = float(process.line("starting ").split()[1])
            starts = until(lambda: job_starts([process]), "the first job", TIMEOUT_SECONDS)
            return Cost(min(starts) - started, store.proxy.request_count)


def start_up(store: Store, worker: contextlib.AbstractContextManager[object], is_ready: Callable[[], bool]) -> Cost:
    """Measure from a worker's start until it is ready."""
    store.move_away(FAR_MS)
    started = time.monotonic()
    with worker:
        until(is_ready, "the start-up", TIMEOUT_SECONDS)
        return Cost(time.monotonic() - started, store.proxy.request_count)


def restart(kind: str) -> Cost:
    """Measure until a scheduler has read the records that an earlier one has left."""
    events: list[Event] = []

    def all_jobs_report(event_kind: str) -> bool:
        return len({event.group for event in events if event.kind == event_kind}) == JOBS

    with new_store(kind) as store:
        free(store.register, *NAMES)
        jobs = Scheduler("bench", store=store.url, announce=False, on_event=events.append)
        for number in range(JOBS):
            jobs.cron("0 3 29 2 *", name=f"job {number}")(lambda: None)
        with jobs:
            until(lambda: all_jobs_report("ended"), "the jobs' records")
        events.clear()
        return start_up(store, jobs, lambda: all_jobs_report("leaderless"))


def claim_shards(kind: str) -> Cost:
    """Measure until one worker owns all shards, which are free."""
    with new_store(kind) as store:
        free(store.register, *(f"bench/{shard}" for shard in range(SHARDS)))
        worker = IdleShards(group="bench", shards=SHARDS, store=store.url, lease_ttl=10)
        return start_up(store, worker, lambda: len(worker.owned) == SHARDS)


def compare(what: str, cost: Cost, baseline: Cost) -> Row:
    return what, f"{cost} / {baseline}", f"{cost.seconds / baseline.seconds:.2f}", ""


def rows() -> Iterator[Row]:
    for round_trip_ms in ROUND_TRIPS_MS:
        baseline = burst("APScheduler", "Redis", round_trip_ms)
        for kind in SERVERS:
            what = f"{kind} {round_trip_ms} ms away: last start of {JOBS} jobs"
            alone = burst("politics", kind, round_trip_ms)
            yield compare(f"{what} / APScheduler on Redis", alone, baseline)
            if round_trip_ms == FAR_MS:
                shared = burst("politics", kind, round_trip_ms, MORE_PROCESSES)
                yield compare(f"{what}, {MORE_PROCESSES} processes / one", shared, alone)
    for kind in SERVERS:
        where = f"{kind} {FAR_MS} ms away"
        yield f"{where}: first start of {JOBS} jobs, new store", str(first_run(kind)), "", ""
        yield f"{where}: a restart has read {JOBS} jobs", str(restart(kind)), "", ""
        yield f"{where}: claim {SHARDS} shards", str(claim_shards(kind)), "", ""
