"""The `Queue` contract, on every database."""

import datetime
import logging
import os
import pickle
import re
import signal
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Connection, create_engine, text
from sqlalchemy.orm import Session

from election import FenceGuard, StaleFence
from election.errors import StoreUnavailable
from politics.jobs import BadJob, JobLost, KeyTaken, Queue, bulk_insert
from politics.jobs.tables import JobState
from tests.integration.politics.jobs.conftest import Make
from tests.support.awkward_errors import ApiError
from tests.support.processes import python, suspend
from tests.support.queues import drained, row, taken
from tests.support.waiting import DEADLINE, until

SOON = datetime.timedelta(seconds=0.2)


@pytest.fixture
def connect(url: str, queue: Queue) -> Iterator[Callable[[], Connection]]:
    """A factory for user connections to the job database, which has a table `effects`."""
    options = {"prepare_threshold": None} if url.startswith("postgresql") else {}  # for PgBouncer
    drivers = url.partition("?")[0].replace("postgresql:", "postgresql+psycopg:").replace("mysql:", "mysql+pymysql:")
    engine = create_engine(drivers, connect_args=options)
    queue.put("creates the tables")
    drained(queue)
    with engine.begin() as connection:
        connection.execute(text("DROP TABLE IF EXISTS effects"))
        connection.execute(text("CREATE TABLE effects (job BIGINT)"))
    yield engine.connect
    engine.dispose()


def effects(connect: Callable[[], Connection]) -> int:
    with connect() as connection:
        return int(connection.execute(text("SELECT count(*) FROM effects")).scalar() or 0)


def test_jobs_are_claimed_in_fifo_order(queue: Queue) -> None:
    ids = [queue.put(1), *queue.put_many([2, 3]), queue.put(4)]
    assert ids == sorted(ids)
    assert drained(queue) == [1, 2, 3, 4]


def test_put_many_is_ordered_and_atomic_across_batches(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_insert, "BATCH_SIZE", 2)

    def broken() -> Iterator[int]:
        yield 9
        raise OSError("a bad line")

    ids = queue.put_many(iter(range(5)))
    with pytest.raises(OSError, match="a bad line"):
        queue.put_many(broken())
    for number, job in enumerate(ids):
        with taken(queue) as found:
            assert (found.id, found.data) == (job, number)
    assert queue.size() == 0


@pytest.mark.parametrize("one", ["letter", b"letter", {"to": "Ann"}])
def test_put_many_rejects_a_single_job(make: Make, one: Any) -> None:
    queue = make()
    with pytest.raises(BadJob, match=r"Use put$"):
        queue.put_many(one)
    assert queue.size() == 0


def test_higher_priority_runs_first(queue: Queue) -> None:
    for data, priority in (("low", -1), ("a", 5), ("b", 5), ("high", 9), ("none", 0)):
        queue.put(data, priority=priority)
    assert drained(queue) == ["high", "a", "b", "none", "low"]


def test_queues_in_one_database_are_independent(make: Make) -> None:
    one, other = make(), make(name="other")
    one.put(1)
    assert other.claim(0) is None
    assert drained(one) == [1]


def test_delayed_job_is_not_claimed_early(queue: Queue) -> None:
    begun = datetime.datetime.now(datetime.UTC)
    queue.put("much later", run_at=datetime.timedelta(hours=1))
    queue.put("later", run_at=begun + SOON)
    queue.put("soon", run_at=SOON / 2)
    done = set()
    for _ in range(2):
        with taken(queue) as job:
            done.add(job.data)
    assert done == {"soon", "later"}
    assert datetime.datetime.now(datetime.UTC) >= begun + SOON
    assert queue.claim(0) is None


def test_key_deduplicates_unfinished_jobs(queue: Queue) -> None:
    first = queue.put("a", key="k")
    assert queue.put("a", key="k") == first
    job = taken(queue)
    assert queue.put("a", key="k") == first
    assert job.key == "k"
    job.complete()
    second = queue.put("d", key="k", run_at=datetime.timedelta(hours=1))
    assert second > first
    assert queue.put("d", key="k", run_at=datetime.timedelta(hours=1)) == second


