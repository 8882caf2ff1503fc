"""A healthy worker keeps a job whose row other transactions lock."""

import contextlib
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace

import pytest
from sqlalchemy import text

from politics.jobs import Jobs, KeyTaken
from politics.jobs.admin import JobAdmin
from politics.jobs.skipped_renewals import SkippedRenewal, renew_when_unlocked, wait_in_turns
from politics.jobs.tasks import crew
from tests.integration.politics.jobs.conftest import ON_MYSQL, ON_POSTGRESQL, THROUGH_PGBOUNCER
from tests.support.queues import drained, taken, term, users_engine
from tests.support.waiting import STEADY_TTL, until

REQUEST_SECONDS = 0.1


@pytest.fixture(params=[ON_POSTGRESQL, THROUGH_PGBOUNCER, ON_MYSQL])
def url(request):
    return request.getfixturevalue(request.param).url


def lock(connection, job):
    connection.execute(text(f"SELECT 1 FROM politics_jobs WHERE id = {job.id} FOR UPDATE"))


def expiry(queue, job):
    return queue._database.run(text(f"SELECT until FROM politics_jobs WHERE id = {job.id}"))[0][0]


def wait_for_renewal(queue, job):
    before = expiry(queue, job)
    until(lambda: expiry(queue, job) > before, seconds=4 * STEADY_TTL)


@contextlib.contextmanager
def locked_without_a_gap(url, job):
    """Run requests that wait in line for the job's row."""
    stop = threading.Event()
    served = []

    def serve_requests():
        with users_engine(url).connect() as connection:
            while not stop.is_set():
                with connection.begin():
                    lock(connection, job)
                    stop.wait(REQUEST_SECONDS)
                served.append(True)

    with ThreadPoolExecutor(3) as pool:
        threads = [pool.submit(serve_requests) for _ in range(3)]
        try:
            until(lambda: len(served) > 3)
            yield
        finally:
            stop.set()
    for thread in threads:
        thread.result()


def test_busy_row_and_free_row_are_renewed_beside_one_that_stays_locked(make, url):
    queue = make(lease=STEADY_TTL)
    for key in ("locked", "busy", "free"):
        queue.put(key, key=key)
    locked, busy, free = taken(queue), taken(queue), taken(queue)
    with users_engine(url).begin() as connection:
        lock(connection, locked)
        with locked_without_a_gap(url, busy):
            for job in (busy, free, busy):
                wait_for_renewal(queue, job)
            until(busy.remaining)
        until(lambda: not locked.remaining())
    until(locked.remaining)


@pytest.mark.parametrize("url", [ON_MYSQL], indirect=True)
def test_parent_process_renews_a_busy_row(make, url, monkeypatch):
    queue = make(lease=600)  # its own renewer stays asleep, like that of a child in a long C call
    queue.put("busy", key="busy")
    job = taken(queue)
    jobs = SimpleNamespace(lease=STEADY_TTL, database=queue._database)
    children = SimpleNamespace(pids=[os.getpid()])
    stop = threading.Event()

    def sleep(seconds):
        if stop.wait(seconds):
            raise InterruptedError

    monkeypatch.setattr(crew, "time", SimpleNamespace(sleep=sleep, monotonic=time.monotonic))
    with locked_without_a_gap(url, job), ThreadPoolExecutor(1) as pool:
        pool.submit(crew._renew_child_leases, jobs, [queue.name], children)
        try:
            wait_for_renewal(queue, job)
        finally:
            stop.set()


def test_waiting_ends_when_the_lease_is_lost(make, url):
    queue = make(lease=600)
    queue.put("x")
    job = taken(queue)
    database = queue._database
    with users_engine(url).begin() as connection:
        lock(connection, job)
        assert renew_when_unlocked(database, (job.id, job.attempt), 0.05) is SkippedRenewal.STILL_LOCKED
    assert renew_when_unlocked(database, (job.id, job.attempt), 5) is SkippedRenewal.RENEWED
    assert renew_when_unlocked(database, (job.id, job.attempt - 1), 5) is SkippedRenewal.LOST

    JobAdmin(database).cancel(job.id)
    renewer = queue._process.get().renewer
    results = []

    def renew(attempt, seconds):
        results.append(renewer._renew_skipped(attempt, seconds))
        return results[-1]

    wait_in_turns([(job.id, job.attempt)], renew, 30)
    assert results[-1] is SkippedRenewal.LOST
    assert results.count(SkippedRenewal.LOST) == 1
    assert job.remaining() == 0


@pytest.mark.parametrize("locked_index", range(3))
def test_renewal_tells_locked_canceled_and_free_rows_apart(make, url, locked_index):
    queue = make(lease=600)
    queue.put_many(range(3))
    running = [taken(queue) for _ in range(3)]
    held = [(job.id, job.attempt) for job in running]
    locked = running.pop(locked_index)
    canceled, free = running
    JobAdmin(queue._database).cancel(canceled.id)
    with users_engine(url).begin() as connection:
        lock(connection, locked)
        assert queue._job_table().renew(held) == ({(free.id, 1)}, {(canceled.id, 1)})
        assert queue._job_table().renew([(locked.id, 1)]) == (set(), set())


@pytest.mark.parametrize("url", [ON_MYSQL], indirect=True)
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_duplicate_in_an_open_transaction_does_not_hold_up_a_renewal(make, url, isolation):
    """With REPEATABLE READ, the transaction's snapshot predates the job."""
    queue = make(lease=600)
    queue.put("earlier", run_at=timedelta(days=1))
    with users_engine(url).connect().execution_options(isolation_level=isolation) as connection:
        connection.execute(text("SELECT * FROM politics_jobs_about"))
        queue.put("encode", key="video")
        job = taken(queue)
        assert queue.put("encode", key="video", on=connection) == job.id
        with pytest.raises(KeyTaken):
            queue.put("delete", key="video", on=connection)
        assert queue._job_table().renew([(job.id, 1)]) == ({(job.id, 1)}, set())


@pytest.mark.parametrize("url", [ON_MYSQL], indirect=True)
def test_duplicate_does_not_wait_for_a_running_job_that_another_transaction_has_locked(make, url):
    queue = make(lease=600)
    queue.put("encode", key="video")
    job = taken(queue)
    with users_engine(url).begin() as other, users_engine(url).begin() as connection:
        lock(other, job)
        assert queue.put("encode", key="video", on=connection) == job.id


@pytest.mark.parametrize("keep", [0, 600])
def test_transaction_that_completes_a_job_can_reuse_its_key(make, url, keep):
    queue = make(lease=600, keep=keep)
    queue.put("sync", key="account")
    job = taken(queue)
    with users_engine(url).begin() as connection:
        job.complete(on=connection)
        assert queue.put("sync", key="account", on=connection) != job.id
    assert drained(queue) == ["sync"]


@pytest.mark.parametrize("url", [ON_MYSQL], indirect=True)
def test_keyed_call_of_a_tick_needs_only_one_connection(queue, url):
    separator = "&" if "?" in url else "?"
    with contextlib.closing(Jobs(f"{url}{separator}connections=1")) as jobs:
        bill = jobs.task(name="bill", queue=queue.name)(lambda: None)
        assert bill.later(key="bill", once=term(1, queue.name)).id == jobs.find("bill", queue.name).id
