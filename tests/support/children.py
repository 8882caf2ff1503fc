"""Jobs that wait for a real child process, for every API that can stop them. Linux only."""

import asyncio
import contextlib
import inspect
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker
from politics.jobs import Jobs, JobWorker
from politics.leading import WhileLeading
from tests.support.waiting import until


def state_of(pid: int) -> str:
    """Return `running`, `suspended` or `gone`."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    except OSError:
        return "gone"
    return {"T": "suspended", "Z": "gone"}.get(state, "running")


class Backup:
    """A job that runs a shell, which runs a program. Only its first call does so, and `went_on` shows its next step."""

    def __init__(self, file: Path) -> None:
        self.went_on = False
        self._file = file
        self._calls = 0
        self._child: Any = None
        self.command = ["sh", "-c", f"sleep 60 & echo $$ $! > {file}.tmp; mv {file}.tmp {file}; wait"]

    def pids(self) -> list[int]:
        """Wait for the shell and the program, and return their PIDs."""
        until(self._file.exists, "the job's child")
        return [int(pid) for pid in self._file.read_text().split()]

    def states(self) -> set[str]:
        return {state_of(pid) for pid in self.pids()}

    def is_first_call(self) -> bool:
        self._calls += 1
        return self._calls == 1

    def blocking(self) -> None:
        if self.is_first_call():
            subprocess.run(self.command, check=False)
            self.went_on = True

    async def awaiting(self) -> None:
        if self.is_first_call():
            self._child = await asyncio.create_subprocess_exec(*self.command)
            await self._child.wait()
            self.went_on = True

    async def in_a_thread(self) -> None:
        await asyncio.to_thread(self.blocking)

    def kill(self) -> None:
        for pid in self.pids() if self._file.exists() else ():
            if state_of(pid) != "gone":
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        if self._child:  # its event loop may have closed before it learned of the exit
            with contextlib.suppress(RuntimeError):
                self._child._transport.close()


@contextlib.contextmanager
def running_job(api: str, job: Callable[[], Any], folder: Path, *, grace: float, **options: Any) -> Iterator[Any]:
    """Run `job` in the background, under the lease `shop/job` if the API has one. Yield the worker."""
    time_limit = options.pop("time_limit", None)
    worker: Any
    with contextlib.ExitStack() as stack:
        if api == "task":
            jobs = stack.enter_context(contextlib.closing(Jobs(f"sqlite:///{folder}/jobs.db", **options)))
            jobs.task(name="job", timeout=time_limit)(_as_function(job)).later()
            worker = JobWorker(jobs, concurrency=1, grace=grace)
        elif api == "WhileLeading":
            worker = WhileLeading(
                "shop/job", job, lambda: None, announce=False, grace=grace, time_limit=time_limit, **options
            )
        elif api == "Scheduler":
            worker = Scheduler("shop", grace=grace, announce=False, **options)
            worker.every(3600, at_start=True, name="job", time_limit=time_limit)(_as_function(job))
        else:
            base, settings = {
                "TokenWorker": (TokenWorker, {}),
                "StaticQueueWorker": (StaticQueueWorker, {"buckets": 1}),
                "ShardWorker": (ShardWorker, {"shards": 1}),
            }[api]
            kind = type("Worker", (base,), {"perform": lambda *_: job(), **settings})
            worker = kind(group="shop/job", grace=grace, time_limit=time_limit, announce=False, **options)
        yield stack.enter_context(worker)


def _as_function(job: Callable[[], Any]) -> Callable[[], Any]:
    async def awaiting() -> None:
        await job()

    return awaiting if inspect.iscoroutinefunction(job) else lambda: job()
