"""What released versions have stored is opened by today's, and all of it is there."""

import contextlib
import dataclasses
import itertools
import queue
import shutil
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
from election.record import Record
from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker, feed, items, lines
from politics.integrations.apscheduler import run_on_leader
from politics.integrations.celery import LeaderScheduler
from politics.jobs import Jobs, JobWorker, NoResult, Queue
from tests.released import RELEASED
from tests.support.commands import politics
from tests.support.waiting import DEADLINE, until

DATA = Path(__file__).parent / "data"
BORN = "1797000000.000000000"
"""A moment before all that is in the files was written."""
TTL = 10.0
"""Longer than a busy machine needs. The leases in the files are of half a second."""

both = pytest.mark.parametrize("place", RELEASED, indirect=True)


@pytest.fixture(params=RELEASED[1:])
def place(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with the files of a released version, by default of each one after the first.

    They are copies, and a copy of a store is another store, as a restored backup is. So this one gets the age and the
    name of what it was made of.
    """
    folder = tmp_path / "data"
    shutil.copytree(DATA / request.param, folder)
    monkeypatch.setattr("election.stores.sqlite.register._birth_time", lambda _path: BORN)
    stat = (folder / "leases.db").stat()
    with contextlib.closing(sqlite3.connect(folder / "leases.db", isolation_level=None)) as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'generation'").fetchone():
            db.execute("UPDATE generation SET file = ?", (f"{stat.st_dev}:{stat.st_ino}:{BORN}",))
    return folder


@pytest.fixture
def store(place: Path) -> str:
    """The URL of the store there."""
    return f"sqlite:///{place}/leases.db"


def record_of(store: str, name: str) -> Record:
    """What is in the store."""
    with contextlib.closing(open_register(store)) as register:
        record = look(register, name)
    assert record is not None
    return record


class Run(NamedTuple):
    """What a worker was called with."""

    iteration: int
    takeover: bool
    fence: int


def first_run(store: str, group: str, **options: Any) -> Run:
    """Let a worker of today begin; return what it does first."""
    runs = queue.SimpleQueue[Run]()
    with contextlib.closing(open_register(store)) as register:
        worker = TokenWorker(group=group, lease_ttl=TTL, store=register, announce=False, **options)
        worker.start(lambda term: runs.put(Run(term.iteration, term.takeover, term.fence)))
        try:
            return runs.get(timeout=DEADLINE)
        finally:
            worker.stop()


@both
def test_a_slot_that_is_done_is_not_run_again(store: str) -> None:
    """The next one is run, also where a slot is skipped that an earlier leader may have begun."""
    before = record_of(store, "done")
    run = first_run(store, "done", iteration_length=2.0, on_failover="skip")
    assert (run.iteration, run.takeover, run.fence > before.fence) == (2, False, True)


@both
def test_a_slot_that_was_interrupted_is_run_again(store: str) -> None:
    """Its work is told that somebody has begun it."""
    before = record_of(store, "interrupted")
    run = first_run(store, "interrupted", iteration_length=2.0)
    assert (run.iteration, run.takeover, run.fence > before.fence) == (1, True, True)


@both
def test_fences_go_on_growing(place: Path) -> None:
    """In a file and in a table, a smaller fence than the largest that was there is refused."""
    guard, largest = FenceGuard("ledger"), 1764000000000
    with contextlib.closing(sqlite3.connect(place / "fences.db")) as connection:
        guard.prepare(connection)
        for fence in (largest - 1, largest, largest + 1):
            with pytest.raises(StaleFence) if fence < largest else contextlib.nullcontext():
                guard.check(connection, fence)
            with pytest.raises(StaleFence) if fence < largest else contextlib.nullcontext(), guard.locked(place, fence):
                pass


def test_a_command_that_has_run_is_not_run_again(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Not before its period is over, less a tenth."""
    ran = record_of(store, "once").at_ms
    for day, status in ((24, 77), (27, 0)):
        monkeypatch.setattr("politics.cli.lock.wall_ms", lambda day=day: ran + day * 86_400_000)
        assert politics("lock", "once", "--once-per", "28d", "--store", store, "--", "true").status == status


@pytest.mark.parametrize(
    ("place", "name"),
    [(RELEASED[0], "backup"), *itertools.product(RELEASED[1:], ("lock", "once", "price list", "permits/0"))],
    indirect=["place"],
)
def test_a_lock_can_be_had(store: str, name: str) -> None:
    """Whoever had it has given it back, or has died. The next fence is larger."""
    before = record_of(store, name)
    lock: Lock = Semaphore("permits", 1, store=store, ttl=TTL) if "/" in name else Lock(name, store=store, ttl=TTL)
    if name == "price list":
        lock = ReadWriteLock(name, store=store, ttl=TTL).write
    with lock.acquire(DEADLINE) as term:
        assert (term.name, term.fence > before.fence) == (name, True)


def test_a_pause_lasts(store: str) -> None:
    """A group that an operator has paused skips its slots until it is resumed."""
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


def test_an_order_to_run_at_once_is_carried_out(store: str) -> None:
    """By the next leader, although no tick is due."""
    assert first_run(store, "triggered", schedule="0 0 29 2 *", catch_up="skip")


def test_a_request_to_resign_was_for_the_leader_that_has_died(store: str) -> None:
    """Its successor leads on."""
    assert record_of(store, "asked").asked
    with (
        contextlib.closing(open_register(store)) as register,
        Candidate(register, "asked", LeasePolicy(TTL)).campaign(DEADLINE) as term,
    ):
        term.renew()
        assert not term.lost.is_set()


def test_a_schedule_goes_on(store: str) -> None:
    """What came due since the last tick is made up for at once, and that one is not run again."""
    begun, last, runs = datetime.now(UTC), record_of(store, "shop/bill").note["tick"], queue.SimpleQueue[Term]()
    shop = Scheduler("shop", lease_ttl=TTL, store=store)
    shop.every(60, name="bill")(runs.put)
    with shop:
        term = runs.get(timeout=DEADLINE)
    assert term.tick is not None
    assert last / 1000 < term.tick.timestamp() < begun.timestamp()


def test_a_feed_goes_on(store: str, place: Path) -> None:
    """Whoever works on it gets the lines that are not done."""
    options: Any = {"store": store, "lease_ttl": TTL}
    with feed("clicks", lines(place / "clicks.txt", 1), **options):
        found = [line for some in items("clicks", **options) for line in some]
    assert found == [f"click {number}" for number in range(8, 20)]


def test_buckets_that_are_done_are_not_dealt_again(store: str) -> None:
    """In the slot that was interrupted only the others are."""
    done = queue.SimpleQueue[tuple[int, int]]()

    class Analyzer(StaticQueueWorker):
        def perform(self, bucket: int, term: Term) -> None:
            done.put((term.iteration, bucket))

    made = Analyzer(group="buckets", buckets=6, iteration_length=2.0, lease_ttl=TTL, store=store, announce=False)
    with made:
        assert [done.get(timeout=DEADLINE) for _ in range(4)] == [(1, 3), (1, 4), (1, 5), (2, 0)]


def test_shards_are_owned_again(store: str) -> None:
    """All of them, by whoever comes."""

    class Letters(ShardWorker):
        def perform(self, shard: int, term: Term) -> None:
            term.lost.wait()

    with Letters(group="letters", shards=3, lease_ttl=TTL, store=store, announce=False) as worker:
        until(lambda: worker.owned == (0, 1, 2))


def test_a_celery_beat_goes_on(store: str) -> None:
    """It makes up for what came due since the last task, and keeps the rhythm that began with the first one."""
    since, begun, ticks = record_of(store, "shop.beat").note["since_us"], time.time(), list[float]()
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
    assert ticks[0] < begun


def test_apscheduler_goes_on(store: str) -> None:
    """What it has run is not run again, and what came due since then is."""
    submitted = datetime.fromtimestamp(record_of(store, "apscheduler").note["submitted_ms"] / 1000, UTC)
    runs, scheduler = queue.SimpleQueue[str](), BackgroundScheduler()
    run_on_leader(scheduler, "apscheduler", store=store, lease_ttl=TTL)
    for name, seconds in (("before", 0), ("since", 1)):
        when = submitted + timedelta(seconds=seconds)
        scheduler.add_job(runs.put, "date", [name], run_date=when, misfire_grace_time=None)
    scheduler.start()
    assert runs.get(timeout=DEADLINE) == "since"
    until(lambda: not scheduler.get_jobs())  # it forgets a job after that has begun, and must not be closed before
    scheduler.shutdown()
    assert runs.empty()


@pytest.fixture
def jobs(place: Path) -> Iterator[Jobs]:
    """The jobs there."""
    with contextlib.closing(Jobs(f"sqlite:///{place}/jobs.db")) as made:
        yield made


def test_tasks_are_done_and_results_are_kept(jobs: Jobs) -> None:
    """Functions and methods that were called earlier."""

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


def test_a_tick_that_has_put_its_job_puts_no_other(jobs: Jobs, store: str) -> None:
    """Neither if it is run again, nor if a leader wakes up with an earlier one."""
    bill, tick = jobs.task(name="bill")(print), record_of(store, "shop/bill").note["tick"]

    def put(tick: int) -> int:
        term: Any = SimpleNamespace(name="shop/bill", iteration=tick, tick=datetime.fromtimestamp(tick / 1000, UTC))
        return bill.later("Ann", once=term).id

    assert put(tick) == 11
    with pytest.raises(StaleFence):
        put(tick - 1000)
    assert put(tick + 1000) == 12


def test_queues_are_as_they_were(jobs: Jobs, place: Path) -> None:
    """Jobs in each state are there, and are done in their order; a queue that was paused still is."""
    database = f"sqlite:///{place}/jobs.db"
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
