"""The tasks that a run was waiting for end before its lease is released, in both loops."""

import asyncio
import contextlib
import secrets
import threading

import pytest

from election.clock import SystemClock
from election.testing import FaultyStore
from politics import Retry, Scheduler, TokenWorker
from politics.jobs import Jobs, JobWorker, NoResult
from politics.runtime.run.outcome import Ending, TasksLeftRunning, TimeLimitExceeded
from politics.runtime.run.supervisor import JobSupervisor
from tests.support.async_workers import Workers, eventually
from tests.support.waiting import DEADLINE, STEADY_TTL, until

pytestmark = pytest.mark.usefixtures("either_loop")


@pytest.fixture
def workers(old_store, tmp_path):
    with Workers(old_store, tmp_path, f"shop-{secrets.token_hex(4)}") as workers:
        yield workers


@pytest.fixture
def outcomes(monkeypatch):
    """How each call of a job has ended. Its lease is released afterwards."""
    outcomes = []
    call = JobSupervisor.call

    def noting(*args):
        outcomes.append(call(*args))
        return outcomes[-1]

    monkeypatch.setattr(JobSupervisor, "call", noting)
    return outcomes


class Branch:
    """Runs until it has been canceled `lives` times, and then cleans up."""

    def __init__(self, outcomes, lives=1):
        self._outcomes = outcomes
        self._lives = lives
        self.has_begun = False
        self.has_ended_in_time = None

    async def send(self):
        self.has_begun = True
        try:
            for _ in range(self._lives - 1):
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.05 if self._lives == 1 else 0)
            self.has_ended_in_time = not self._outcomes

    async def fail(self):
        await eventually(lambda: self.has_begun)
        raise ConnectionError


async def flat(branch):
    await asyncio.gather(branch.send(), branch.fail())


async def nested(branch):
    await asyncio.gather(asyncio.gather(branch.send(), return_exceptions=True), branch.fail())


async def in_a_task_group(branch):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(flat(branch))


async def timed_wait(branch):
    async with asyncio.timeout(0):
        await asyncio.wait([asyncio.create_task(branch.send())])


@pytest.mark.parametrize("shape", [flat, nested, in_a_task_group, timed_wait])
@pytest.mark.parametrize("kind", ["scheduler", "queue"])
def test_failed_run_cancels_what_it_was_waiting_for_once(workers, outcomes, kind, shape):
    branch = Branch(outcomes)
    with workers.make(kind, lambda: shape(branch)):
        until(lambda: outcomes)
    assert (branch.has_ended_in_time, outcomes[0].ending, outcomes[0].may_retry) == (True, Ending.FAILED, True)


@pytest.mark.parametrize("catches", [False, True])
def test_stopped_run_cancels_the_tasks_of_its_wait(workers, outcomes, catches):
    branch = Branch(outcomes)

    async def job():
        with contextlib.suppress(asyncio.CancelledError if catches else ()):
            await asyncio.wait([asyncio.create_task(branch.send())])

    with workers.make("scheduler", job):
        until(lambda: branch.has_begun)
    assert (branch.has_ended_in_time, outcomes[0].ending) == (True, Ending.INTERRUPTED)


@pytest.mark.parametrize("return_exceptions", [False, True], ids=["job ends", "job still waits"])
def test_branch_that_survives_its_cancellation_is_canceled_again(workers, outcomes, return_exceptions):
    branch = Branch(outcomes, lives=3)

    async def job():
        await asyncio.gather(branch.send(), asyncio.sleep(3600), return_exceptions=return_exceptions)

    worker = workers.make("scheduler", job, grace=0.2)
    worker.start()
    until(lambda: branch.has_begun)
    worker.stop(DEADLINE)
    assert (branch.has_ended_in_time, outcomes[0].ending) == (True, Ending.INTERRUPTED)


