"""Takes a lock with a new name for each request. Requests arrive at a fixed rate, however many are still waiting.

    python -m tests.support.programs.order_server LIBRARY URL RATE TTL

`LIBRARY` is `politics` or `redis-py`. As each request ends, it prints one line, which `tests.support.arrivals` reads.
"""

import asyncio
import functools
import itertools
import json
import logging
import secrets
import sys
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import redis.asyncio

from election import LeadershipLost, Lock, NotElected, StoreUnavailable
from tests.support.programs.token_worker import now

TIMEOUT_SECONDS = 3
WORK_SECONDS = 0.01

NewLock = Callable[[str], AbstractAsyncContextManager[object]]


class OrderServer:
    """An unexpected error in any request ends `serve`."""

    def __init__(self, new_lock: NewLock) -> None:
        self._new_lock = new_lock
        self._backlog = 0

    async def serve(self, rate: int) -> None:
        for _ in range(2):  # wait until a new store grants new names, which takes memcached over one lease
            while not await self._lock_an_order():
                await asyncio.sleep(1 / rate)
        started_at = time.monotonic()
        async with asyncio.TaskGroup() as requests:
            for number in itertools.count():
                await asyncio.sleep(started_at + number / rate - time.monotonic())
                requests.create_task(self._handle_request())

    async def _handle_request(self) -> None:
        self._backlog += 1
        served = await self._lock_an_order()
        self._backlog -= 1
        print(json.dumps({"at": now(), "served": served, "backlog": self._backlog}))

    async def _lock_an_order(self) -> bool:
        try:
            async with self._new_lock(f"order-{secrets.token_hex(8)}"):
                await asyncio.sleep(WORK_SECONDS)
        except LeadershipLost, NotElected, StoreUnavailable, redis.RedisError:
            return False
        return True


def lock_factory(library: str, url: str, ttl: float) -> NewLock:
    if library == "politics":
        return functools.partial(Lock, store=url, ttl=ttl, timeout=TIMEOUT_SECONDS)
    return functools.partial(redis.asyncio.Redis.from_url(url).lock, timeout=ttl, blocking_timeout=TIMEOUT_SECONDS)


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    library, url, rate, ttl = sys.argv[1:]
    asyncio.run(OrderServer(lock_factory(library, url, float(ttl))).serve(int(rate)))
