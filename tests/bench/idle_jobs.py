"""What one process with 1,000 idle jobs costs each store. A proxy counts the bytes."""

import contextlib
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple
from unittest.mock import patch

from election import Register, open_register
from election.record import State, decode
from politics import Scheduler
from tests.bench import sized
from tests.bench.election import Row, free
from tests.bench.stores import RAW, serving
from tests.hosts.kinds import KINDS
from tests.support.processes import ROOT
from tests.support.registers import with_timeout
from tests.support.servers.proxy import Proxy
from tests.support.waiting import SOON, until

JOBS = sized(1000, 2)
NAMES = [f"job {number}" for number in range(JOBS)]
STORES = sized(list(RAW), ["sqlite", "redis"])
MEASURED_POLLS = sized(10, 1)
SETTLE_POLLS = sized(3, 1)
"""After writing its records, a scheduler goes through them once more."""
START_SECONDS = 300


class Usage(NamedTuple):
    """Totals since the start, or their increase per second."""

    cpu_seconds: float
    sent_bytes: float
    received_bytes: float
    redis_commands: float


class CountingProxy(Proxy):
    """Counts the bytes that clients receive."""

    def __init__(self, target: int) -> None:
        super().__init__(target)
        self.received_bytes = 0
        self.alter = self._count

    def _count(self, data: bytes) -> bytes:
        self.received_bytes += len(data)
        return data


def run_scheduler(url: str) -> None:
    """Answer each line on stdin, a number of polls, with this process's CPU seconds after that many more have begun."""
    register = open_register(url)
    polled = threading.Semaphore(0)
    versions = register.versions

    def counted_versions(names: Sequence[str]) -> list[Any]:
        polled.release()
        return versions(names)

    jobs = Scheduler("bench", store=register, announce=False)
    for name in NAMES:
        jobs.cron("0 3 1 1 *", name=name)(lambda: None)
    with patch.object(register, "versions", counted_versions), jobs:
        for line in sys.stdin:
            while polled.acquire(blocking=False):  # earlier polls do not count
                pass
            for _ in range(int(line)):
                assert polled.acquire(timeout=START_SECONDS)
            print(time.process_time(), flush=True)


def has_settled(register: Register, leases: Sequence[str]) -> bool:
    """Return whether the scheduler has replaced the records from `free`, and released them."""
    time.sleep(1)  # reading them all is too much work to repeat at once
    cells = register.read_many(leases)
    records = [decode(name, cell.data) for name, cell in zip(leases, cells, strict=True)]
    return all(record.fence > 1 and record.state is State.OPEN for record in records)


def redis_commands(url: str) -> int:
    """Return how many commands the server has run, including those in scripts, or 0 for another store."""
    if not url.startswith("redis:"):
        return 0
    import redis

    with redis.Redis.from_url(url.partition("?")[0]) as client:
        return int(client.info("stats")["total_commands_processed"])


def measure(url: str, servers: Sequence[Any]) -> Usage:
    """Return the usage per second."""
    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(CountingProxy(server.port)) for server in servers]
        proxied_url = url
        for proxy in proxies:
            proxied_url = proxied_url.replace(f":{proxy.target}", f":{proxy.port}")
        # Through the proxies too, because all clients of a quorum must list the same addresses.
        register = stack.enter_context(contextlib.closing(open_register(proxied_url)))
        leases = [f"bench/{name}" for name in NAMES]
        free(register, *leases)
        command = [sys.executable, "-m", __name__, proxied_url]
        process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT)
        )

        def totals_after(polls: int) -> Usage:
            print(polls, file=process.stdin, flush=True)
            cpu_seconds = float(process.stdout.readline())
            sent = sum(len(connection) for proxy in proxies for connection in proxy.connections)
            received = sum(proxy.received_bytes for proxy in proxies)
            return Usage(cpu_seconds, sent, received, redis_commands(url))

        until(lambda: has_settled(register, leases), "every job to write its record", seconds=START_SECONDS)
        before = totals_after(SETTLE_POLLS)
        started = time.monotonic()
        after = totals_after(MEASURED_POLLS)
        seconds = time.monotonic() - started
    return Usage(*((end - start) / seconds for start, end in zip(before, after, strict=True)))


def rows() -> Iterator[Row]:
    for store in STORES:
        with serving(KINDS[store]) as (url, servers):
            patient_url = with_timeout(SOON, url) if servers else url  # `free` writes large batches
            usage = measure(patient_url, servers)
        what = f"{store}: a process with {JOBS:,} idle jobs"
        yield f"{what}, CPU", f"{usage.cpu_seconds:.1%} of a core", "", ""
        if servers:
            traffic = f"{usage.sent_bytes / 1000:.0f} KB/s sent, {usage.received_bytes / 1000:.0f} KB/s received"
            yield f"{what}, traffic", traffic, "", ""
        if usage.redis_commands:
            yield f"{what}, commands / jobs", f"{usage.redis_commands:.0f} /s", f"{usage.redis_commands / JOBS:.2f}", ""


if __name__ == "__main__":
    run_scheduler(sys.argv[1])
