"""Data stored by earlier releases opens intact."""

import contextlib
import dataclasses
import itertools
import queue
import sqlite3
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery

from election import (
    Candidate,
    Event,
    FenceGuard,
    LeasePolicy,
    Lock,
    ReadWriteLock,
    Semaphore,
    StaleFence,
    look,
    open_register,
)
from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker, feed, items, lines
from politics.integrations.apscheduler import run_on_leader
from politics.integrations.celery import LeaderScheduler
from politics.jobs import Jobs, JobWorker, NoResult, Queue
from tests.released import RELEASED, releases_from
from tests.support.commands import politics
from tests.support.feeds import drained
from tests.support.samples import TTL, record_of
from tests.support.waiting import DEADLINE, until

every_release = pytest.mark.parametrize("samples", RELEASED, indirect=True)


class Run(NamedTuple):
    iteration: int
    takeover: bool
    fence: int


def first_run(store: str, group: str, **options: Any) -> Run:
    """Start a worker, and return the term of its first run."""
    runs = queue.SimpleQueue[Run]()
    with contextlib.closing(open_register(store)) as register:
        worker = TokenWorker(group=group, lease_ttl=TTL, store=register, announce=False, **options)
        worker.start(lambda term: runs.put(Run(term.iteration, term.takeover, term.fence)))
        try:
            return runs.get(timeout=DEADLINE)
        finally:
            worker.stop()


@every_release
def test_finished_iteration_is_not_rerun(store: str) -> None:
    before = record_of(store, "done")
    run = first_run(store, "done", iteration_length=2.0, on_failover="skip")
    assert (run.iteration, run.takeover, run.fence > before.fence) == (2, False, True)


@every_release
def test_interrupted_iteration_is_rerun_as_a_takeover(store: str) -> None:
    before = record_of(store, "interrupted")
    run = first_run(store, "interrupted", iteration_length=2.0)
    assert (run.iteration, run.takeover, run.fence > before.fence) == (1, True, True)


@every_release
def test_fence_guard_rejects_tokens_below_the_stored_one(samples: Path) -> None:
    guard, largest = FenceGuard("ledger"), 1764000000000
    with contextlib.closing(sqlite3.connect(samples / "fences.db")) as connection:
        guard.prepare(connection)
        for fence in (largest - 1, largest, largest + 1):
            with pytest.raises(StaleFence) if fence < largest else contextlib.nullcontext():
                guard.check(connection, fence)
            with (
                pytest.raises(StaleFence) if fence < largest else contextlib.nullcontext(),
                guard.locked(samples, fence),
            ):
                pass


