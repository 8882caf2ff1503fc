"""Job status, progress and dead-letter notifications."""

import contextlib
import pickle
import threading
import uuid
from datetime import timedelta
from pathlib import Path
from typing import Any, cast

import pytest

from politics.jobs import BadJob, DeadLetter, JobLost, Jobs, JobWorker, NoResult, Queue, current_job
from tests.integration.politics.jobs.conftest import Make
from tests.support.processes import python
from tests.support.queues import taken
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.nightly

SHOP = Jobs("sqlite:///shop.db")
SHOP.task(len)


@pytest.fixture
def letters() -> list[DeadLetter]:
    return []


def test_status_follows_the_job_lifecycle(make: Make) -> None:
    queue = make(retries=1, backoff=0.0)
    number = queue.put("x", key="k")
    assert (queue.find("k"), queue.find("other")) == (number, None)
    assert queue.status(number) == ("waiting", None, None)
    with taken(queue) as job:
        job.report("generating 40 %")
        assert queue.status(number) == ("running", "generating 40 %", None)
        raise ValueError("no stamps\nDETAIL: none")
    assert queue.status(number) == ("failed", "generating 40 %", "ValueError: no stamps")
    with taken(queue) as job:
        assert queue.status(number) == ("running", None, "ValueError: no stamps")
    assert queue.status(number) == ("done", None, None)
    assert queue.find("k") == number
    with pytest.raises(JobLost):
        job.report("late")
    with taken_as_bad(queue):
        raise BadJob("no such address")
    assert queue.status(number + 1) == ("dead", None, "politics.jobs.errors.BadJob: no such address")
    assert queue.status(number + 2).state == "gone"


def test_status_accepts_an_untrusted_id_string(make: Make) -> None:
    queue = make()
    number: Any = str(queue.put("x"))
    assert (queue.status(number).state, queue.status(10**30).state) == ("waiting", "gone")
    with pytest.raises(ValueError, match="abc"):
        queue.status(cast("Any", "abc"))


def taken_as_bad(queue: Queue) -> object:
    """Enqueue a job and claim it."""
    queue.put("bad")
    return taken(queue)


def test_sizes_covers_all_queues(make: Make) -> None:
    one, other = make(), make(name=f"other {uuid.uuid4().hex}")
    one.put_many([1, 2])
    other.put(1)
    sizes = one.sizes()
    assert (sizes[one.name], sizes[other.name]) == (2, 1)


def test_on_dead_is_called_after_the_last_attempt_and_may_raise(make: Make, letters: list[DeadLetter]) -> None:

    def tell(letter: DeadLetter) -> None:
        letters.append(letter)
        raise ValueError("the tracker is down")

    queue = make(retries=1, backoff=0.0, on_dead=tell)
    number = queue.put({"to": "Ann"})
    for _ in range(2):
        assert letters == []
        with taken(queue):
            raise (error := ValueError("no stamps"))
    assert letters == [(number, queue.name, {"to": "Ann"}, 2, error)]


def test_on_dead_is_called_when_the_worker_dies(
    make: Make, url: str, letters: list[DeadLetter], caplog: pytest.LogCaptureFixture
) -> None:
    queue = make(lease=0.3, retries=0, on_dead=letters.append)
    number = queue.put("poison")
    code = f"""
import os
from politics.jobs import Queue
with Queue({url!r}, {queue.name!r}, 0.3).claim(): os.kill(os.getpid(), 9)"""
    with python(code) as worker:
        worker.result()
    until(lambda: queue.claim(0) or letters, "the end of the hold")
    assert (letters[0].id, letters[0].data, type(letters[0].error)) == (number, "poison", JobLost)
    message = f"job {number} failed on attempt 1 and is now a dead letter: its worker has died"
    assert message in caplog.text
    assert f":{worker.popen.pid}\n" in caplog.text


def test_on_dead_may_claim_from_inside_a_claim(make: Make, url: str) -> None:
    claimed_by_hook = []
    queue = make(lease=0.3, retries=0, on_dead=lambda letter: claimed_by_hook.append(queue.claim(0)))
    queue.put("poison")
    code = f"""
import os
from politics.jobs import Queue
with Queue({url!r}, {queue.name!r}, 0.3).claim(): os.kill(os.getpid(), 9)"""
    with python(code) as worker:
        worker.result()
    until(lambda: queue.claim(0) or claimed_by_hook, "the end of the hold")
    assert claimed_by_hook == [None]


def test_flush_yields_each_existing_job_once(make: Make) -> None:
    queue, seen = make(backoff=0.0), list[int]()
    queue.put_many([1, 2, 3])
    for job in queue.flush():
        seen.append(job.data)
        queue.put(4, priority=1)
        if job.data == 1:
            job.release()
        else:
            with job:
                raise ValueError("no")
    assert seen == [1, 2, 3]
    assert queue.size() == 6


def test_receipt_reports_progress(tmp_path: Path) -> None:
    go = threading.Event()
    jobs = Jobs(f"sqlite:///{tmp_path}/jobs.db")

    @jobs.task
    def generate() -> None:
        current_job().report("generating 40 %")
        go.wait(DEADLINE)

    receipt = generate.later(key="report")
    assert jobs.sizes() == {"default": 1}
    found = jobs.find("report")
    assert found
    with JobWorker(jobs):
        until(lambda: found.status().progress == "generating 40 %")
        assert pickle.loads(pickle.dumps(receipt)).status().state == "running"
        go.set()
        receipt.result(DEADLINE)
    assert receipt.status().state == "done"
    assert jobs.find("other") is None


def test_receipt_cancels_only_a_job_that_is_waiting(url: str) -> None:
    with contextlib.closing(Jobs(url)) as jobs:
        name = f"test {uuid.uuid4().hex}"
        task = jobs.task(name="echo", queue=name)(lambda: 7)
        waiting = task.later(key="k")
        delayed = task.later(run_at=timedelta(hours=1))
        assert (waiting.cancel(), delayed.cancel()) == (True, True)
        assert not waiting.cancel()
        with pytest.raises(NoResult, match="canceled"):
            waiting.result(0)
        started = task.later(key="k")
        with taken(jobs.queue(name)) as job:
            was_canceled = started.cancel()
        assert (job.id, was_canceled) == (started.id, False)
        assert not started.cancel()
        assert started.status().state == "done"
        assert not jobs.receipt(10**30).cancel()


def test_async_task_that_enqueues_itself_is_told_to_free_its_key(tmp_path: Path) -> None:
    jobs = Jobs(f"sqlite:///{tmp_path}/jobs.db")

    @jobs.task
    async def poll() -> None:
        poll.later(key="poll")

    with JobWorker(jobs), pytest.raises(NoResult, match="free_key"):
        poll.later(key="poll").result(DEADLINE)


def test_jobs_are_pickled_by_name() -> None:
    assert pickle.loads(pickle.dumps(SHOP)) is SHOP
    assert pickle.loads(pickle.dumps(JobWorker(SHOP))).jobs is SHOP
    with pytest.raises(TypeError, match="module-level"):
        pickle.dumps(Jobs("sqlite:///shop.db"))


def test_misspelled_queue_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    jobs = Jobs(f"sqlite:///{tmp_path}/jobs.db")
    jobs.task(name="echo")(lambda: 7)
    for name in ("mail", "default", "mial"):
        jobs.queue(name).put(7)
    with JobWorker(jobs, ["defualt", "default"]):
        until(lambda: "no task uses the queue 'defualt'; tasks use: default" in caplog.text)
        until(lambda: "does not serve: mail, mial" in caplog.text)
