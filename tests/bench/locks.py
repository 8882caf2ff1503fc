"""How soon a new process gets a free lock with a new name, on stores that have a witness, compared with redis-py.

The time includes connecting, and excludes importing the library and its driver.
"""

import statistics
import subprocess
import sys
from collections.abc import Iterator

from tests.bench import sized
from tests.bench.election import Row
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer

PROCESSES = sized(21, 1)
TTL_SECONDS = 1.0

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


def rows() -> Iterator[Row]:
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
