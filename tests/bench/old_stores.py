"""The time and peak memory of `status`, its `--check` and `forget` beside old locks, while a worker keeps its lease.

`BENCH_NAMES=1000000` replaces the numbers of locks, and `BENCH_STORES=etcd,mysql` the stores.
"""

import contextlib
import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import NamedTuple

from election import look, open_register
from election.record import State
from politics.ops.status.health_check import Status
from tests.bench import sized
from tests.bench.election import Row
from tests.support.old_stores import age_store
from tests.support.processes import python
from tests.support.registers import client
from tests.support.servers.redis import RedisServer
from tests.support.stores import KINDS
from tests.support.waiting import until

COUNTS = [int(count) for count in os.environ.get("BENCH_NAMES", sized("10000,100000", "200")).split(",")]
STORES = os.environ.get("BENCH_STORES", sized("redis,postgresql", "redis")).split(",")
WORKER = """
import sys
from politics import TokenWorker
worker = TokenWorker(group=sys.argv[1], store=sys.argv[2], iteration_length=600, lease_ttl=5, sticky=True)
worker.process(lambda: None)
"""
# A child's peak memory starts at its parent's, so a small process starts the command.
MEASURE = """
import resource, subprocess, sys, time
started = time.perf_counter()
status = subprocess.call([sys.executable, "-m", "politics", *sys.argv[1:]], stderr=subprocess.STDOUT)
peak_bytes = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
print(f"{time.perf_counter() - started:.1f} s, {peak_bytes / 2**20:.0f} MB", file=sys.stderr)
sys.exit(status)
"""


class Measured(NamedTuple):
    status: int
    output: str
    figure: str


def measure(url: str, *words: str) -> Measured:
    command = [sys.executable, "-c", MEASURE, *words, "--store", url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return Measured(done.returncode, done.stdout, done.stderr.strip())


@contextlib.contextmanager
def new_store(kind: str) -> Iterator[str]:
    start_server = RedisServer if kind == "redis" else KINDS[kind].server  # the tests' Redis syncs every write
    if start_server:
        with start_server() as server:
            yield server.url
    else:
        with tempfile.TemporaryDirectory() as folder:
            yield KINDS[kind].url.format(folder=folder, name="leases")


def measure_commands(kind: str, count: int) -> Iterator[Row]:
    group = f"bench-{secrets.token_hex(4)}"
    subject = f"{count:,} old locks on {kind}"
    open_store = client if KINDS[kind].server else lambda url: contextlib.closing(open_register(url))
    with new_store(kind) as url, open_store(url) as register:

        def held_fence() -> int | None:
            record = look(register, group)
            return record.fence if record and record.state is State.HELD else None

        age_store(register, count)
        with python(WORKER, group, url):
            fence = until(held_fence)

            status = measure(url, "status")
            assert f"{count:,} unused" in status.output, status
            yield f"status, {subject}", status.figure, "", "under 100 MB"

            check = measure(url, "status", "--check")
            yield f"status --check, {subject}", f"{check.figure}, {Status(check.status).name}", "", ""

            forget = measure(url, "forget", "--unused-for", "30d", "--yes")
            assert register.names() == [group], forget
            yield f"forget, {subject}", forget.figure, "", ""

            version = register.version(group)
            until(lambda: register.version(group) != version, "a renewal")
            assert held_fence() == fence, "the worker has lost its lease"


def rows() -> Iterator[Row]:
    for kind in STORES:
        for count in COUNTS:
            yield from measure_commands(kind, count)
