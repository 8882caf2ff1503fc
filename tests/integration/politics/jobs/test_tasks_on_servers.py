"""Tasks, results and scheduled calls on every database."""

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import politics.jobs.job
import politics.jobs.tasks.worker
from election import StaleFence
from politics.jobs import Jobs, JobWorker, NoResult, current_job
from politics.jobs.admin import JobAdmin
from politics.jobs.tables import JobState
from tests.support.queues import taken, term
from tests.support.waiting import DEADLINE, until


@pytest.fixture
def jobs(empty: str) -> Iterator[Jobs]:
    with contextlib.closing(Jobs(empty)) as made:
        yield made


def test_results_subtasks_and_dead_letters(jobs: Jobs, monkeypatch: pytest.MonkeyPatch) -> None:

    @jobs.task(retries=1, backoff=0.01)
    def second_time(by: int) -> float:
        return 7 / by if current_job().attempt == 1 else 8 / by

    @jobs.task
    def wait(by: int) -> float:
        return float(second_time.later(by).result(DEADLINE))

    with JobWorker(jobs, concurrency=1):
        assert second_time.later(7, key="a").result(DEADLINE) == 1
        assert wait.later(7).result(DEADLINE) == 1
        with pytest.raises(NoResult, match="division by zero"):
            second_time.later(0).result(DEADLINE)
        monkeypatch.setattr(
            politics.jobs.tasks.worker, "MAX_UNKNOWN_TASK_ATTEMPTS", 3
        )  # give up on an unknown task quickly
        jobs.queue("default").backoff = 0.01
        with pytest.raises(NoResult, match="Unknown task 'encode'"):
            jobs.receipt(jobs.queue("default").put({"task": "encode"})).result(DEADLINE)


def test_deferral_of_an_outdated_call_grows_although_its_task_has_no_backoff(jobs):
    jobs.task(name="mail", backoff=0)(lambda customer: None)
    queue = jobs.queue("default")
    job = queue.put({"task": "mail", "args": ["Ann", "de"]})
    admin = JobAdmin(jobs.database)
    for _ in range(20):  # as if workers had deferred it that often
        taken(queue).release()
    with JobWorker(jobs):
        until(lambda: admin.show(job).error, "a deferral")
    deferred = admin.show(job)
    assert (deferred.state, deferred.attempt) == (JobState.LATER, 21)
    assert deferred.seconds > 120


def test_outdated_calls_do_not_hold_up_a_task_that_has_no_backoff(jobs, monkeypatch):
    monkeypatch.setattr(politics.jobs.job, "DEFER_SECONDS", 3600.0)
    mail = jobs.task(name="mail", backoff=0)(lambda customer, language: language)
    jobs.queue("default").put({"task": "mail", "args": ["Ann"]})
    with JobWorker(jobs, concurrency=1):
        assert mail.later("Bob", "en").result(DEADLINE) == "en"


def test_concurrent_calls_for_one_tick_are_enqueued_once(jobs: Jobs) -> None:
    with ThreadPoolExecutor(8) as pool:
        bill = jobs.task(name="bill")(lambda number: None)
        for tick in (1000, 2000):
            put = list(pool.map(lambda number, tick=tick: bill.later(number % 5, once=term(tick)).id, range(40)))
            assert len(set(put)) == 5
        with pytest.raises(StaleFence):
            bill.later(1, once=term(1000))
        assert sorted(job.data["args"][0] for job in jobs.queue("default").flush()) == [0, 0, 1, 1, 2, 2, 3, 3, 4, 4]


def test_failures_are_the_dead_letters_that_were_not_canceled(jobs):
    queue = jobs.queue("default")
    queue.retries = 0
    admin = JobAdmin(jobs.database)
    _older, newer, canceled = (queue.put(name) for name in ("Ann", "Bob", "Cy"))
    assert admin.cancel(canceled)
    for _ in range(2):
        with taken(queue):
            raise ValueError("no stamps")
    count, latest = admin.failures("default", 1)
    assert (count, [job.id for job in latest]) == (2, [newer])
    assert sum(admin.retry_dead("default")) == 2
    assert admin.failures("default", 1) == (0, [])
