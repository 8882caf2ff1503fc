"""What `async with worker:` adds to the rules of every loop, which the tests with the fixture `either_loop` check."""

import asyncio
import contextlib
import contextvars
import copy
import gc
import secrets
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio
import uvloop

from politics import BadPolicy, Scheduler, TokenWorker
from politics.jobs import current_job
from politics.runtime.run.outcome import Ending
from politics.runtime.run.supervisor import JobSupervisor
from tests.support import processes
from tests.support.async_workers import KINDS, Workers, eventually
from tests.support.waiting import DEADLINE, STEADY_TTL, until

LOOPS = ["asyncio", "uvloop", "eager"]
tenant = contextvars.ContextVar("tenant", default=None)


@pytest.fixture(params=LOOPS)
def run(request):
    """Return a function like `asyncio.run`, for each kind of loop."""

    def run(main):
        with asyncio.Runner(loop_factory=uvloop.new_event_loop if request.param == "uvloop" else None) as runner:
            if request.param == "eager":
                runner.get_loop().set_task_factory(asyncio.eager_task_factory)
            return runner.run(main)

    return run


@pytest.fixture
def workers(old_store, tmp_path):
    with Workers(old_store, tmp_path, f"shop-{secrets.token_hex(4)}") as workers:  # a group gets each warning once
        yield workers


@pytest.fixture
def endings(monkeypatch):
    """How each call of a job has ended. For buckets, their round is a call too."""
    endings = []
    call = JobSupervisor.call

    def noting(*args):
        outcome = call(*args)
        endings.append(outcome.ending)
        return outcome

    monkeypatch.setattr(JobSupervisor, "call", noting)
    return endings


class SlowCleanUp:
    """A job that runs until it is canceled, and then cleans up until the worker has been asked to stop."""

    def __init__(self):
        self.steps = []
        self.worker = None

    async def __call__(self):
        self.steps.append("began")
        try:
            await asyncio.Event().wait()
        finally:
            await eventually(lambda: self.worker._politics.life_cycle.stopping)
            await asyncio.sleep(0.1)  # time for a second cancellation to arrive, or for the block to end too soon
            self.steps.append("cleaned up")

    def on(self, workers, kind, **options):
        self.worker = workers.make(kind, self, **options)
        return self.worker


@pytest.mark.parametrize("kind", KINDS)
def test_job_runs_in_the_loop_and_context_of_the_block(run, workers, endings, kind):
    seen = []

    async def job():
        if kind == "queue":
            assert current_job().attempt == 1
        seen.append((asyncio.get_running_loop(), tenant.get()))
        tenant.set("changed")

    async def main():
        loop = asyncio.get_running_loop()
        factory = loop.get_task_factory()
        tenant.set("acme")
        async with workers.make(kind, job):
            await eventually(lambda: endings)
            assert asyncio.all_tasks() == {asyncio.current_task()}
        assert (seen, endings[0]) == ([(loop, "acme")], Ending.DONE)
        assert (tenant.get(), loop.get_task_factory()) == ("acme", factory)

    run(main())


def test_source_runs_in_the_loop_of_each_start(old_store):
    jobs = Scheduler("shop", store=old_store, lease_ttl=STEADY_TTL, announce=False)
    loops = []

    async def source():
        loops.append(asyncio.get_running_loop())
        return {}

    jobs.each(source, name="rows")(lambda key: None)

    async def is_shared(choose):
        loops.clear()
        async with choose():
            await eventually(lambda: loops)
        return loops[0] is asyncio.get_running_loop()

    choices = [lambda: jobs, jobs.in_own_loop, lambda: jobs, jobs.in_current_loop]
    assert [asyncio.run(is_shared(choose)) for choose in choices] == [True, False, False, True]
    assert copy.copy(jobs)._politics.loop is None


@pytest.mark.real_time(reason="the wait for a task without a lease is limited")
def test_block_ends_after_the_clean_up_of_a_source(run, old_store):
    source = SlowCleanUp()
    source.worker = Scheduler("shop", store=old_store, lease_ttl=STEADY_TTL, announce=False, grace=DEADLINE)
    source.worker.each(source.__call__, name="rows")(lambda key: None)

    async def main():
        async with source.worker:
            await eventually(lambda: source.steps)
        assert source.steps == ["began", "cleaned up"]

    run(main())