def test_key_of_a_job_with_other_data_is_taken(queue: Queue) -> None:
    first = queue.put({"order": 7, "step": "invoice"}, key="order-7")
    assert queue.put({"step": "invoice", "order": 7}, key="order-7") == first
    with pytest.raises(KeyTaken, match="order-7") as taken_key:
        queue.put({"order": 7, "step": "ship"}, key="order-7")
    assert pickle.loads(pickle.dumps(taken_key.value)).job == first
    assert queue.size() == 1


def test_key_of_a_job_that_is_due_at_another_time_is_taken(queue: Queue) -> None:
    hour = datetime.timedelta(hours=1)
    now = datetime.datetime.now(datetime.UTC)
    delayed = queue.put("x", key="delayed", run_at=now + hour)
    for run_at in (now + hour, (now + hour).astimezone(datetime.timezone(hour)), hour, 2 * hour):
        assert queue.put("x", key="delayed", run_at=run_at) == delayed
    for run_at in (None, hour / 2, now - hour, now + hour / 2, now + hour + datetime.timedelta(seconds=0.1)):
        with pytest.raises(KeyTaken, match="another time"):
            queue.put("x", key="delayed", run_at=run_at)
    due = queue.put("x", key="due")
    for run_at in (None, hour, -hour, now - hour):
        assert queue.put("x", key="due", run_at=run_at) == due
    with pytest.raises(KeyTaken, match="another time"):
        queue.put("x", key="due", run_at=now + hour)


def test_job_that_waits_for_a_retry_still_stands_for_its_duplicates(make: Make) -> None:
    queue = make(backoff=3600)
    first = queue.put("x", key="k")
    with taken(queue):
        raise OSError
    assert queue.put("x", key="k") == first


def test_key_of_the_calling_job_is_taken(make: Make) -> None:
    queue = make()
    first = queue.put("poll", key="k")
    errors = []
    with taken(queue):
        try:
            queue.put("poll", key="k")
        except KeyTaken as error:
            errors.append((error.job, "free_key" in str(error)))
    assert errors == [(first, True)]


def test_free_key_allows_a_duplicate_while_the_job_runs(queue: Queue) -> None:
    first = queue.put("a", key="k")
    with taken(queue) as job:
        job.free_key()
        second = queue.put("b", key="k")
        assert (second > first, queue.put("b", key="k")) == (True, second)
    with pytest.raises(JobLost):
        job.free_key()
    assert drained(queue) == ["b"]


def test_concurrent_puts_with_one_key_each_get_a_real_job(make: Make) -> None:
    queue, done = make(), list[int]()
    with ThreadPoolExecutor(4) as pool:
        puts = [pool.submit(queue.put, "x", key="k") for _ in range(60)]
        while not all(put.done() for put in puts):
            if job := queue.claim(0.1):
                with job:
                    done.append(job.id)
    done += [job.id for job in queue.flush()]
    assert sorted(done) == sorted({put.result() for put in puts})


