"""What two idle processes cost, in store traffic and CPU, against the previous release running at the same time.

Each release has its own memcached, whose counters give the traffic.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.bench import sized
from tests.bench.election import Row
from tests.released import PREVIOUS, unpack
from tests.support.processes import ROOT
from tests.support.servers.memcached import Memcached

SETTLE_SECONDS = sized(20.0, 0.0)
"""Enough for the first election in a new memcached, and for the announcements of a new process."""
IDLE_SECONDS = sized(60.0, 0.5)
"""The period of the rarest routine request, a scheduler's check of its job list."""
KINDS = sized(["TokenWorker", "Scheduler", "ShardWorker", "TokenWorker and Scheduler with a Monitor"], ["Scheduler"])

PROGRAM = """
import sys, time
from politics import Scheduler, ShardWorker, TokenWorker

kind, name, store = sys.argv[1:]

class Report(TokenWorker):
    iteration_length = 3600
    def perform(self):
        pass

class Shards(ShardWorker):
    shards = 8
    def perform(self, shard, term):
        term.lost.wait()

jobs = Scheduler(f"{name}-shop", store=store)
for job in ("bill", "mail"):
    jobs.cron("0 3 1 1 *", name=job)(lambda: None)
available = {
    "TokenWorker": Report(group=f"{name}-report", store=store),
    "Scheduler": jobs,
    "ShardWorker": Shards(group=f"{name}-shards", store=store),
}
workers = [worker for word, worker in available.items() if word in kind]
if "Monitor" in kind:
    from politics.monitoring import Monitor
    monitor = Monitor(*workers)
for worker in workers:
    worker.start()
for _request in sys.stdin:
    assert all(worker.running for worker in workers)
    print(time.process_time(), flush=True)
"""


class Usage(NamedTuple):
    """Totals since the start. A request for several keys counts once for each."""

    keys: float
    traffic_bytes: float
    cpu_ms: float


class Deployment:
    """Two processes that import the packages in `source`, and their memcached."""

    def __init__(self, stack: contextlib.ExitStack, kind: str, name: str, source: Path, folder: str) -> None:
        self._server = stack.enter_context(Memcached())
        command = [sys.executable, "-c", PROGRAM, kind, name, self._server.url]
        env = os.environ | {"PYTHONPATH": str(source), "TMPDIR": folder}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._processes = [stack.enter_context(subprocess.Popen(command, cwd=folder, env=env, **pipes)) for _ in "ab"]

    def usage(self) -> Usage:
        cpu_seconds = 0.0
        for process in self._processes:
            process.stdin.write(b"\n")
            process.stdin.flush()
            cpu_seconds += float(process.stdout.readline())
        stats = self._server.stats()
        keys = int(stats["cmd_get"]) + int(stats["cmd_set"])
        return Usage(keys, int(stats["bytes_read"]) + int(stats["bytes_written"]), cpu_seconds * 1000)


def compare(kind: str, baseline: Path, folder: str) -> Iterator[Row]:
    with contextlib.ExitStack() as stack:
        both = Deployment(stack, kind, "old", baseline, folder), Deployment(stack, kind, "new", ROOT, folder)
        for deployment in both:
            deployment.usage()  # waits until it has started
        time.sleep(SETTLE_SECONDS)
        before = [deployment.usage() for deployment in both]
        time.sleep(IDLE_SECONDS)
        after = [deployment.usage() for deployment in both]
    for field, what in enumerate(("keys read or written", "store bytes", "CPU milliseconds")):
        old, new = ((end[field] - start[field]) / IDLE_SECONDS for start, end in zip(before, after, strict=True))
        figure = f"{new:.1f} a second, {old:.1f} with {PREVIOUS}"
        yield f"idle {kind}: {what}", figure, f"{new / old if old else 1:.2f}", "<= 1.1"


def rows() -> Iterator[Row]:
    """Yield the rows of this benchmark."""
    with tempfile.TemporaryDirectory() as folder:
        baseline = unpack(PREVIOUS, Path(folder, "baseline"))
        for kind in KINDS:
            yield from compare(kind, baseline, folder)