@pytest.mark.parametrize("kind", ["scheduler", "token", "shards", "buckets"])
def test_block_ends_after_the_clean_up_even_if_it_is_canceled(run, workers, endings, kind):
    job = SlowCleanUp()

    async def main():
        with pytest.raises(TimeoutError):  # noqa: PT012
            async with asyncio.timeout(None) as timeout, job.on(workers, kind):
                await eventually(lambda: job.steps)
                timeout.reschedule(0)
        assert (job.steps, set(endings)) == (["began", "cleaned up"], {Ending.INTERRUPTED})

    run(main())


@pytest.mark.parametrize("kind", KINDS)
def test_canceling_all_tasks_interrupts_the_job_once(run, workers, endings, kind):
    job = SlowCleanUp()
    tasks = []

    async def serve():
        async with job.on(workers, kind):
            await asyncio.Event().wait()

    async def main():
        tasks.append(asyncio.create_task(serve()))
        await eventually(lambda: job.steps)

    run(main())
    assert (job.steps, set(endings)) == (["began", "cleaned up"], {Ending.INTERRUPTED})


def test_job_whose_task_alone_is_canceled_fails_and_stops_nothing(run, workers, endings):
    tasks = []

    async def job():
        tasks.append(asyncio.current_task())
        await asyncio.Event().wait()

    async def main():
        async with workers.make("scheduler", job) as worker:
            await eventually(lambda: tasks)
            tasks[0].cancel()
            await eventually(lambda: endings)
            assert (endings, worker._politics.life_cycle.stopping) == ([Ending.FAILED], False)

    run(main())


def test_closed_loop_interrupts_the_job_and_stops_the_worker(workers, endings):
    began = []

    async def job():
        began.append(True)
        await asyncio.Event().wait()

    worker = workers.make("scheduler", job)
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.set_exception_handler(lambda *_: None)  # asyncio reports the tasks that never ended
        loop.run_until_complete(worker.__aenter__())
        gc.collect()  # a start-up hook may drop the block
        loop.run_until_complete(eventually(lambda: began))
    until(lambda: not worker.running)
    assert endings == [Ending.INTERRUPTED]


def test_stop_in_the_loop_does_not_wait(workers, endings):
    job = SlowCleanUp()

    async def main():
        async with job.on(workers, "scheduler") as worker:
            await eventually(lambda: job.steps)
            worker.stop()
            assert job.steps == ["began"]
        assert (job.steps, set(endings)) == (["began", "cleaned up"], {Ending.INTERRUPTED})

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["scheduler", "shards", "queue"])
def test_job_that_was_given_up_while_the_loop_was_blocked_never_starts(
    either_loop, workers, endings, monkeypatch, kind
):
    # A queue's worker would put the job off, unless the loop is blocked just after it has answered.
    monkeypatch.setattr("politics.runtime.async_jobs.loop_probe.LoopProbe.answers_within", lambda *_: True)
    is_blocked, may_go_on, started = threading.Event(), threading.Event(), []

    async def block():
        is_blocked.set()
        may_go_on.wait(DEADLINE)

    async def job():
        started.append(True)

    blocker = TokenWorker(group="blocker", store=workers.store, iteration_length=86400, announce=False)
    workers.callback(blocker.stop)
    workers.callback(may_go_on.set)
    blocker.start(block)
    until(is_blocked.is_set)
    worker = workers.make(kind, job, time_limit=0.1, grace=0.1)
    worker.start()
    until(lambda: worker._politics.life_cycle._supervisor.stuck_threads, "the job to be abandoned")
    worker.stop()
    may_go_on.set()
    until(lambda: Ending.ABANDONED in endings)
    assert not started


@pytest.mark.parametrize("kind", ["scheduler", "queue"])
def test_shutdown_does_not_cancel_a_job_again_that_cleans_up_after_its_time_limit(either_loop, workers, kind):
    steps, may_end = [], threading.Event()

    async def job():
        try:
            await asyncio.Event().wait()
        finally:
            steps.append("cleans up")
            await eventually(may_end.is_set)
            steps.append(asyncio.current_task().cancelling())

    worker = workers.make(kind, job, time_limit=3)
    worker.start()
    until(lambda: steps)
    (call,) = worker._politics.life_cycle._supervisor._overseer.calls
    worker._politics.life_cycle.ask_to_stop("asked to stop")
    call.lease.lost.wake()  # as when the lease is then lost too
    may_end.set()
    worker.stop()
    assert steps == ["cleans up", 1]