def test_failed_job_is_retried_and_then_dead_lettered(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    queue = make(retries=2, backoff=0.01)
    number = queue.put("bad")
    attempts = []
    for _ in range(3):
        with taken(queue) as job:
            attempts.append(job.attempt)
            raise ValueError("no")
    assert attempts == [1, 2, 3]
    assert queue.claim(0.1) is None
    state, _, failures, error, _ = row(queue, number)
    assert (state, failures) == (JobState.DEAD, 3)
    assert "test_queue.py" in error
    assert "ValueError: no" in error
    assert "dead letter" in caplog.text


def test_error_with_null_and_surrogate_characters_is_stored(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        logging.getLogger("politics"), "disabled", True
    )  # the test runner cannot serialize this log line
    queue = make(retries=0)
    number = queue.put("bad")
    with taken(queue):
        raise ValueError("zero \0, half \ud800")
    assert "ValueError: zero \\0, half \\ud800" in row(queue, number)[3]


def test_error_that_cannot_be_formatted_is_stored(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging.getLogger("politics"), "disabled", True)  # the test runner cannot format it either
    queue = make(retries=0)
    number = queue.put("bad")
    with taken(queue):
        raise ApiError("declined")
    assert re.search("ApiError.*declined", row(queue, number)[3])


def test_backoff_grows(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    queue = make(backoff=0.2)
    queue.put("bad")
    begun = []
    for _ in range(3):
        with taken(queue):
            begun.append(time.monotonic())
            raise ValueError("no")
    assert begun[1] - begun[0] >= 0.1
    assert begun[2] - begun[1] >= 0.2
    pauses = [float(seconds) for seconds in re.findall(r"retried in (\S+) s", caplog.text)]
    assert 0.1 <= pauses[0] <= 0.2 <= pauses[1] <= 0.4


def test_lease_is_renewed_while_the_job_runs(make: Make) -> None:
    one, other = make(lease=3.0), make(lease=3.0)
    one.put("long")
    with taken(one) as job:
        assert other.claim(3.5) is None
        assert job.remaining() > 0
    assert other.claim(0) is None


def test_dropped_job_is_redelivered(queue: Queue) -> None:
    queue.put("dropped")
    assert taken(queue).attempt == 1
    assert taken(queue).attempt == 2


def test_ctrl_c_releases_the_job_without_a_failure(queue: Queue) -> None:
    number = queue.put("stopped")
    with pytest.raises(KeyboardInterrupt), taken(queue):
        raise KeyboardInterrupt
    job = queue.claim(0)
    assert job
    assert job.attempt == 2
    assert row(queue, number).failures == 0


def test_system_exit_counts_as_a_failure(make: Make) -> None:
    queue = make(retries=0)
    number = queue.put("poison")
    with pytest.raises(SystemExit), taken(queue):
        raise SystemExit(3)
    assert row(queue, number).state == JobState.DEAD


def test_job_of_a_killed_worker_is_redelivered(queue: Queue, url: str) -> None:
    queue.put("survivor")
    code = f"from politics.jobs import Queue; job = Queue({url!r}, {queue.name!r}, 0.5).claim(); print('mine'); input()"
    with python(code) as worker:
        worker.line("mine")
        worker.kill()
        job = taken(queue)
    assert (job.data, job.attempt) == ("survivor", 2)


def test_job_that_kills_its_workers_is_dead_lettered(make: Make, url: str) -> None:
    queue = make(lease=0.3, retries=1)
    number = queue.put("poison")
    code = f"""
import os
from politics.jobs import Queue
with Queue({url!r}, {queue.name!r}, 0.3).claim(): os.kill(os.getpid(), 9)"""
    for _ in range(2):
        with python(code) as worker:
            worker.result()
    until(lambda: queue.claim(0) or row(queue, number).state == JobState.DEAD)
    assert "worker has died" in row(queue, number).error


def test_frozen_worker_cannot_complete_a_reassigned_job(queue: Queue, url: str) -> None:
    number = queue.put("x")
    code = f"""
import signal
from politics.jobs import JobLost, Queue
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
job = Queue({url!r}, {queue.name!r}, 0.5).claim()
print("mine")
signal.sigwait([signal.SIGUSR1])
try: job.complete()
except JobLost as error: print("lost:", error)"""
    with python(code) as worker:
        worker.line("mine")
        suspend(worker.popen)
        with taken(queue) as job:
            assert job.attempt == 2
            worker.popen.send_signal(signal.SIGUSR1)
            worker.popen.send_signal(signal.SIGCONT)
            worker.line("lost: <job")
            assert row(queue, number).state == JobState.RUNNING
    assert row(queue, number).state == JobState.DONE


def test_side_effects_commit_atomically_with_the_job(queue: Queue, connect: Callable[[], Connection]) -> None:
    number = queue.put("x")
    with taken(queue) as job, connect() as connection, connection.begin():
        connection.execute(text("INSERT INTO effects VALUES (1)"))
        job.complete(on=connection)
        raise ValueError("too bad")
    assert (effects(connect), row(queue, number).failures) == (0, 1)
    with taken(queue) as job, connect() as connection, connection.begin():
        connection.execute(text("INSERT INTO effects VALUES (1)"))
        job.complete("done", on=connection)
    assert (effects(connect), row(queue, number).state, row(queue, number).result) == (1, JobState.DONE, '"done"')


def test_fence_guard_commits_atomically_with_the_side_effect(connect: Callable[[], Connection]) -> None:
    guard = FenceGuard(uuid.uuid4().hex)
    with connect() as connection:
        guard.prepare(connection)
    for fence, committed in ((7, True), (9, False), (8, True)):
        with connect() as connection, connection.begin() as transaction:
            guard.check(connection, fence)
            connection.execute(text("INSERT INTO effects VALUES (1)"))
            if not committed:
                transaction.rollback()
    assert effects(connect) == 2
    with connect() as connection, connection.begin(), pytest.raises(StaleFence, match="fence 7"):
        guard.check(connection, 7)


def test_error_after_complete_rolls_back_the_enclosing_transaction(
    queue: Queue, connect: Callable[[], Connection]
) -> None:
    number = queue.put("x")

    def work() -> None:
        with connect() as connection, connection.begin(), taken(queue) as job:
            job.complete(on=connection)
            raise ValueError("too bad")

    with pytest.raises(ValueError, match="too bad"):
        work()
    assert taken(queue).id == number


def test_error_after_the_transaction_has_committed_is_logged(
    queue: Queue, connect: Callable[[], Connection], caplog: pytest.LogCaptureFixture
) -> None:
    number = queue.put("x")
    with taken(queue) as job:
        with connect() as connection, connection.begin():
            job.complete(on=connection)
        raise ValueError("the receipt was not sent")
    assert row(queue, number).state == JobState.DONE
    assert "the receipt was not sent" in caplog.text
    assert "run again" not in caplog.text


def test_lost_job_rolls_back_its_side_effects(queue: Queue, connect: Callable[[], Connection]) -> None:
    queue.put("x")
    job = taken(queue)
    job._renewer.remove(job._job_lease)  # as if this process had been frozen
    other = taken(queue)

    def work() -> None:
        with connect() as connection, connection.begin():
            connection.execute(text("INSERT INTO effects VALUES (1)"))
            job.complete(on=connection)

    with pytest.raises(JobLost):
        work()
    assert effects(connect) == 0
    assert other.attempt == 2


def test_put_joins_the_users_transaction(queue: Queue, connect: Callable[[], Connection]) -> None:
    with connect() as connection:
        with connection.begin():
            queue.put("kept", on=connection)
            queue.put_many(["kept, too"], on=connection)
        with connection.begin() as transaction:
            queue.put("undone", on=connection)
            transaction.rollback()
        with Session(connection) as session:
            queue.put("by a session", on=session.connection())
            session.commit()
    assert drained(queue) == ["kept", "kept, too", "by a session"]


def test_put_in_another_process_wakes_a_waiting_claim(queue: Queue, url: str) -> None:
    code = f"from politics.jobs import Queue; input; Queue({url!r}, {queue.name!r}).put('news')"
    queue = Queue(url, queue.name)
    with queue, ThreadPoolExecutor() as pool:
        waiting = pool.submit(taken, queue)
        until(lambda: queue._process.get().notifier._listening)
        with python(code):
            assert waiting.result().data == "news"


def test_paused_queue_yields_no_jobs(queue: Queue) -> None:
    queue.put("x")
    paused = "INSERT INTO politics_queues VALUES ('{}', {})"
    queue._database.run(text(paused.format(queue.name, "true")))
    assert queue.claim(0.1) is None
    queue._database.run(text(f"UPDATE politics_queues SET paused = false WHERE name = '{queue.name}'"))
    assert drained(queue) == ["x"]


def test_nonblocking_claim_starts_no_thread(make: Make) -> None:
    queue, before = make(), set(threading.enumerate())
    assert queue.claim(0) is None
    assert set(threading.enumerate()) <= before


def test_close_stops_threads_and_wakes_waiting_claims(make: Make) -> None:
    queue, before = make(), set(threading.enumerate())
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(queue.claim)
        until(lambda: queue._process.get().notifier._listening)
        queue.close()
        assert waiting.result(DEADLINE) is None
    assert set(threading.enumerate()) <= before
    queue.put("again")
    assert drained(queue) == ["again"]


def test_threads_can_share_a_queue(make: Make) -> None:
    queue, done = make(), list[Any]()

    def work(_: int) -> None:
        while len(done) < 100:
            if job := queue.claim(0.3):
                with job:
                    done.append(job.data)

    with ThreadPoolExecutor(8) as pool:
        workers = pool.map(work, range(4))
        list(pool.map(queue.put, range(100)))
        list(workers)
    assert sorted(done) == list(range(100))


def test_forked_child_can_use_the_queue(make: Make) -> None:
    queue = make()
    queue.put("by the parent")
    job = taken(queue)
    if (child := os.fork()) == 0:
        status = 1
        try:
            with job:  # must not complete the parent's job
                queue.put("by the child")
                status = 0
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    with job:
        queue.put("by the parent again")
    assert drained(queue) == ["by the child", "by the parent again"]


def test_outcome_is_recorded_once_when_the_response_is_lost(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    caplog.set_level(logging.WARNING)
    real, failed_once = queue._database.run, list[Any]()

    def run(statement: Any, *args: Any, **options: Any) -> Any:
        found = real(statement, *args, **options)
        if statement in ends and statement not in failed_once:
            failed_once.append(statement)
            raise StoreUnavailable("the answer was lost")
        return found

    queue.keep = 0
    table = queue._process.get().table
    ends = [table._complete, table._delete, table._fail]
    numbers = queue.put_many(["good", "gone", "bad"])
    monkeypatch.setattr(queue._database, "run", run)
    for keep, error in ((60.0, None), (0.0, None), (60.0, ValueError("bad"))):
        with taken(queue) as job:
            job.keep = keep
            if error:
                raise error
    assert failed_once == ends
    assert "could not be recorded" not in caplog.text
    assert row(queue, numbers[0]).state == JobState.DONE
    assert row(queue, numbers[1]) is None
    assert row(queue, numbers[2]).failures == 1


def test_error_after_complete_is_only_logged(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    number = queue.put("x")
    with taken(queue) as job:
        job.complete()
        raise ValueError("late")
    assert row(queue, number).state == JobState.DONE
    assert "late" in caplog.text


@pytest.mark.parametrize(
    ("put", "message"),
    [
        ({"data": object()}, "Cannot serialize"),
        ({"data": float("nan")}, "Cannot serialize"),
        ({"data": "x" * (1 << 20)}, "at most 1048576"),
        ({"data": "東" * 350_000}, "1050002 bytes"),
        ({"data": 1, "run_at": datetime.datetime(2030, 1, 1)}, "needs a timezone"),
        ({"data": 1, "run_at": 5}, "must be a datetime"),
        ({"data": 1, "key": ""}, "must be a string"),
        ({"data": 1, "key": "\0"}, "must be a string"),
        ({"data": 1, "priority": 1 << 40}, "32-bit"),
    ],
)
def test_invalid_job_is_rejected(make: Make, put: dict[str, Any], message: str) -> None:
    queue = make()
    with pytest.raises(BadJob, match=message):
        queue.put(**put)
    assert queue.claim(0) is None


def test_malformed_row_is_dead_lettered(queue: Queue) -> None:
    bad = queue.put("x")
    queue._database.run(text(f"UPDATE politics_jobs SET data = 'no json' WHERE id = {bad}"))
    queue.put("good")
    assert drained(queue) == ["good"]
    assert "cannot be read" in row(queue, bad).error


def test_path_may_contain_a_hash_sign(tmp_path: Path) -> None:
    (tmp_path / "C#").mkdir()
    with Queue(f"sqlite:///{tmp_path}/C#/jobs.db") as queue:
        queue.put("here")
    assert (tmp_path / "C#" / "jobs.db").exists()


def test_wal_stays_small_under_constant_writes(tmp_path: Path) -> None:

    def put(_: int) -> int:
        with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
            for _ in range(50):
                queue.put("x" * 100_000)
            return (tmp_path / "jobs.db-wal").stat().st_size

    with ThreadPoolExecutor(4) as pool:
        assert max(pool.map(put, range(4))) < 10_000_000
