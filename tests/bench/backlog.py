"""How soon an asyncio server catches up after a fault while requests keep arriving, beside redis-py's `Lock`.

Each request takes a lock with a new name. The time counts from the end of the fault, until no request fails and at most
`MAX_BACKLOG` are unfinished. A store may lose records in a restart, so our locks then wait for one lease,
and redis-py's do not.
"""

import math
import time
from collections.abc import Callable, Iterator

from tests.bench import sized
from tests.bench.election import Row
from tests.bench.free_locks import Server
from tests.support.arrivals import BacklogRemains, steady_arrivals
from tests.support.programs.token_worker import now
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE

REQUESTS_PER_SECOND = sized(40, 2)
MAX_BACKLOG = 2 * REQUESTS_PER_SECOND
"""Even without a fault, a request can take a second on memcached."""
ROUND_TRIP_MS = sized(30, 2)
STALL_SECONDS = sized(4, 0.1)
TTL_SECONDS = sized(10, 1)
AIM_SECONDS = 10
"""How long catching up may take once the store can grant locks again."""


def stall(_server: Server, proxy: Proxy) -> None:
    with proxy.holding(proxy.requests), proxy.holding(proxy.answers):
        time.sleep(STALL_SECONDS)


def restart(server: Server, _proxy: Proxy) -> None:
    server.restart()


def catch_up(library: str, server: Server, fault: Callable[[Server, Proxy], None]) -> tuple[float, str]:
    """Return the seconds until the backlog has gone, and the figure to print. May raise `BacklogRemains`."""
    with Proxy(server.port) as proxy:
        proxy.delay = ROUND_TRIP_MS / 2000
        url = server.url.replace(f":{server.port}", f":{proxy.port}")
        rate = REQUESTS_PER_SECOND
        with steady_arrivals(url, rate=rate, max_backlog=MAX_BACKLOG, ttl=TTL_SECONDS, library=library) as arrivals:
            started_at = now()
            fault(server, proxy)
            repaired_at = now()
            seconds = arrivals.wait_until_caught_up(repaired_at) - repaired_at
            failed = sum(not response.served for response in arrivals.responses(started_at))
            return seconds, f"{seconds:.1f} s, {failed} failed"


def rows() -> Iterator[Row]:
    with RedisServer() as redis, Memcached() as memcached, PostgreSQLServer() as postgresql:
        servers: dict[str, Server] = {"redis": redis, "memcached": memcached, "postgresql": postgresql}
        for fault in (stall, restart):
            _, baseline = catch_up("redis-py", redis, fault)
            for store, server in servers.items():
                try:
                    seconds, figure = catch_up("politics", server, fault)
                except BacklogRemains as error:
                    seconds = math.inf
                    figure = f"over {DEADLINE:g} s: {error}"
                limit = AIM_SECONDS
                if fault is restart:
                    limit += TTL_SECONDS
                load = f"{store}, {ROUND_TRIP_MS} ms away, {REQUESTS_PER_SECOND} locks a second"
                what = f"{load}: backlog after a {fault.__name__} / {limit} s"
                yield what, f"{figure} (redis-py: {baseline})", f"{seconds / limit:.2f}", "<= 1"
