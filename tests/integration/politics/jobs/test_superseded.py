"""A task whose job has gone to a later attempt is stopped. One that has only lost its lease is not."""

import asyncio
import threading
import time
from contextlib import closing

import pytest

from politics.jobs import Jobs, JobWorker, current_job
from politics.jobs.admin import JobAdmin
from tests.support.waiting import DEADLINE, until


@pytest.fixture
def jobs(tmp_path):
    with closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as jobs:
        yield jobs


def renew(job):
    """Do now what the renewer does every third of a lease."""
    job._renewer.renew([job._job_lease])


@pytest.mark.parametrize("name", ["plain", "coroutine"])
def test_task_stops_once_a_later_attempt_has_begun(jobs, name):
    attempts, steps, over = [], [], threading.Event()

    def plain():
        attempts.append(current_job())
        try:
            while not over.is_set():
                steps.append("begun")
                time.sleep(0.01)
                steps.append("finished")
        finally:
            steps.append("cleaned up")

    async def coroutine():
        attempts.append(current_job())
        try:
            await asyncio.Event().wait()
        finally:
            steps.extend(["finished", "cleaned up"])

    receipt = jobs.task(name=name, retries=0)({"plain": plain, "coroutine": coroutine}[name]).later()
    with JobWorker(jobs, concurrency=1):
        try:
            (first,) = until(lambda: attempts)
            first._table.release(first.id, first.attempt)  # behind the worker's back, like an expiry
            with jobs.queue("default").claim(0) as second:
                renew(first)
                until(lambda: "cleaned up" in steps)
                second.keep_result("second")
        finally:
            over.set()
    assert steps[-2:] == ["finished", "cleaned up"]
    assert receipt.result(DEADLINE) == "second"


def test_canceled_job_is_not_superseded(jobs):
    queue = jobs.queue("default")
    queue.put("letter")
    with queue.claim(0) as job:
        JobAdmin(jobs.database).cancel(job.id)
        renew(job)
        seen = job.remaining(), job._is_superseded()
    assert seen == (0.0, False)