@pytest.mark.parametrize("kind", ["scheduler", "shards"])
def test_run_lasts_until_every_branch_of_a_canceled_gather_has_cleaned_up(either_loop, workers, endings, kind):
    steps = []

    async def branch(seconds):
        steps.append("began")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(seconds)
            steps.append(list(endings))

    async def job():
        await asyncio.gather(branch(0), branch(0.2))

    with workers.make(kind, job):
        until(lambda: len(steps) == 2)
    assert (steps, endings) == (["began", "began", [], []], [Ending.INTERRUPTED])


@pytest.mark.real_time(reason="the wait for a task without a lease is limited")
def test_block_ends_after_the_clean_up_of_a_queued_task_that_has_outlasted_grace(run, workers):
    job = SlowCleanUp()

    async def main():
        async with job.on(workers, "queue", grace=0.1):
            await eventually(lambda: job.steps)
        assert job.steps == ["began", "cleaned up"]

    run(main())


def test_child_that_is_forked_in_the_block_uses_a_loop_of_its_own(tmp_path):
    program = """
import asyncio, os, sys, threading
from politics import Scheduler

jobs = Scheduler("shop", store="memory://", announce=False)
ran = threading.Event()

@jobs.every(0.1)
async def job():
    ran.set()

async def main():
    async with jobs:
        await asyncio.to_thread(jobs.stop)
        if (child := os.fork()) == 0:
            ran.clear()
            jobs.start()
            os._exit(0 if ran.wait(float(sys.argv[1])) else 1)
        print(os.waitpid(child, 0)[1])

asyncio.run(main())
"""
    assert processes.run(sys.executable, "-c", program, str(DEADLINE / 2), cwd=tmp_path).split()[-1] == "0"


@pytest.mark.parametrize("clean_up", ["pass", "await asyncio.sleep(0)", "raise ValueError"])
def test_later_child_survives_collecting_a_job_that_was_left_in_a_closed_loop(tmp_path, clean_up):
    program = f"""
import asyncio, gc, os, threading, time
from politics import Scheduler

COLLECTED, STILL_REFERENCED = 10, 11
began, is_collected = threading.Event(), threading.Event()

async def job():
    began.set()
    try:
        await asyncio.Event().wait()
    finally:
        is_collected.set()
        {clean_up}

def close_the_loop_during_a_run():
    jobs = Scheduler("shop", store="memory://", announce=False)
    jobs.every(0.1)(job)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(jobs.__aenter__())
    loop.run_until_complete(asyncio.to_thread(began.wait))
    loop.close()
    jobs.stop()

def collect_in_a_child():
    assert not is_collected.is_set()
    if (child := os.fork()) == 0:
        gc.collect()
        os._exit(COLLECTED if is_collected.is_set() else STILL_REFERENCED)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

gc.disable()
close_the_loop_during_a_run()
while (status := collect_in_a_child()) == STILL_REFERENCED:
    time.sleep(0.05)  # a thread that is about to end may still refer to the job
assert status == COLLECTED, status
"""
    processes.run(sys.executable, "-c", program, cwd=tmp_path, seconds=DEADLINE)


async def is_canceled(call):
    await call


async def raises(call):
    await asyncio.wait([call], timeout=0)
    raise ValueError


async def gives_up_on_its_call(call):
    await asyncio.wait([call], timeout=0)
    call.cancel()


@pytest.mark.parametrize("end", [is_canceled, raises, gives_up_on_its_call])
def test_run_waits_for_its_threads(run, workers, endings, end):
    began, may_end, endings_seen = threading.Event(), threading.Event(), []

    def call():
        began.set()
        may_end.wait(DEADLINE)
        endings_seen.append(list(endings))

    async def job():
        task = asyncio.create_task(asyncio.to_thread(call))
        await eventually(began.is_set)
        asyncio.get_running_loop().call_later(0.3, may_end.set)  # time for the run to end too soon
        await end(task)

    async def main():
        async with workers.make("scheduler", job):
            await eventually(began.is_set if end is is_canceled else lambda: endings)
            await asyncio.sleep(0.05)

    run(main())
    assert endings_seen == [[]]


def test_task_that_is_left_on_purpose_keeps_neither_the_lease_nor_the_threads_of_its_run(run, workers, endings):
    may_end, tasks = threading.Event(), []

    async def notify():
        await asyncio.to_thread(may_end.wait, DEADLINE)
        return await asyncio.to_thread(lambda: threading.current_thread().name)

    async def job():
        tasks.append(asyncio.create_task(notify()))
        await asyncio.sleep(0)

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1, "application"))
        async with workers.make("scheduler", job):
            await eventually(lambda: endings)
            assert await asyncio.to_thread(lambda: not tasks[0].done())  # the application's only thread is free
            may_end.set()
            assert (await tasks[0]).startswith("application")

    run(main())


