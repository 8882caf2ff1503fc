"""A group of 300 contending workers on memcached, against one of 10: its handover, its failover and its round trips.

The leader has a process of its own. The standbys share a few, but each has its own connection, polls the lease and
announces itself. So this leaves out the network's latency and loss, and the mDNS traffic of 300 hosts. It adds the time
that a standby waits for its process's GIL.
"""

import contextlib
import re
import secrets
import select
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from tests.bench import sized
from tests.bench.election import Row
from tests.support.servers.memcached import Memcached
from tests.support.waiting import until

SMALL, LARGE = sized((10, 300), (2, 4))
STANDBY_PROCESSES = sized(3, 1)
SAMPLES = sized(3, 1)
TTL_SECONDS = sized(10.0, 1.0)
SETTLE_SECONDS = sized(15.0, 0.0)
"""Enough for the members to discover each other, and for their heartbeats to slow down."""
COUNT_SECONDS = sized(5.0, 0.2)

WORKERS = """
import logging, os, resource, sys, time
from politics import TokenWorker
from politics.worker.token_worker import process_all

store, group, ttl, count = sys.argv[1:]
logging.basicConfig(level=logging.ERROR)
most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, (min(most_files, 4096), most_files))

class Worker(TokenWorker):
    iteration_length = 86_400  # no iteration ends, so a successor runs the interrupted one at once

    def perform(self, term):
        os.write(1, f"{time.monotonic()}\\n".encode())
        term.lost.wait()
        term.check()

process_all([Worker(store=store, group=group, lease_ttl=float(ttl)) for _ in range(int(count))])
"""


class Sample(NamedTuple):
    takeover_seconds: float
    round_trips_per_second: float


def start_workers(stack: contextlib.ExitStack, url: str, group: str, count: int) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-c", WORKERS, url, group, str(TTL_SECONDS), str(count)]
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
    stack.callback(process.kill)
    return process


def round_trips(server: Memcached) -> Counter[str]:
    """Return the round trips so far on each open connection, by the client's address.

    memcached counts keys, and a request has several. So ask the kernel: on loopback, a request is one TCP segment.
    """
    command = ["ss", "--tcp", "--info", "--numeric", "--oneline", "--no-header", f"sport = :{server.port}"]
    counts = Counter[str]()
    for line in subprocess.check_output(command, text=True).splitlines():
        _state, _received, _sent, _server, client, *_ = line.split()
        if segments := re.search(r"data_segs_in:(\d+)", line):
            counts[client] = int(segments[1])
    return counts


def measure(server: Memcached, size: int, strike: signal.Signals) -> Sample:
    """Start a new group, count its round trips while it is idle, and then send `strike` to its leader."""
    group = f"bench-{secrets.token_hex(4)}"
    with contextlib.ExitStack() as stack:
        leader = start_workers(stack, server.url, group, 1)
        float(leader.stdout.readline())  # it leads
        counts = [len(range(first, size - 1, STANDBY_PROCESSES)) for first in range(STANDBY_PROCESSES)]
        outputs = [start_workers(stack, server.url, group, count).stdout for count in counts]
        until(lambda: int(server.stats()["curr_connections"]) > size, "the standbys to connect")
        time.sleep(SETTLE_SECONDS)

        before = round_trips(server)
        counted_from = time.monotonic()
        time.sleep(COUNT_SECONDS)
        added = round_trips(server) - before
        round_trips_per_second = added.total() / (time.monotonic() - counted_from)

        struck_at = time.monotonic()
        leader.send_signal(strike)
        (successor, *_), _, _ = select.select(outputs, [], [], 60 * TTL_SECONDS)
        started_at = float(successor.readline())
    assert started_at > struck_at, "the leader was replaced while it was healthy"
    return Sample(started_at - struck_at, round_trips_per_second)


def rows() -> Iterator[Row]:
    rates = {SMALL: list[float](), LARGE: list[float]()}
    with Memcached() as server:
        for event, strike in (("handover", signal.SIGTERM), ("failover", signal.SIGKILL)):
            times = {SMALL: list[float](), LARGE: list[float]()}
            for size in (SMALL, LARGE) * SAMPLES:
                sample = measure(server, size, strike)
                times[size].append(sample.takeover_seconds)
                rates[size].append(sample.round_trips_per_second)
            small = statistics.median(times[SMALL])
            large = statistics.median(times[LARGE])
            figure = f"{large:.3f} s, at worst {max(times[LARGE]):.3f} s ({small:.3f} s)"
            yield f"{event} among {LARGE} workers / among {SMALL}", figure, f"{large / small:.2f}", ""
    small = statistics.median(rates[SMALL])
    large = statistics.median(rates[LARGE])
    what = f"round trips of each idle worker among {LARGE} / among {SMALL}"
    yield what, f"{large:.0f} a second in all ({small:.0f})", f"{(large / LARGE) / (small / SMALL):.2f}", "<= 1.1"