def test_survivor_does_not_get_its_grace_once_the_lease_has_expired(outcomes):
    register, branch = FaultyStore(SystemClock()).link(), Branch(outcomes, lives=2)

    async def job():
        await asyncio.gather(branch.send(), asyncio.sleep(3600))

    worker = TokenWorker(group="survivor", store=register, lease_ttl=1.0, grace=3600, announce=False)
    worker.start(job)
    try:
        until(lambda: branch.has_begun)
        register.cut = True
        until(lambda: branch.has_ended_in_time)
    finally:
        register.cut = False
        worker.stop(DEADLINE)


@pytest.mark.parametrize("kind", ["scheduler", "queue"])
def test_branches_may_finish_if_the_job_catches_the_error_of_gather(workers, outcomes, kind):
    sent = []

    async def send(address):
        await asyncio.sleep(0.05 / len(address))
        sent.append((address, len(outcomes)))

    async def job():
        with contextlib.suppress(ZeroDivisionError):
            await asyncio.gather(send("a"), send(""))

    with workers.make(kind, job):
        until(lambda: outcomes)
    assert (sent, outcomes[0].ending) == ([("a", 0)], Ending.DONE)


async def return_without_a_branch(branch):
    with contextlib.suppress(ConnectionError):
        await flat(branch)


@pytest.mark.parametrize(
    ("on_error", "limits"),
    [("retry", {"grace": 0.1}), (Retry(backoff=0.01), {"grace": 0.1}), ("retry", {"grace": DEADLINE, "time_limit": 3})],
    ids=["always", "Retry", "time_limit"],
)
def test_run_whose_branch_had_to_be_canceled_fails_without_a_retry(old_store, outcomes, own_log, on_error, limits):
    branch = Branch(outcomes, lives=2 if limits["grace"] < 1 else 1)
    jobs = Scheduler("shop", store=old_store, lease_ttl=STEADY_TTL, announce=False, on_error=on_error, **limits)

    @jobs.cron(["@start", "@yearly"])
    async def job():
        await return_without_a_branch(branch)

    with jobs:
        until(lambda: "failed" in own_log.text)
    (outcome,) = outcomes
    assert isinstance(outcome.error, TimeLimitExceeded if "time_limit" in limits else TasksLeftRunning)
    assert (branch.has_ended_in_time, "Branch.send" in own_log.text) == (True, True)
    assert not any("retry" in message for message in own_log.messages)


def test_queued_task_whose_branch_had_to_be_canceled_is_a_dead_letter(tmp_path, outcomes):
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as jobs:

        @jobs.task(name="send", backoff=3600)
        async def send():
            await return_without_a_branch(Branch(outcomes))

        with JobWorker(jobs, grace=0.1), pytest.raises(NoResult, match=r"dead letter.*Branch\.send"):
            send.later().result(DEADLINE)


@pytest.mark.parametrize("is_branch", [False, True], ids=["awaited by a branch", "itself a branch"])
def test_task_that_the_application_waits_for_finishes_first(either_loop, workers, outcomes, is_branch):
    kind = "queue" if either_loop == "own loop" else "scheduler"  # in our loop, a job owns every task that it creates
    tasks = []

    async def token():
        return await tasks[0]

    async def job():
        tasks.append(asyncio.create_task(asyncio.sleep(0.1, "token")))
        tasks.append(asyncio.create_task(token()))  # as a request handler would
        await asyncio.gather(tasks[0] if is_branch else token(), asyncio.wait_for(asyncio.Event().wait(), 0.01))

    with workers.make(kind, job):
        until(lambda: outcomes and tasks[1].done())
    assert tasks[1].result() == "token"


@pytest.mark.parametrize("withdraws", [False, True])
@pytest.mark.parametrize("earlier_timeouts", [0, 1])
def test_job_that_catches_our_cancellation_is_done_only_if_it_withdraws_it(
    workers, outcomes, withdraws, earlier_timeouts
):
    is_waiting = threading.Event()

    async def job():
        task = asyncio.current_task()
        for _ in range(earlier_timeouts):
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(0)
        is_waiting.set()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        if withdraws:
            task.uncancel()

    with workers.make("scheduler", job):
        until(is_waiting.is_set)
    assert outcomes[0].ending is (Ending.DONE if withdraws else Ending.INTERRUPTED)
