"""One process of `contention.py`. It connects, waits for SIGUSR1, and prints how long each acquisition took.

Arguments: the workload, the store's URL, the lock's name, and the number of callers.
"""

import asyncio
import contextlib
import json
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import redis
import redis.asyncio
from redis.exceptions import LockError

from election import Lock, NotElected, ReadWriteLock
from tests.bench import sized

TTL_SECONDS = 10
TIMEOUT_SECONDS = 5
BUILD_SECONDS = sized(0.5, 0)
READ_SECONDS = 0.02
READERS_RUN_SECONDS = sized(8, 0)

workload, url, name = sys.argv[1:4]
callers = int(sys.argv[4])
waits: list[float] = []


def wait_for_start() -> None:
    print("ready")
    signal.sigwait([signal.SIGUSR1])


def in_threads(work: Callable[[], object]) -> None:
    threads = [threading.Thread(target=work) for _ in range(callers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def get_page(lock: Any) -> None:
    asked = time.monotonic()
    with contextlib.suppress(NotElected, LockError), lock:
        waits.append(time.monotonic() - asked)
        if len(waits) == 1:
            time.sleep(BUILD_SECONDS)


async def get_page_async(lock: Any) -> None:
    asked = time.monotonic()
    with contextlib.suppress(NotElected, LockError):
        async with lock:
            waits.append(time.monotonic() - asked)
            if len(waits) == 1:
                await asyncio.sleep(BUILD_SECONDS)


def our_lock() -> Lock:
    return Lock(name, store=url, ttl=TTL_SECONDS, timeout=TIMEOUT_SECONDS)


def redis_py_lock(client: Any) -> Any:
    return client.lock(name, timeout=TTL_SECONDS, blocking_timeout=TIMEOUT_SECONDS)


def our_threads() -> None:
    our_lock().locked()
    wait_for_start()
    in_threads(lambda: get_page(our_lock()))


async def our_tasks() -> None:
    our_lock().locked()
    wait_for_start()
    await asyncio.gather(*(get_page_async(our_lock()) for _ in range(callers)))


def redis_py_threads() -> None:
    client = redis.Redis.from_url(url.partition("?")[0])
    in_threads(lambda: client.blpop(["nothing"], 0.2))  # opens a connection for each caller
    wait_for_start()
    in_threads(lambda: get_page(redis_py_lock(client)))


async def redis_py_tasks() -> None:
    async with redis.asyncio.Redis.from_url(url.partition("?")[0]) as client:
        await asyncio.gather(*(client.get("nothing") for _ in range(callers)))  # opens a connection for each caller
        wait_for_start()
        await asyncio.gather(*(get_page_async(redis_py_lock(client)) for _ in range(callers)))


def readers() -> None:
    lock = ReadWriteLock(name, store=url, ttl=TTL_SECONDS).read
    lock.locked()
    wait_for_start()
    end = time.monotonic() + READERS_RUN_SECONDS

    def keep_reading() -> None:
        while not waits or time.monotonic() < end:
            asked = time.monotonic()
            with lock:
                waits.append(time.monotonic() - asked)
                time.sleep(READ_SECONDS)

    in_threads(keep_reading)


WORKLOADS: dict[str, Callable[[], None]] = {
    "threads": our_threads,
    "tasks": lambda: asyncio.run(our_tasks()),
    "redis-py threads": redis_py_threads,
    "redis-py tasks": lambda: asyncio.run(redis_py_tasks()),
    "readers": readers,
}

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
WORKLOADS[workload]()
print(f"waits: {json.dumps(waits)}")
