"""The error output of a job's failed program is in the log line of the failure, and nowhere else, for every API."""

import asyncio
import contextlib

import pytest

from election import look
from election.stores.memory import MemoryRegister
from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker, feed, items, run_history
from politics.jobs import Jobs, JobWorker
from politics.leading import WhileLeading
from tests.support.programs.failing_program import COMPLAINT, PASSWORD, run_program
from tests.support.waiting import until


async def run_program_in_a_task():
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(asyncio.to_thread(run_program))


class Shards(ShardWorker):
    shards = 1

    def perform(self, shard, term):
        run_program()


def start_worker(api, **options):
    if api == "Scheduler":
        worker = Scheduler("shop", **options)
        worker.every("1d", at_start=True, name="job")(run_program)
        worker.start()
    elif api == "ShardWorker":
        worker = Shards(group="shop/job", **options)
        worker.start()
    elif api == "StaticQueueWorker":
        worker = StaticQueueWorker(group="shop/job", buckets=1, **options)
        worker.start(lambda _bucket, _term: run_program())
    else:
        worker = TokenWorker(group="shop/job", isolate_runs=api == "isolate_runs", **options)
        worker.start(run_program_in_a_task if api == "async" else run_program)
    return worker


def assert_failure_is_logged_with_stderr(log):
    record = until(lambda: next((record for record in log.records if record.exc_info), None))
    assert "failed" in record.getMessage()
    assert record.getMessage().endswith(COMPLAINT)
    assert PASSWORD not in log.text


@pytest.mark.parametrize(
    "api", ["TokenWorker", "async", "isolate_runs", "Scheduler", "StaticQueueWorker", "ShardWorker"]
)
def test_worker(api, own_log):
    store = MemoryRegister()
    events = []
    lease = "shop/job/0" if api == "ShardWorker" else "shop/job"
    worker = start_worker(api, store=store, announce=False, on_event=events.append)
    try:
        assert_failure_is_logged_with_stderr(own_log)
    finally:
        worker.stop()
    assert "CalledProcessError" in repr(events) or "ExceptionGroup" in repr(events)
    assert COMPLAINT not in repr([events, look(store, lease).note, run_history(lease, store=store)])


def test_hook(own_log):
    worker = TokenWorker(group="shop/job", store=MemoryRegister(), announce=False)
    worker.on_elected = lambda _term: run_program()
    worker.start(lambda _term: None)
    try:
        assert_failure_is_logged_with_stderr(own_log)
    finally:
        worker.stop()


def test_leader_loop(own_log):
    with WhileLeading("job", run_program, lambda: None, announce=False, store=MemoryRegister()):
        assert_failure_is_logged_with_stderr(own_log)


def test_feed_item(own_log):
    with feed("dumps", lambda: ["shop"], store=MemoryRegister()) as offered:
        work = items(offered)
        for _ in work:
            with work:
                run_program()
            break
    assert_failure_is_logged_with_stderr(own_log)


def test_queued_job(own_log, tmp_path):
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as jobs:
        receipt = jobs.task(backoff=3600)(run_program).later()
        with JobWorker(jobs, concurrency=1):
            assert_failure_is_logged_with_stderr(own_log)
        stored = receipt.status().error
    assert "CalledProcessError" in stored
    assert COMPLAINT not in stored
