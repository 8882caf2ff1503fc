"""A lock now and then, as in a web application, beside redis-py's `Lock` and the last release.

The CPU time is that of the whole process, so it includes the background threads and the wake-ups from each pause.
"""

import itertools
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.bench import sized
from tests.bench.election import Row
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT
from tests.support.registers import with_timeout
from tests.support.servers.redis import RedisServer
from tests.support.waiting import SOON

PROGRAM = Path(__file__).with_name("_occasional_locks.py")
TTL_SECONDS = sized(10, 3)
LOCKS_BY_PAUSE_SECONDS = sized({0.1: 100, 4.0: 8}, {0.1: 2})
"""The longer pause outlasts the time after which a lock would have been renewed."""


class Cost(NamedTuple):
    """What one lock takes."""

    cpu_seconds: float
    new_threads: float


def measure(packages: Path, library: str, url: str, mode: str, pause: float) -> Cost:
    arguments = map(str, (library, url, mode, LOCKS_BY_PAUSE_SECONDS[pause], pause, TTL_SECONDS))
    environment = os.environ | {"PYTHONPATH": str(packages)}
    output = subprocess.check_output([sys.executable, "-P", str(PROGRAM), *arguments], env=environment)
    return Cost(*map(float, output.split()))


def rows() -> Iterator[Row]:
    cases = list(itertools.product(("thread", "task"), LOCKS_BY_PAUSE_SECONDS))
    with RedisServer() as server, ThreadPoolExecutor(3 * len(cases)) as pool:  # the processes mostly sleep
        url = with_timeout(SOON, server.url)
        contenders = (ROOT, "politics", url), (ROOT, "redis-py", server.url), (packages_of(PREVIOUS), "politics", url)
        futures = [[pool.submit(measure, *contender, *case) for contender in contenders] for case in cases]
        for (mode, pause), costs in zip(cases, futures, strict=True):
            ours, redis_py, released = (cost.result() for cost in costs)
            what = f"a {mode}'s lock after a pause of {pause:g} s"
            for name, theirs, aim in (("redis-py's", redis_py, ""), ("last release", released, "<= 1.05")):
                figure = f"{ours.cpu_seconds * 1000:.2f} / {theirs.cpu_seconds * 1000:.2f} ms"
                yield f"CPU of {what} / {name}", figure, f"{ours.cpu_seconds / theirs.cpu_seconds:.2f}", aim
            figure = f"{ours.new_threads:.1f}, last release {released.new_threads:.1f}"
            yield f"new threads for {what}", figure, f"{ours.new_threads:.2f}", "<= 0" if mode == "task" else ""
