"""The overhead of a fault-tolerant feed, compared with `multiprocessing.Pool` and with a plain loop over lines."""

import multiprocessing
import statistics
import tempfile
import time
from collections.abc import Iterator
from multiprocessing.synchronize import Barrier
from pathlib import Path

from politics import feed, items, lines
from tests.bench import sized
from tests.bench.election import Row, memcached

WORKERS, TTL = sized(4, 1), 2.0

LINES = sized(2_000_000, 1000)


def empty(_: int) -> None:
    """Do nothing."""


def ten_ms(_: int) -> None:
    """Wait for 10 ms, as a database query would."""
    time.sleep(0.01)


WORK = {"empty work": (empty, sized(20_000, 20), "<= 5"), "work of 10 ms": (ten_ms, sized(1_000, 5), "<= 1.1")}


def consume(store: str, name: str, barrier: Barrier) -> None:
    """Consume a feed. Negative items synchronise the start."""
    work = WORK[name][0]
    numbers = items(name, store=store, lease_ttl=TTL)
    for item in numbers:
        with numbers:
            if item < 0:
                barrier.wait()
            else:
                work(item)


def time_feed(store: str, name: str) -> float:
    """Return the duration of a feed in seconds, counted from when all workers have joined."""
    context = multiprocessing.get_context("spawn")
    barrier, started = context.Barrier(WORKERS + 1), 0.0

    def numbers() -> Iterator[int]:
        nonlocal started
        yield from [-1] * WORKERS
        barrier.wait()
        started = time.monotonic()
        yield from range(WORK[name][1])

    workers = [context.Process(target=consume, args=(store, name, barrier)) for _ in range(WORKERS)]
    for worker in workers:
        worker.start()
    with feed(name, numbers, store=store, lease_ttl=TTL) as numbered:
        numbered.wait()
        seconds = time.monotonic() - started
        for worker in workers:
            worker.join()
    return seconds


def time_pool(name: str) -> float:
    """Return the seconds that an already started pool takes for the same items."""
    work, count, _ = WORK[name]
    with multiprocessing.get_context("spawn").Pool(WORKERS) as pool:
        pool.map(ten_ms, range(10 * WORKERS), chunksize=1)
        started = time.monotonic()
        for _ in pool.imap_unordered(work, range(count)):
            pass
        return time.monotonic() - started


def time_lines(store: str, name: str, log: Path) -> tuple[float, float]:
    """Return the seconds to read a file through a feed, counted from its first item, and through a plain loop."""
    count, started = 0, 0.0
    with feed(name, lines(log), store=store, progress=False) as offered:
        chunks = items(offered)
        for item in chunks:
            started = started or time.monotonic()
            for _ in item:
                count += 1
            chunks.done()
        ours = time.monotonic() - started
    started = time.monotonic()
    with log.open() as file:
        for _ in file:
            count -= 1
    assert count == 0
    return ours, time.monotonic() - started


def rows() -> Iterator[Row]:
    with memcached() as port, tempfile.TemporaryDirectory() as directory:
        for name, (_, count, aim) in WORK.items():
            ours, theirs = time_feed(f"memcached://127.0.0.1:{port}", name), time_pool(name)
            figure = f"{count / ours:,.0f} items/s ({count / theirs:,.0f})"
            yield f"a feed with four workers, {name} / imap_unordered", figure, f"{ours / theirs:.2f}", aim
        log = Path(directory, "access.log")
        log.write_text("".join(f"GET /page/{number} HTTP/1.1 200 and more\n" for number in range(LINES)))
        runs = [time_lines(f"memcached://127.0.0.1:{port}", f"log {run}", log) for run in range(sized(5, 1))]
        ours, theirs = map(statistics.median, zip(*runs, strict=True))
        figure = f"{ours:.2f} s ({theirs:.2f} s)"
        yield "a feed of two million lines / a plain loop", figure, f"{ours / theirs:.2f}", "<= 3"
