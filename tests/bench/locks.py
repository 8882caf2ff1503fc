"""What an uncontended lock costs: a new process's first one, and an occasional one in a running process."""

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from election import Lock
from tests.bench import sized
from tests.bench.election import Row
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer

PROCESSES = sized(21, 1)
TTL_SECONDS = 1.0
OCCASIONAL_LOCKS = sized(15, 1)
GAP_SECONDS = 0.6 * TTL_SECONDS
"""Long enough for the renewal thread to exit, as it does between locks that are 6 s apart with the default TTL."""

OURS = f"""
import importlib, sys, time
from election import Lock
url, name = sys.argv[1:]
importlib.import_module("election.stores." + url.partition(":")[0] + ".register")
started = time.perf_counter()
with Lock(name, store=url, ttl={TTL_SECONDS}, timeout=0):
    print(time.perf_counter() - started)
"""
REDIS_PY = f"""
import sys, time
from redis import Redis
url, name = sys.argv[1:]
started = time.perf_counter()
with Redis.from_url(url).lock(name, timeout={TTL_SECONDS}, blocking=False):
    print(time.perf_counter() - started)
"""


def seconds_to_lock(program: str, url: str, name: str) -> float:
    return float(subprocess.run([sys.executable, "-c", program, url, name], capture_output=True, check=True).stdout)


def first_lock_rows() -> Iterator[Row]:
    """Time a new process's lock with a new name. That includes connecting, but not importing the library."""
    with RedisServer() as redis, PostgreSQLServer() as postgresql:
        cases = {"redis-py": (REDIS_PY, redis.url), "redis": (OURS, redis.url), "postgresql": (OURS, postgresql.url)}
        for program, url in cases.values():
            seconds_to_lock(program, url, "first")  # this one waits a lease, and leaves the witness
        samples: dict[str, list[float]] = {case: [] for case in cases}
        for number in range(PROCESSES):  # they alternate, so that background load affects all equally
            for case, (program, url) in cases.items():
                samples[case].append(seconds_to_lock(program, url, f"order-{number}"))
    baseline = statistics.median(samples["redis-py"])
    for store, aim in (("redis", "<= 3"), ("postgresql", "")):
        seconds = statistics.median(samples[store])
        what = f"{store}: first lock of a new process / redis-py's Lock"
        yield what, f"{seconds * 1000:.1f} ms", f"{seconds / baseline:.2f}", aim


def server_cpu(server: PostgreSQLServer) -> float:
    """Return the CPU seconds of the server's processes, including those that have exited."""
    pids = server.processes()
    running_ns = sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in pids)
    postmaster = Path(f"/proc/{pids[0]}/stat").read_text().rpartition(")")[2].split()
    exited_ticks = int(postmaster[13]) + int(postmaster[14])
    return running_ns / 1e9 + exited_ticks / os.sysconf("SC_CLK_TCK")


def cpu_of(lock: Callable[[], None], server: PostgreSQLServer) -> float:
    """Return the CPU seconds of one lock, in this process and in the server, with what it causes during the gap."""
    server_before = server_cpu(server)
    client_before = time.process_time()
    lock()
    time.sleep(GAP_SECONDS)
    client_seconds = time.process_time() - client_before
    return client_seconds + server_cpu(server) - server_before


def occasional_lock_rows() -> Iterator[Row]:
    """Compare with an advisory lock on an open connection to the same server."""
    with PostgreSQLServer("autovacuum=off") as server, server.connection() as connection:

        def ours() -> None:
            with Lock("occasional", store=server.url, ttl=TTL_SECONDS):
                pass

        def advisory() -> None:
            connection.execute("SELECT pg_advisory_lock(1)")
            connection.execute("SELECT pg_advisory_unlock(1)")

        def sessions() -> int:
            return int(connection.execute("SELECT sum(sessions) FROM pg_stat_database").fetchone()[0])

        ours()  # this one waits a lease, and connects
        advisory()
        time.sleep(TTL_SECONDS)
        sessions_before = sessions()
        pairs = [(cpu_of(ours, server), cpu_of(advisory, server)) for _ in range(OCCASIONAL_LOCKS)]
        opened = sessions() - sessions_before
    seconds, baseline = map(statistics.mean, zip(*pairs, strict=True))
    what = "postgresql: CPU of an occasional lock, client and server / advisory lock"
    yield what, f"{seconds * 1000:.1f} ms ({baseline * 1000:.1f} ms)", f"{seconds / baseline:.1f}", "<= 5"
    what = "postgresql: new connections / occasional lock"
    yield what, f"{opened} for {OCCASIONAL_LOCKS} locks", f"{opened / OCCASIONAL_LOCKS:.2f}", "<= 0"


def rows() -> Iterator[Row]:
    yield from first_lock_rows()
    yield from occasional_lock_rows()