def test_once_per_skips_the_command_until_90_percent_of_the_period(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    ran = record_of(store, "once").at_ms
    for day, status in ((24, 77), (27, 0)):
        monkeypatch.setattr("politics.cli.lock.wall_ms", lambda day=day: ran + day * 86_400_000)
        assert politics("lock", "once", "--once-per", "28d", "--store", store, "--", "true").status == status


@pytest.mark.parametrize(
    ("samples", "name"),
    [(RELEASED[0], "backup"), *itertools.product(releases_from("0.2.0"), ("lock", "once", "price list"))],
    indirect=["samples"],
)
def test_released_or_abandoned_lock_is_acquired_with_a_larger_fence(store: str, name: str) -> None:
    before = record_of(store, name)
    lock = Lock(name, store=store, ttl=TTL)
    if name == "price list":
        lock = ReadWriteLock(name, store=store, ttl=TTL).write
    with lock.acquire(DEADLINE) as term:
        assert (term.name, term.fence > before.fence) == (name, True)


def test_abandoned_permit_is_acquired_with_a_larger_fence(store: str) -> None:
    with contextlib.closing(open_register(store)) as register:
        (name,) = (name for name in ("permits/0", "permits/1") if look(register, name))  # chosen at random
    before, permits = record_of(store, name), Semaphore("permits", 2, store=store, ttl=TTL)
    with permits.acquire(DEADLINE) as one, permits.acquire(DEADLINE) as two:
        assert {one.name: one.fence, two.name: two.fence}[name] > before.fence


def test_paused_group_stays_paused_until_resumed(store: str) -> None:
    events, runs = queue.SimpleQueue[Event](), queue.SimpleQueue[int]()
    options: Any = {"iteration_length": 0.5, "lease_ttl": TTL, "store": store, "announce": False}
    worker = TokenWorker(group="paused", on_event=events.put, **options)
    worker.start(lambda term: runs.put(term.iteration))
    try:
        until(lambda: events.get(timeout=DEADLINE).fields.get("reason") == "the group is paused")
        assert runs.empty()
        assert politics("resume", "paused", "--store", store).status == 0
        assert runs.get(timeout=DEADLINE) > 2
    finally:
        worker.stop()


def test_pending_trigger_runs_although_no_tick_is_due(store: str) -> None:
    assert first_run(store, "triggered", schedule="0 0 29 2 *", catch_up="skip")


def test_resign_request_for_a_dead_leader_does_not_affect_its_successor(store: str) -> None:
    assert record_of(store, "asked").asked
    with (
        contextlib.closing(open_register(store)) as register,
        Candidate(register, "asked", LeasePolicy(TTL)).campaign(DEADLINE) as term,
    ):
        term.renew()
        assert not term.lost.is_set()


@pytest.mark.parametrize(("catch_up", "seconds_later"), [("all", 1), ("latest", 3)])
def test_scheduler_catches_up_from_the_last_tick(
    store: str, catch_up: Any, seconds_later: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Three ticks were missed. The wall clock stands still, so that no other becomes due while the scheduler starts."""
    last_ms = record_of(store, "shop/bill").note["tick"]
    monkeypatch.setattr("politics.worker.agenda.wall_ms", lambda: last_ms + 3_500)
    runs = queue.SimpleQueue[Term]()
    shop = Scheduler("shop", lease_ttl=TTL, store=store)
    shop.every(1, name="bill", catch_up=catch_up)(runs.put)
    with shop:
        term = runs.get(timeout=DEADLINE)
    assert term.tick == datetime.fromtimestamp(last_ms / 1000 + seconds_later, UTC)


def test_feed_resumes_at_the_first_unfinished_line(store: str, samples: Path) -> None:
    options: Any = {"store": store, "lease_ttl": TTL}
    with feed("clicks", lines(samples / "clicks.txt", 1), **options):
        found = [line for some in drained(items("clicks", **options)) for line in some]
    assert found == [f"click {number}" for number in range(8, 20)]


def test_interrupted_iteration_assigns_only_unfinished_buckets(store: str) -> None:
    done = queue.SimpleQueue[tuple[int, int]]()

    class Analyzer(StaticQueueWorker):
        def perform(self, bucket: int, term: Term) -> None:
            done.put((term.iteration, bucket))

    instance = Analyzer(group="buckets", buckets=6, iteration_length=2.0, lease_ttl=TTL, store=store, announce=False)
    with instance:
        assert [done.get(timeout=DEADLINE) for _ in range(4)] == [(1, 3), (1, 4), (1, 5), (2, 0)]


def test_all_shards_are_taken_over(store: str) -> None:

    class Letters(ShardWorker):
        def perform(self, shard: int, term: Term) -> None:
            term.lost.wait()

    with Letters(group="letters", shards=3, lease_ttl=TTL, store=store, announce=False) as worker:
        until(lambda: worker.owned == (0, 1, 2))


def test_celery_beat_catches_up_and_keeps_its_phase(store: str) -> None:
    since, started_at, ticks = record_of(store, "shop.beat").note["since_us"], time.time(), list[float]()
    app = Celery("shop", broker="memory://")
    schedule = {"bill": {"task": "bill", "schedule": 1.0}}
    app.conf.update(politics_store=store, politics_lease_ttl=TTL, beat_schedule=schedule, task_default_queue="released")
    scheduler = LeaderScheduler(app)
    with contextlib.closing(scheduler), app.connection() as connection, connection.SimpleQueue("released") as tasks:

        def in_rhythm() -> bool:
            scheduler.tick()
            while tasks.qsize():
                ticks.append(datetime.fromisoformat(tasks.get().headers["politics_tick"]).timestamp())
            return any(round(tick * 1e6) % 1_000_000 == since % 1_000_000 for tick in ticks)

        until(in_rhythm)
    assert ticks[0] < started_at


def test_apscheduler_runs_only_jobs_due_since_the_last_submission(store: str) -> None:
    submitted = datetime.fromtimestamp(record_of(store, "apscheduler").note["submitted_ms"] / 1000, UTC)
    runs, scheduler = queue.SimpleQueue[str](), BackgroundScheduler()
    run_on_leader(scheduler, "apscheduler", store=store, lease_ttl=TTL)
    for name, seconds in (("before", 0), ("since", 1)):
        when = submitted + timedelta(seconds=seconds)
        scheduler.add_job(runs.put, "date", [name], run_date=when, misfire_grace_time=None)
    scheduler.start()
    assert runs.get(timeout=DEADLINE) == "since"
    until(lambda: not scheduler.get_jobs())  # it removes a job after starting it, which must precede shutdown
    scheduler.shutdown()
    assert runs.empty()


@pytest.fixture
def jobs(samples: Path) -> Iterator[Jobs]:
    with contextlib.closing(Jobs(f"sqlite:///{samples}/jobs.db")) as instance:
        yield instance


def test_queued_calls_run_and_stored_results_are_readable(jobs: Jobs) -> None:

    @jobs.task
    def add(one: int, two: int) -> int:
        return one + two

    @jobs.task
    def bill(name: str) -> str:
        return f"billed {name}"

    @jobs.task
    @dataclasses.dataclass
    class Letter:
        to: str

        def send(self, times: int) -> str:
            return self.to * times

    assert jobs.receipt(1).result(0) == 3
    with JobWorker(jobs):
        assert [jobs.receipt(job).result(DEADLINE) for job in (2, 3, 11)] == [7, "AnnAnn", "billed Ann"]


def test_repeated_or_stale_tick_enqueues_no_second_job(jobs: Jobs, store: str) -> None:
    bill, tick = jobs.task(name="bill")(print), record_of(store, "shop/bill").note["tick"]

    def put(tick: int) -> int:
        term: Any = SimpleNamespace(name="shop/bill", iteration=tick, tick=datetime.fromtimestamp(tick / 1000, UTC))
        return bill.later("Ann", once=term).id

    assert put(tick) == 11
    with pytest.raises(StaleFence):
        put(tick - 1000)
    assert put(tick + 1000) == 12


def test_queues_keep_job_states_order_and_pauses(jobs: Jobs, samples: Path) -> None:
    database = f"sqlite:///{samples}/jobs.db"
    with Queue(database, "letters", lease=TTL) as letters:
        assert letters.put("another", key="Ann") == 9
        done = list[tuple[Any, int]]()
        for _ in range(3):
            with letters.claim(DEADLINE) as job:  # type: ignore[union-attr]
                done.append((job.data, job.attempt))
        assert done[0] == ("urgent", 1)
        assert sorted(done) == [("began", 2), ("urgent", 1), ("waits", 1)]
        assert letters.claim(0) is None
        assert letters.stats()[1:6] == (1, 0, 0, 4, 1)
    assert jobs.receipt(5).result(0) == {"sent": True}
    with pytest.raises(NoResult, match="no such address"):
        jobs.receipt(6).result(0)
    with Queue(database, "paused") as paused:
        assert paused.claim(0) is None
        assert politics("jobs", "resume", "paused", "--database", database).status == 0
        with paused.claim(DEADLINE) as job:  # type: ignore[union-attr]
            assert job.data == "kept back"
