"""A process of `application_loop`. It runs empty async jobs in its own event loop, and prints their cost as JSON.

Its arguments are the scheduler (`politics` or `APScheduler`), the store's URL, and the numbers of jobs, of runs to
measure, and of idle tasks. An optional last one names the method of `Runs` to use as the job. It is due each second.
"""

import asyncio
import contextlib
import gc
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable

from politics import Scheduler

GROUP = "bench"
WARM_UP_TICKS = 2

Job = Callable[[], Awaitable[None]]


class Runs:
    """Counts the runs, without waking the loop between them."""

    def __init__(self) -> None:
        self._left = 0
        self._enough = asyncio.Event()

    async def job(self) -> None:
        self._left -= 1
        if self._left == 0:
            self._enough.set()

    async def job_with_callback(self) -> None:
        """Leave a copy of the context behind, as a job does when it opens a pooled connection."""
        asyncio.get_running_loop().call_soon(lambda: None)
        await self.job()

    async def wait_for(self, count: int) -> None:
        self._left = count
        self._enough.clear()
        await self._enough.wait()


@contextlib.asynccontextmanager
async def politics(job: Job, count: int, url: str) -> AsyncIterator[None]:
    jobs = Scheduler(GROUP, store=url, announce=False)
    for number in range(count):
        jobs.every(1, name=f"job-{number}")(job)
    async with jobs:
        yield


@contextlib.asynccontextmanager
async def apscheduler(job: Job, count: int, _url: str) -> AsyncIterator[None]:
    """Its jobs are in memory, because it would call any other job store on the loop's thread."""
    from apscheduler.schedulers.asyncio import AsyncIOScheduler

    jobs = AsyncIOScheduler(timezone="UTC")
    for _ in range(count):
        jobs.add_job(job, "interval", seconds=1, start_date="2020-01-01", misfire_grace_time=None)
    jobs.start()
    yield
    jobs.shutdown()


def live_memory_blocks() -> int:
    gc.collect()
    return sys.getallocatedblocks()


async def measure(scheduler: str, url: str, job_count: int, run_count: int, idle_count: int, job: str) -> dict:
    runs = Runs()
    idle_tasks = [asyncio.create_task(asyncio.Event().wait()) for _ in range(idle_count)]
    running = {"politics": politics, "APScheduler": apscheduler}[scheduler]
    async with running(getattr(runs, job), job_count, url):
        await runs.wait_for(WARM_UP_TICKS * job_count)
        blocks_before = live_memory_blocks()
        cpu_before = time.thread_time()
        await runs.wait_for(run_count)
        cpu_ms = 1000 * (time.thread_time() - cpu_before)
        blocks_after = live_memory_blocks()
    for task in idle_tasks:
        task.cancel()
    return {"cpu_ms": cpu_ms, "blocks_before": blocks_before, "blocks_after": blocks_after}


if __name__ == "__main__":
    scheduler, url, *counts = sys.argv[1:6]
    [job] = sys.argv[6:] or ["job"]
    print(json.dumps(asyncio.run(measure(scheduler, url, *map(int, counts), job))))
