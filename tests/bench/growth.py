"""The CPU time of ten times the work, for the operations that could grow quadratically. Linear growth gives 10."""

import asyncio
import contextlib
import gc
import time
from collections.abc import Callable, Iterator

from discovery import TupleSpace
from election import Register, open_register
from politics import Lock, Semaphore
from tests.bench import sized
from tests.bench.election import Row
from tests.support.servers.redis import RedisServer

REPEATS = sized(3, 1)


def drain_tuples(count: int) -> float:
    """Take `count` tuples with two literals, among three times as many that have only one or none."""
    with TupleSpace() as space:
        for number in range(count):
            space.write_all([(kind, region, number) for kind in ("ship", "bill") for region in ("eu", "us")])
        started = time.process_time()
        for _ in range(count):
            space.take(("ship", "eu", None))
        return time.process_time() - started


def take_all_permits(store: Register, permits: int) -> float:
    semaphore = Semaphore(f"api {time.monotonic_ns()}", permits, store=store, ttl=120)
    started = time.process_time()
    terms = [semaphore.acquire() for _ in range(permits)]
    seconds = time.process_time() - started
    for term in terms:
        term.resign()
    return seconds


def take_turns(store: Register, tasks: int) -> float:
    async def take() -> None:
        async with Lock("stock", store=store, ttl=2):
            await asyncio.sleep(0)

    async def take_all() -> None:
        await asyncio.gather(*(take() for _ in range(tasks)))

    started = time.process_time()
    asyncio.run(take_all())
    return time.process_time() - started


def growth(what: str, measure: Callable[[int], float], small: int, aim: str) -> Row:
    """Compare the best of a few runs at two sizes."""

    def best(size: int) -> float:
        gc.collect()
        return min(measure(size) for _ in range(REPEATS))

    few, many = best(small), best(10 * small)
    return f"CPU of {what}, {10 * small:,} / {small:,}", f"{many:.3f} s ({few:.3f} s)", f"{many / few:.1f}", aim


def rows() -> Iterator[Row]:
    yield growth("takes with two literals", drain_tuples, sized(400, 10), "<= 15")
    with contextlib.closing(open_register("memory://growth")) as memory:
        for permits in sized((30, 100), (2,)):
            yield growth("taking all permits, in memory", lambda size: take_all_permits(memory, size), permits, "<= 15")
    with RedisServer() as server, contextlib.closing(open_register(server.url)) as redis:
        take_turns(redis, 1)  # waits out the new store
        yield growth("tasks that wait for one Lock on Redis", lambda size: take_turns(redis, size), sized(50, 2), "")
