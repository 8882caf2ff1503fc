"""A `JobWorker` with a backlog, 30 ms from PostgreSQL, with `?connections=20`.

Each job takes 100 ms. The jobs are in the last of the worker's three queues, so each claim first finds two empty ones.
"""

import contextlib
import time
from collections.abc import Iterator

from politics.jobs import Jobs, JobWorker
from tests.bench import sized
from tests.bench.election import Row
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until

THREADS = 16
ROUND_TRIP_MS = sized(30, 2)
JOB_SECONDS = 0.1
WARM_UP_JOBS = sized(100, 2)
"""Enough for the pool to open its connections."""
MEASURED_JOBS = sized(400, 2)
AIM_JOBS_PER_SECOND = 40
"""The latency limits the rate, so this hardly depends on the machine."""
TIMEOUT_SECONDS = 300


def jobs_per_second(jobs: Jobs, proxy: Proxy) -> float:
    for queue in ("urgent", "default"):
        jobs.task(name=queue, queue=queue)(lambda: None)
    bulk = jobs.task(name="bulk", queue="bulk")(lambda: time.sleep(JOB_SECONDS))
    last = WARM_UP_JOBS + MEASURED_JOBS
    for _ in range(last + THREADS):
        bulk.later()
    proxy.delay = ROUND_TRIP_MS / 2000
    ends: list[float] = []
    with JobWorker(jobs, concurrency=THREADS, on_end=lambda _result: ends.append(time.perf_counter())):
        until(lambda: len(ends) > last, "the last job", TIMEOUT_SECONDS)
    return MEASURED_JOBS / (ends[last] - ends[WARM_UP_JOBS])


def rows() -> Iterator[Row]:
    with PostgreSQLServer() as server, Proxy(server.port) as proxy:
        url = server.url.partition("?")[0].replace(f":{server.port}", f":{proxy.port}")
        with contextlib.closing(Jobs(f"{url}?connections=20")) as jobs:
            rate = jobs_per_second(jobs, proxy)
    what = f"JobWorker, {THREADS} threads, PostgreSQL {ROUND_TRIP_MS} ms away / {AIM_JOBS_PER_SECOND} jobs a second"
    yield what, f"{rate:.0f} jobs a second", f"{rate / AIM_JOBS_PER_SECOND:.2f}", ">= 1"
