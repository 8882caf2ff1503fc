"""Jobs in the application's event loop do not deadlock it, swallow its exit, or use up its CPU and threads."""

import asyncio
import contextlib
import secrets
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

from politics import Group, Scheduler, lead
from politics.jobs import Jobs, JobWorker
from tests.support import processes
from tests.support.async_workers import Workers, eventually
from tests.support.waiting import DEADLINE, STEADY_TTL


@pytest.fixture
def workers(old_store, tmp_path):
    with Workers(old_store, tmp_path, f"shop-{secrets.token_hex(4)}") as workers:
        yield workers


@pytest.fixture
def queue(tmp_path):
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as jobs:
        yield jobs


async def triple(number: int) -> int:
    return 3 * number


def double(number: int) -> int:
    return 2 * number


def hides_triple(number: int):
    return triple(number)


@pytest.mark.parametrize("work", [triple, hides_triple])
def test_result_raises_only_if_it_would_block_the_loop_of_its_task(queue, work):
    needs_loop, plain = queue.task(work), queue.task(double, queue="plain")

    async def main():
        async with JobWorker(queue):
            receipt = needs_loop.later(1)
            with pytest.raises(TimeoutError):
                receipt.result(timeout=0)
            with pytest.raises(RuntimeError, match="aresult"):
                receipt.result()
            assert plain.later(1).result(DEADLINE) == 2
            assert await receipt.aresult(DEADLINE) == receipt.result() == 3

    asyncio.run(main())


def test_result_also_raises_in_our_own_loop(queue):
    inner = queue.task(triple)

    @queue.task(name="outer")
    async def outer() -> str:
        with pytest.raises(RuntimeError) as caught:
            inner.later(1).result()
        return str(caught.value)

    with JobWorker(queue):
        assert "aresult" in outer.later().result(DEADLINE)


def test_waits_of_a_group_raise_only_for_an_async_job(old_store):
    runs = []
    jobs = Scheduler("shop", store=old_store, lease_ttl=STEADY_TTL, announce=False)
    jobs.cron(["@start", "@yearly"], name="plain")(lambda: runs.append(True))

    @jobs.cron(["@start", "@yearly"], name="plain-too")
    async def job():
        runs.append(True)

    async def main():
        async with jobs:
            await eventually(lambda: len(runs) == 2)
            group = Group("shop/plain-too", store=old_store)
            with pytest.raises(RuntimeError, match="to_thread"):
                group.cancel(wait=DEADLINE)
            run = group.trigger()
            with pytest.raises(RuntimeError, match="to_thread"):
                run.wait()
            assert Group("shop/plain", store=old_store).trigger().wait(DEADLINE).ok
            assert (await asyncio.to_thread(run.wait, DEADLINE)).ok

    asyncio.run(main())


def test_queued_task_leaves_the_default_executor_free(workers):
    began, may_end = threading.Event(), threading.Event()

    async def job():
        await asyncio.to_thread(lambda: began.set() or may_end.wait())

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        async with workers.make("queue", job):
            try:
                await eventually(began.is_set)
                await asyncio.wait_for(asyncio.to_thread(int), DEADLINE)
            finally:
                may_end.set()

    asyncio.run(main())


def test_plain_jobs_and_lead_leave_the_loop_as_it_is(old_store):
    steps = []
    jobs = Scheduler("shop", store=old_store, lease_ttl=STEADY_TTL, announce=False, grace=DEADLINE)

    @jobs.cron(["@start", "@yearly"])
    def job(term):
        steps.append("began")
        term.lost.wait()
        steps.append("ended")

    async def main():
        async with jobs, lead("stocktake", store=old_store):
            await eventually(lambda: steps)
            jobs.stop()
            assert not jobs.running
        assert "run_in_executor" not in vars(asyncio.get_running_loop())

    asyncio.run(main())


def test_leaving_the_block_under_anyio_is_not_canceled_again_and_again(workers):
    steps = []

    async def job():
        try:
            steps.append("began")
            await anyio.sleep_forever()
        finally:
            for _ in range(100):
                await asyncio.sleep(0)
            steps.append(serving[0].cancelling())

    async def serve():
        serving.append(asyncio.current_task())
        async with workers.make("scheduler", job):
            await anyio.sleep_forever()

    async def main():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(serve)
            await eventually(lambda: steps)
            tasks.cancel_scope.cancel()

    serving = []
    anyio.run(main)
    assert steps[1] < 5


PROGRAM = """
import asyncio, gc, signal, sys
import anyio
from politics import Scheduler

jobs = Scheduler("shop", store="memory://", announce=False, grace=3600)

def exit_once(number, _frame):
    signal.signal(number, signal.SIG_DFL)
    sys.exit(7)

async def in_a_task_group():
    async with anyio.create_task_group():
        signal.raise_signal(signal.SIGTERM)

@jobs.cron(["@start", "@yearly"])
async def job():
    {job}
    await asyncio.Event().wait()

async def main():
    async with jobs:
        signal.signal(signal.SIGTERM, exit_once)
        signal.signal(signal.SIGHUP, lambda *_: sys.exit(7))
        signal.signal(signal.SIGINT, signal.default_int_handler)
        await asyncio.Event().wait()

try:
    {main}
except (SystemExit, KeyboardInterrupt, RuntimeError) as error:
    print("ended by", repr(error))
    {after}
"""


def run_program(tmp_path, job, main="asyncio.run(main())", after="pass"):
    program = PROGRAM.format(job=job, main=main, after=after)
    return processes.run(sys.executable, "-c", program, cwd=tmp_path, seconds=DEADLINE)


@pytest.mark.parametrize(
    ("job", "error"),
    [
        ("signal.raise_signal(signal.SIGHUP)", "SystemExit(7)"),
        ("signal.raise_signal(signal.SIGTERM)", "SystemExit(7)"),
        ("await in_a_task_group()", "SystemExit(7)"),
        ("signal.raise_signal(signal.SIGINT)", "KeyboardInterrupt()"),
    ],
)
def test_exit_of_a_signal_handler_that_interrupts_a_job_reaches_the_application(tmp_path, job, error):
    assert f"ended by {error}" in run_program(tmp_path, job)


@pytest.mark.parametrize("after", ["pass", "jobs.stop()"])
def test_exit_does_not_wait_for_a_job_in_a_stopped_loop(tmp_path, after):
    main = "asyncio.new_event_loop().run_until_complete(main())"
    assert "ended by RuntimeError" in run_program(tmp_path, "asyncio.get_running_loop().stop()", main, after)


def test_block_that_is_collected_inside_one_of_our_locks_does_not_deadlock(tmp_path):
    main = "gc.disable(); loop = asyncio.new_event_loop(); loop.run_until_complete(main())"
    stopping = "jobs._politics.life_cycle._stop"
    after = f"error.__traceback__ = None\n    with {stopping}._cond: gc.collect()\n    print({stopping}.wait())"
    assert "True" in run_program(tmp_path, "asyncio.get_running_loop().stop()", main, after)
