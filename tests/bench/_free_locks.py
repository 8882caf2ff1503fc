"""Takes locks with new names from several threads or tasks, and prints how many it took, and in how many seconds."""

import asyncio
import functools
import secrets
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis
import redis.asyncio

from election import Lock

library, url, mode = sys.argv[1:4]
callers = int(sys.argv[4])
seconds, ttl = map(float, sys.argv[5:])

if library == "politics":
    new_lock = functools.partial(Lock, store=url, ttl=ttl)
else:
    module = redis.asyncio if mode == "tasks" else redis
    new_lock = functools.partial(module.Redis.from_url(url).lock, timeout=ttl)


def in_thread(end):
    count = 0
    while count == 0 or time.perf_counter() < end:
        with new_lock(secrets.token_hex(8)):
            count += 1
    return count


async def in_task(end):
    count = 0
    while count == 0 or time.perf_counter() < end:
        async with new_lock(secrets.token_hex(8)):
            count += 1
    return count


async def count_locks(end):
    if mode == "tasks":
        return sum(await asyncio.gather(*(in_task(end) for _ in range(callers))))
    with ThreadPoolExecutor(callers) as pool:
        return sum(pool.map(in_thread, [end] * callers))


async def main():
    for _ in range(2):  # connect, and wait until a new store grants new names, which takes memcached over one lease
        await count_locks(end=0)
    started = time.perf_counter()
    count = await count_locks(started + seconds)
    print(count, time.perf_counter() - started)


asyncio.run(main())
