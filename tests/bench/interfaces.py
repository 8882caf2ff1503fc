"""The CPU time of each feature through each of its interfaces, beside its simplest form or a peer.

Only this process's time is counted. The registry's provider is in it too.
"""

import asyncio
import contextlib
import random
import secrets
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis
import redis.asyncio

from discovery import Registry
from election import Lock, ReadWriteLock, Semaphore
from politics.jobs import Jobs
from tests.bench import sized
from tests.bench.rings import Row, _shown
from tests.support.registers import with_timeout
from tests.support.servers.redis import RedisServer
from tests.support.stores import KINDS
from tests.support.waiting import DEADLINE, SOON

TURNS = sized(5, 1)
COUNT = sized(64, 32)
CROWD = 32
TTL_SECONDS = 2
ARGUMENTS = {
    "a short string": "apple",
    "5,000 numbers": [random.Random(number).random() for number in range(5000)],
}

Batch = Callable[[], object]
"""Performs an operation `COUNT` times."""


def in_one_thread(operation: Callable[[], object]) -> Batch:
    return lambda: [operation() for _ in range(COUNT)]


def in_threads(operation: Callable[[], object], pool: ThreadPoolExecutor) -> Batch:
    return lambda: list(pool.map(lambda _: operation(), range(COUNT)))


def in_tasks(operation: Callable[[], Awaitable[object]], runner: asyncio.Runner, tasks: int = 1) -> Batch:
    async def repeat() -> None:
        for _ in range(COUNT // tasks):
            await operation()

    async def run_all() -> None:
        await asyncio.gather(*(repeat() for _ in range(tasks)))

    return lambda: runner.run(run_all())


def compare(baseline: str, batches: dict[str, Batch]) -> Iterator[Row]:
    """Yield a row for each batch but the first, which is the baseline. They take turns, after one turn to warm up."""
    turns = [[cpu_seconds(batch) for batch in batches.values()] for _ in range(1 + TURNS)]
    theirs, *ours = map(statistics.median, zip(*turns[1:], strict=True))
    for what, seconds in zip(list(batches)[1:], ours, strict=True):
        yield f"CPU of {what} / {baseline}", f"{_shown(seconds)} / {_shown(theirs)}", f"{seconds / theirs:.2f}", ""


def cpu_seconds(batch: Batch) -> float:
    before = time.process_time()
    batch()
    return (time.process_time() - before) / COUNT


def entering(new_block: Callable[[str], Any]) -> Callable[[], None]:
    def enter() -> None:
        with new_block(secrets.token_hex(8)):
            pass

    return enter


def entering_async(new_block: Callable[[str], Any]) -> Callable[[], Awaitable[None]]:
    async def enter() -> None:
        async with new_block(secrets.token_hex(8)):
            pass

    return enter


def lock_rows(runner: asyncio.Runner) -> Iterator[Row]:
    with RedisServer() as server, ThreadPoolExecutor(CROWD) as pool, redis.Redis(port=server.port) as client:
        options = {"store": with_timeout(SOON, server.url), "ttl": TTL_SECONDS}
        async_client = redis.asyncio.Redis(port=server.port)
        theirs = entering(lambda name: client.lock(name, timeout=TTL_SECONDS))
        theirs_async = entering_async(lambda name: async_client.lock(name, timeout=TTL_SECONDS))
        ours = entering(lambda name: Lock(name, **options))
        ours_async = entering_async(lambda name: Lock(name, **options))
        kinds = {
            "a Lock": ours,
            "a Semaphore's permit": entering(lambda name: Semaphore(name, 5, **options)),
            "a read lock": entering(lambda name: ReadWriteLock(name, **options).read),
        }
        batches = {what: in_one_thread(enter) for what, enter in {"": theirs, **kinds}.items()}
        yield from compare("redis-py's Lock", batches)
        batches = {"": in_threads(theirs, pool), f"a Lock, {CROWD} threads": in_threads(ours, pool)}
        yield from compare("redis-py's", batches)
        for tasks in (1, CROWD):
            what = f"async with Lock, {tasks} at a time"
            batches = {"": in_tasks(theirs_async, runner, tasks), what: in_tasks(ours_async, runner, tasks)}
            yield from compare("redis-py's", batches)
        runner.run(async_client.aclose())


def store_rows() -> Iterator[Row]:
    with contextlib.ExitStack() as stack:
        servers = ("memcached", "quorum", "redis", "postgresql", "mysql", "etcd", "zookeeper")
        urls = {name: with_timeout(SOON, stack.enter_context(KINDS[name].server()).url) for name in servers}
        urls["sqlite"] = f"sqlite:///{stack.enter_context(tempfile.TemporaryDirectory())}/store.db"
        batches = {}
        for name, url in urls.items():
            # With one name, because some stores make every new name wait.
            enter = entering(lambda _, url=url: Lock("bench", store=url, ttl=TTL_SECONDS))
            batches[f"a Lock on {name}"] = in_one_thread(enter)
        yield from compare("one on memcached", batches)


class Echo:
    def echo(self, value: object) -> object:
        return value

    async def echo_async(self, value: object) -> object:
        return value

    def count(self) -> Iterator[int]:
        yield from range(COUNT)


def service_rows(runner: asyncio.Runner) -> Iterator[Row]:
    with Registry("bench", store="memory://", shared_key=secrets.token_hex(32)) as registry:
        url = registry.register("Echo", Echo())
        proxy = registry.lookup(url, timeout=DEADLINE)
        awaited = runner.run(registry.alookup(url))
        for size, value in ARGUMENTS.items():
            batches = {
                "": in_one_thread(lambda value=value: proxy.echo(value)),
                f"an awaited call with {size}": in_tasks(lambda value=value: awaited.echo(value), runner),
                f"a call of an async method with {size}": in_one_thread(lambda value=value: proxy.echo_async(value)),
            }
            yield from compare("a plain call", batches)

        async def read_awaited() -> None:
            async for _ in await awaited.count():
                pass

        batches = {
            "": in_one_thread(lambda: proxy.echo(1)),
            "a generator's item": lambda: list(proxy.count()),
            "a generator's awaited item": lambda: runner.run(read_awaited()),
            "a lookup": in_one_thread(lambda: registry.lookup(url)),
            "an awaited lookup": in_tasks(lambda: registry.alookup(url), runner),
            "a loan": in_one_thread(entering(lambda _: registry.borrow(url, timeout=DEADLINE))),
            "an awaited loan": in_tasks(entering_async(lambda _: registry.borrow(url, timeout=DEADLINE)), runner),
        }
        yield from compare("a plain call", batches)


def task(value: object) -> None:
    pass


def queue_rows(runner: asyncio.Runner) -> Iterator[Row]:
    with tempfile.TemporaryDirectory() as folder, contextlib.closing(Jobs(f"sqlite:///{folder}/jobs.db")) as jobs:
        queued = jobs.task(task)
        for size, value in ARGUMENTS.items():
            batches = {
                "": in_one_thread(lambda value=value: queued.later(value)),
                f"alater() with {size}": in_tasks(lambda value=value: queued.alater(value), runner),
            }
            yield from compare("later()", batches)


def rows() -> Iterator[Row]:
    with asyncio.Runner() as runner:
        yield from lock_rows(runner)
        yield from service_rows(runner)
        yield from queue_rows(runner)
    yield from store_rows()
