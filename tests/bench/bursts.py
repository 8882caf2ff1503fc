"""How many records a scheduler reads when far more jobs are due together than it has threads. One process, on Redis."""

import contextlib
import random
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

from election import open_register
from election.stores.redis.register import RedisRegister
from politics import Scheduler
from tests.bench import sized
from tests.bench.election import Row, free
from tests.support.servers.redis import RedisServer
from tests.support.waiting import until

JOBS = sized(400, 12)
THREADS = 10
SETTLE_SECONDS = sized(8, 4)
"""Enough for every job to write its record before the tick."""


def rows() -> Iterator[Row]:
    durations = random.Random(0)
    done: list[float] = []

    def work() -> None:
        time.sleep(durations.uniform(0.1, 0.5))
        done.append(time.time())

    with RedisServer() as server, contextlib.closing(open_register(server.url)) as register:
        jobs = Scheduler("bench", store=register, threads=THREADS, announce=False)
        due = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=SETTLE_SECONDS)
        for number in range(JOBS):
            jobs.cron(f"{due.second} {due.minute} {due.hour} * * *", name=f"job {number}")(work)
        free(register, *jobs.jobs)
        # Patch the class, because the history is written through a copy of the register.
        counting = patch.object(RedisRegister, "read_batch", autospec=True, side_effect=RedisRegister.read_batch)
        with counting as read_batch, jobs:
            time.sleep(max(0.0, due.timestamp() - time.time() - 0.1))
            read_batch.reset_mock()
            until(lambda: len(done) == JOBS)
    reads = sum(len(call.args[1]) for call in read_batch.call_args_list)
    figure = f"{reads} reads, all done after {max(done) - due.timestamp():.1f} s"
    yield f"{JOBS} jobs due together: reads, with history / runs", figure, f"{reads / JOBS:.1f}", "<= 3"
