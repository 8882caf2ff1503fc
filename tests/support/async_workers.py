"""Each kind of worker with one async job, and helpers for tests that run an event loop themselves."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker
from politics.jobs import Jobs, JobWorker
from politics.runtime.daemon import Daemon
from tests.support.waiting import DEADLINE, STEADY_TTL

KINDS = ["scheduler", "token", "shards", "buckets", "queue"]


class Workers(contextlib.ExitStack):
    """Makes workers that call their job once, soon after their start. They are stopped at the end of the block."""

    def __init__(self, store: str, folder: Path, group: str) -> None:
        super().__init__()
        self.store = store
        self.group = group
        self._folder = folder

    def make(self, kind: str, job: Callable[[], Awaitable[object]], *, time_limit=None, grace=DEADLINE) -> Any:
        async def perform(*_: object) -> None:
            await job()

        options = {"store": self.store, "lease_ttl": STEADY_TTL, "announce": False, "grace": grace}
        worker: Daemon
        if kind == "queue":
            jobs = self.enter_context(contextlib.closing(Jobs(f"sqlite:///{self._folder}/jobs.db")))
            jobs.task(name="work", queue=self.group, timeout=time_limit, backoff=3600)(perform).later()
            worker = JobWorker(jobs, grace=grace)
        elif kind == "scheduler":
            worker = Scheduler(self.group, **options)
            worker.cron(["@start", "@yearly"], time_limit=time_limit)(perform)
        else:
            base, own_options = {
                "token": (TokenWorker, {"iteration_length": 86400}),
                "buckets": (StaticQueueWorker, {"iteration_length": 86400, "buckets": 1}),
                "shards": (ShardWorker, {"shards": 1}),
            }[kind]
            subclass = type("Worker", (base,), {"perform": perform})
            worker = subclass(group=self.group, time_limit=time_limit, **options, **own_options)
        self.callback(worker.stop)
        return worker


async def eventually(condition: Callable[[], object]) -> None:
    """Like `until`, without blocking the event loop."""
    async with asyncio.timeout(DEADLINE):
        while not condition():
            await asyncio.sleep(0.01)