def test_wrappers_of_others_still_see_the_calls_of_a_job(workers, endings, monkeypatch):
    seen = []

    def noting(name, run_in_executor):
        return lambda *args: seen.append(name) or run_in_executor(*args)

    async def job():
        await eventually(lambda: "entered" in seen)
        await asyncio.to_thread(int)

    async def main():
        async with workers.make("scheduler", job):
            loop = asyncio.get_running_loop()
            monkeypatch.setattr(type(loop), "run_in_executor", noting("class", type(loop).run_in_executor))
            loop.run_in_executor = noting("instance", loop.run_in_executor)
            seen.append("entered")
            await eventually(lambda: endings)
            assert seen == ["entered", "instance", "class"]

    asyncio.run(main())


@pytest.mark.parametrize("on_purpose", [False, True])
def test_leftover_task_goes_on_and_gets_a_warning(run, workers, endings, own_log, on_purpose):
    tasks = []

    async def report():
        await asyncio.Event().wait()

    async def job():
        tasks.append(asyncio.create_task(report(), context=contextvars.Context() if on_purpose else None))

    async def main():
        async with workers.make("scheduler", job):
            await eventually(lambda: endings)
        assert not tasks[0].done()

    run(main())
    assert ("TaskGroup" in own_log.text) == (not on_purpose)


@pytest.mark.parametrize("kind", ["scheduler", "queue"])
def test_failed_job_is_freed_without_a_garbage_collection(run, workers, monkeypatch, kind):
    freed = []

    class Data:
        def __del__(self):
            freed.append(True)

    async def job():
        data = Data()  # noqa: F841
        async with asyncio.timeout(0):
            await asyncio.Event().wait()

    async def main():
        async with workers.make(kind, job):
            await eventually(lambda: freed)

    monkeypatch.setattr("logging.Logger.handle", lambda *_: None)  # pytest keeps log records, with their tracebacks
    gc.disable()
    try:
        run(main())
    finally:
        gc.enable()
    assert freed


async def nothing():
    pass


@pytest.mark.parametrize("kind", KINDS)
def test_start_in_a_loop_refuses_async_jobs_until_a_loop_is_chosen(workers, endings, kind):
    worker = workers.make(kind, nothing)

    async def main():
        with pytest.raises(BadPolicy, match="async with"):
            worker.start()
        with pytest.raises(BadPolicy, match="in_own_loop"), worker:
            pass
        assert not worker.running
        with worker.in_own_loop():
            until(lambda: endings)  # this loop is blocked
        assert endings[0] is Ending.DONE

    asyncio.run(main())


def test_job_that_hides_that_it_is_async_is_refused_at_its_run(workers):
    events, ran = [], []

    async def job():
        ran.append(True)

    jobs = Scheduler(workers.group, store=workers.store, announce=False, on_event=events.append)
    jobs.cron(["@start", "@yearly"], name="hidden")(lambda: job())

    async def main():
        with jobs:
            return until(lambda: [event for event in events if event.kind == "slot_failed"])

    assert "BadPolicy" in asyncio.run(main())[0].reason
    assert not ran


def test_trio_runs_the_jobs_in_their_own_loop(workers, endings):
    async def main():
        async with workers.make("scheduler", nothing) as worker:
            await trio.to_thread.run_sync(until, lambda: endings)
        assert (endings, worker.running) == ([Ending.DONE], False)

    trio.run(main)


def test_closing_a_generator_under_trio_waits_for_the_job(workers, endings):
    started = threading.Event()

    async def clean_up_slowly(*_):
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.2)

    async def serve():
        async with workers.make("scheduler", clean_up_slowly) as worker:
            yield worker

    async def main():
        async with contextlib.aclosing(serve()) as generator:
            worker = await anext(generator)
            await trio.to_thread.run_sync(until, started.is_set)
        assert (endings, worker.running) == ([Ending.INTERRUPTED], False)

    trio.run(main)


def test_fake_clock_runs_the_jobs_in_its_own_loop(fake_clock):
    jobs = Scheduler("shop")
    runs = []

    @jobs.every(60)
    async def job():
        await asyncio.sleep(30)
        runs.append(True)

    async def main():
        async with jobs:
            fake_clock.advance(300)

    asyncio.run(main())
    assert len(runs) >= 4
