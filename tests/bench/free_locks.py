"""How many uncontended locks one process takes in a second, beside redis-py's `Lock` at the same distance.

Every lock has a new name. A proxy adds the latency. redis-py opens a connection for each caller, and we use one.
"""

import itertools
import subprocess
import sys
from collections.abc import Iterator

from tests.bench import sized
from tests.bench.election import Row
from tests.support.registers import with_timeout
from tests.support.servers.distant_link import distant_link
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer
from tests.support.waiting import SOON

SECONDS = sized(3, 0)
TTL_SECONDS = 10
ROUND_TRIPS_MS = sized((0, 2, 30), (2,))
CALLERS = sized([(1, "thread"), (32, "threads"), (100, "tasks")], [(5, "threads"), (5, "tasks")])
AIMS = {
    ("redis", 1, 0): ">= 0.55",
    ("redis", 1, 2): ">= 0.9",
    ("redis", 1, 30): ">= 0.9",
    ("redis", 32, 0): ">= 0.8",
    ("redis", 32, 2): ">= 0.8",
    ("redis", 32, 30): ">= 0.8",
    ("redis", 100, 0): ">= 0.8",
    ("redis", 100, 30): ">= 0.7",
    ("memcached", 100, 0): ">= 0.55",
    ("memcached", 100, 30): ">= 0.33",
}

Server = RedisServer | Memcached | PostgreSQLServer


def locks_per_second(library: str, server: Server, round_trip_ms: int, callers: int, mode: str) -> float:
    with distant_link(server.port, round_trip_ms / 1000) as port:
        url = server.url
        if round_trip_ms:
            url = url.replace(f":{server.port}", f":{port}")
        if library == "politics":
            url = with_timeout(SOON, url)
        arguments = map(str, (library, url, mode, callers, SECONDS, TTL_SECONDS))
        count, seconds = subprocess.check_output([sys.executable, "-m", "tests.bench._free_locks", *arguments]).split()
    return int(count) / float(seconds)


def rows() -> Iterator[Row]:
    with RedisServer() as redis, Memcached() as memcached, PostgreSQLServer() as postgresql:
        servers: dict[str, Server] = {"redis": redis, "memcached": memcached, "postgresql": postgresql}
        for (callers, mode), round_trip_ms in itertools.product(CALLERS, ROUND_TRIPS_MS):
            baseline = locks_per_second("redis-py", redis, round_trip_ms, callers, mode)
            for store, server in servers.items():
                rate = locks_per_second("politics", server, round_trip_ms, callers, mode)
                what = f"{store}, {round_trip_ms} ms away: free locks of {callers} {mode} / redis-py's"
                aim = AIMS.get((store, callers, round_trip_ms), "")
                yield what, f"{rate:.0f} / {baseline:.0f} a second", f"{rate / baseline:.2f}", aim
