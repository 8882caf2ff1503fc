"""Many callers of one lock, on a store that is 2 ms away, beside redis-py's `Lock`.

In a stampede, all callers miss a cached value together. The first one of each process builds it under the lock, and the
others only find it there. A proxy adds the latency and counts the requests.
"""

import contextlib
import json
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass

from election import open_register
from tests.bench import sized
from tests.bench.election import Row, free
from tests.support.processes import running
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer

ROUND_TRIP_SECONDS = 0.002
CALLERS = sized(100, 2)
PROCESSES = sized(4, 2)
THREADS_PER_PROCESS = sized(40, 2)
READERS = sized(12, 2)
STAMPEDES = (("threads", 1, CALLERS), ("tasks", 1, CALLERS), ("threads", PROCESSES, THREADS_PER_PROCESS))
"""The kind of caller, the number of processes, and the callers in each."""

Server = Memcached | RedisServer | PostgreSQLServer


@dataclass(frozen=True)
class Outcome:
    """The seconds that each successful acquisition took, and the requests of all callers."""

    waits: list[float]
    requests: int

    @property
    def longest_wait(self) -> float:
        return max(self.waits)


def measure(server: Server, workload: str, process_count: int, callers: int) -> Outcome:
    """Run a workload of `_contenders.py` in several processes that have already connected."""
    name = f"{workload} in {process_count}"
    with contextlib.closing(open_register(server.url)) as register:
        free(register, name)
    with Proxy(server.port) as proxy, contextlib.ExitStack() as stack:
        proxy.delay = ROUND_TRIP_SECONDS / 2
        url = server.url.replace(f":{server.port}", f":{proxy.port}")
        command = [sys.executable, "-m", "tests.bench._contenders", workload, url, name, callers]
        processes = [stack.enter_context(running(*command)) for _ in range(process_count)]
        for process in processes:
            process.line("ready")
        proxy.request_count = 0
        for process in processes:
            process.popen.send_signal(signal.SIGUSR1)
        waits = []
        for process in processes:
            waits += json.loads(process.line("waits: ").removeprefix("waits: "))
        return Outcome(waits, proxy.request_count)


def stampede_rows(servers: dict[str, Server], kind: str, process_count: int, callers: int) -> Iterator[Row]:
    total = process_count * callers
    crowd = f"stampede of {process_count} x {callers} {kind}"
    baseline = measure(servers["redis"], f"redis-py {kind}", process_count, callers)
    outcomes = {store: measure(server, kind, process_count, callers) for store, server in servers.items()}
    for label, outcome in {"redis-py": baseline, **outcomes}.items():
        has_aim = process_count == 1 and outcome is not baseline
        served = len(outcome.waits)
        figure = f"{served} in {outcome.longest_wait:.1f} s"
        yield f"{label}: {crowd}, served / callers", figure, f"{served / total:.2f}", ">= 1" if has_aim else ""
        ratio = f"{outcome.requests / total:.2f}"
        yield f"{label}: {crowd}, requests / callers", str(outcome.requests), ratio, "<= 7" if has_aim else ""


def reader_row(store: str, server: Server) -> Row:
    outcome = measure(server, "readers", 1, READERS)
    reads = len(outcome.waits)
    figure = f"{outcome.longest_wait:.2f} s; {reads} reads, {outcome.requests / reads:.1f} requests each"
    return f"{store}: longest wait of {READERS} readers / 1 s", figure, f"{outcome.longest_wait:.2f}", "<= 1"


def rows() -> Iterator[Row]:
    with Memcached() as memcached, RedisServer() as redis, PostgreSQLServer() as postgresql:
        servers: dict[str, Server] = {"memcached": memcached, "redis": redis, "postgresql": postgresql}
        for stampede in STAMPEDES:
            yield from stampede_rows(servers, *stampede)
        for store, server in servers.items():
            yield reader_row(store, server)
