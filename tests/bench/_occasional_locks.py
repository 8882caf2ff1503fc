"""Takes locks with pauses between them, and prints the CPU seconds and the number of new threads for each."""

import asyncio
import functools
import secrets
import sys
import threading
import time

import redis
import redis.asyncio

from election import Lock

HOLD_SECONDS = 0.06

library, url, mode = sys.argv[1:4]
count = int(sys.argv[4])
pause, ttl = map(float, sys.argv[5:])

if library == "politics":
    new_lock = functools.partial(Lock, store=url, ttl=ttl)
else:
    module = redis.asyncio if mode == "task" else redis
    new_lock = functools.partial(module.Redis.from_url(url).lock, timeout=ttl)


async def handle_request():
    if mode == "task":
        async with new_lock(secrets.token_hex(8)):
            await asyncio.sleep(HOLD_SECONDS)
    else:
        with new_lock(secrets.token_hex(8)):
            await asyncio.sleep(HOLD_SECONDS)


async def main():
    for _ in range(3):  # connect, and wait until a new store grants new names
        await handle_request()
    started = []
    start = threading.Thread.start
    threading.Thread.start = lambda thread: (started.append(thread), start(thread))[1]
    cpu_before = time.process_time()
    for _ in range(count):
        await asyncio.sleep(pause)
        await handle_request()
    print((time.process_time() - cpu_before) / count, len(started) / count)


asyncio.run(main())
