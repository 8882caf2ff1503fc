"""`async with worker:` starts a worker, and stops it without blocking the event loop."""

import asyncio
import threading

import pytest

from politics import Scheduler, TokenWorker
from tests.support.waiting import DEADLINE, until


class Job:
    def __init__(self):
        self.started, self.may_finish, self.interrupted = threading.Event(), threading.Event(), []

    def run(self, term):
        self.started.set()
        self.may_finish.wait(DEADLINE)
        self.interrupted.append(term.lost.is_set())


@pytest.fixture(params=["scheduler", "worker"])
def job_and_worker(request):
    job = Job()
    options = {"store": f"memory://{id(job)}", "lease_ttl": DEADLINE, "finish_on_stop": True, "grace": DEADLINE}
    if request.param == "scheduler":
        worker = Scheduler("shop", announce=False, **options)
        worker.every(86400, at_start=True)(job.run)
    else:
        worker = type("Report", (TokenWorker,), {"perform": staticmethod(job.run)})(
            group="report", iteration_length=86400, announce=False, **options
        )
    yield job, worker
    job.may_finish.set()
    worker.stop()


def test_exit_waits_for_the_job_while_the_loop_runs(job_and_worker):
    job, worker = job_and_worker

    async def main():
        async with worker as entered:
            assert entered is worker
            assert await asyncio.to_thread(job.started.wait, DEADLINE)
            asyncio.get_running_loop().call_later(0.05, job.may_finish.set)
        assert (job.may_finish.is_set(), job.interrupted, worker.running) == (True, [False], False)

    asyncio.run(main())


def test_cancelled_exit_still_waits_for_the_job(job_and_worker):
    job, worker = job_and_worker

    async def main():
        with pytest.raises(TimeoutError):  # noqa: PT012
            async with asyncio.timeout(None) as timeout, worker:
                await asyncio.to_thread(job.started.wait, DEADLINE)
                timeout.reschedule(0)
                asyncio.get_running_loop().call_later(0.05, job.may_finish.set)
        assert (job.interrupted, worker.running) == ([False], False)

    asyncio.run(main())


def test_worker_with_its_own_loop_stops_although_the_exit_is_cancelled(job_and_worker):
    job, worker = job_and_worker

    async def main():
        with pytest.raises(TimeoutError):  # noqa: PT012
            async with asyncio.timeout(None) as timeout, worker.in_own_loop():
                await asyncio.to_thread(job.started.wait, DEADLINE)
                timeout.reschedule(0)
        job.may_finish.set()

    asyncio.run(main())
    until(lambda: not worker.running)
    assert job.interrupted == [False]
