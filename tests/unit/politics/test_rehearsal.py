"""What a test of a user's worker can rely on: nothing runs by itself, nothing is real, and what goes wrong is said."""

import asyncio
import subprocess
import sys
import threading
import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from election import BadStoreURL, Lock
from election.clock import SystemClock
from election.events import EventKind
from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.testing import Rehearsal, TwoWorkers, WorkerClock, WorkerStore
from tests.contract.test_register import in_fork
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE
from tests.unit.project.test_documentation import blocks


class Counter(TokenWorker):
    """Counts the seconds of its work."""

    group, iteration_length, servers = "counter", 3600, ("192.0.2.1:11211",)

    def __init__(self, **options: object) -> None:
        super().__init__(**options)  # type: ignore[arg-type]
        self.seconds = 0
        self.takeovers: list[bool] = []

    def perform(self, term: Term) -> None:
        """Count, as long as we lead."""
        self.takeovers.append(term.takeover)
        while not term.lost.wait(1):
            self.seconds += 1
        term.check()


class AsyncCounter(Counter):
    """The same, awaited."""

    async def perform(self, term: Term) -> None:  # type: ignore[override]
        """Count until cancelled."""
        self.takeovers.append(term.takeover)
        while True:
            await asyncio.sleep(1)
            self.seconds += await asyncio.to_thread(lambda: 1)


@pytest.mark.parametrize("kind", [Counter, AsyncCounter])
def test_one_that_is_cut_off_stops_and_the_other_goes_on(
    two_workers: TwoWorkers, fake_store: WorkerStore, fake_clock: WorkerClock, kind: type[Counter]
) -> None:
    """The first works until its lease ends, and the second begins the same slot as a takeover."""
    first, second = two_workers(kind)
    assert (first.seconds, first.takeovers) == (0, [])
    fake_clock.advance(5.5)
    assert (first.seconds, second.seconds) == (5, 0)
    fake_store.cut(first)
    fake_clock.advance(20)
    assert 9 <= first.seconds <= 14
    assert 8 <= second.seconds <= 15
    assert first.seconds + second.seconds <= 25
    assert (first.takeovers, second.takeovers) == ([False], [True])


def test_the_same_test_has_the_same_outcome() -> None:
    """Also where random pauses decide who comes first."""

    def rehearse() -> list[tuple[float, EventKind, str | None]]:
        seen: list[tuple[float, EventKind, str | None]] = []
        with Rehearsal() as test:
            options = {"on_event": lambda event: seen.append((test.clock.now(), event.kind, event.reason))}
            test.two_workers(Counter, iteration_length=7, **options)
            for _ in range(3):
                test.clock.advance(20)
                test.store.cut()
                test.clock.advance(20)
                test.store.heal()
        return seen

    def is_repeated() -> bool:
        first = rehearse()
        return len(first) > 30 and rehearse() == first

    assert in_fork(is_repeated)  # where no thread of an earlier test draws from `random`, too


def test_a_paused_worker_does_nothing_until_it_is_resumed(two_workers: TwoWorkers, fake_clock: WorkerClock) -> None:
    """Others take over from it, and it learns that when it wakes up."""
    first, second = two_workers(Counter)
    fake_clock.advance(5.5)
    fake_clock.pause(first)
    fake_clock.advance(30)
    assert (first.seconds, second.takeovers) == (5, [True])
    fake_clock.resume(first)
    fake_clock.advance(5)
    assert (first.seconds, first.takeovers) == (5, [False])


class Dump(TokenWorker):
    """Fails each minute, as if a child process had ended."""

    group, schedule = "dump", "* * * * *"

    def __init__(self) -> None:
        super().__init__()
        self.takeovers: list[bool] = []

    def perform(self, term: Term) -> None:
        """Fail."""
        self.takeovers.append(term.takeover)
        raise ValueError("no dump")


def test_work_that_fails_just_before_its_worker_is_to_stop_is_run_again(
    two_workers: TwoWorkers, fake_clock: WorkerClock
) -> None:
    """The signal that stops the worker has ended a child process of the work first."""
    pair = two_workers(Dump)
    fake_clock.advance_to(datetime(2030, 1, 1, 0, 1, 0, 10_000, UTC))
    first, second = sorted(pair, key=lambda worker: not worker.takeovers)
    first.stop()
    fake_clock.advance(20)
    assert (first.takeovers, second.takeovers) == ([False], [True])


def test_two_copies_of_a_scheduler_share_its_ticks(two_workers: TwoWorkers, fake_clock: WorkerClock) -> None:
    """Each tick is run once, at its time, although the scheduler names a real store."""
    jobs, ticks = Scheduler("shop", servers=["192.0.2.1:11211"]), list[tuple[datetime | None, datetime]]()

    @jobs.cron("0 3 * * *", timezone="Europe/Berlin")
    def bill(term: Term) -> None:
        ticks.append((term.tick, fake_clock.date))

    three = datetime(2030, 6, 1, 3, tzinfo=ZoneInfo("Europe/Berlin"))
    fake_clock.advance_to(three.replace(hour=2, minute=59))
    two_workers(jobs)
    fake_clock.advance(120)
    ((tick, begun),) = ticks
    assert tick == three
    assert 0 <= (begun - three).total_seconds() < 2


class Sharder(ShardWorker):
    """Owns shards."""

    group, shards = "sharder", 4

    def perform(self, shard: int, term: Term) -> None:
        """Wait until the shard goes elsewhere."""
        term.lost.wait()


class AsyncSharder(Sharder):
    """The same, awaited."""

    async def perform(self, shard: int, term: Term) -> None:  # type: ignore[override]
        """Wait until cancelled."""
        while True:
            await asyncio.sleep(1)


@pytest.mark.parametrize("kind", [Sharder, AsyncSharder])
def test_shards_move_from_one_that_is_cut_off(
    two_workers: TwoWorkers, fake_store: WorkerStore, fake_clock: WorkerClock, kind: type[Sharder]
) -> None:
    """Two workers share them, and then one has all."""
    first, second = two_workers(kind)
    fake_clock.advance(20)
    assert (len(first.owned), len(second.owned)) == (2, 2)
    fake_store.cut(first)
    fake_clock.advance(30)
    assert (first.owned, second.owned) == ((), (0, 1, 2, 3))


class Sharing(StaticQueueWorker):
    """Takes a second for each bucket."""

    group, buckets, iteration_length = "sharing", 20, 3600

    def __init__(self) -> None:
        super().__init__()
        self.done: list[int] = []

    def perform(self, bucket: int, term: Term) -> None:
        """Do one."""
        term.lost.wait(1)
        term.check()
        self.done.append(bucket)


@pytest.mark.parametrize("victim", [0, 1])
def test_buckets_of_a_paused_worker_go_to_the_other(
    two_workers: TwoWorkers, fake_clock: WorkerClock, victim: int
) -> None:
    """Also if the paused worker leads."""
    pair = two_workers(Sharing)
    fake_clock.advance(5)
    assert all(worker.done for worker in pair)
    fake_clock.pause(pair[victim])
    fake_clock.advance(100)
    assert sorted(pair[0].done + pair[1].done) == list(range(20))


def test_locks_are_fake_too(fake_clock: WorkerClock) -> None:
    """And waiting for one takes no real time."""
    with Lock("nightly", store="memcached://192.0.2.1:11211") as term:
        assert term.valid
        assert SystemClock().now() == fake_clock.now()


def test_work_that_sleeps_takes_no_real_time(
    two_workers: TwoWorkers, fake_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`advance` can take the place of `time.sleep`."""
    monkeypatch.setattr(time, "sleep", fake_clock.advance)
    woken: list[datetime] = []

    class Sleeper(TokenWorker):
        group, iteration_length = "sleeper", 7200

        def perform(self, term: Term) -> None:
            time.sleep(60)
            woken.append(fake_clock.date)

    two_workers(Sleeper)
    fake_clock.advance(120)
    assert [date.minute for date in woken] == [1]


def test_a_worker_with_a_real_store_is_refused() -> None:
    """One that was made before the test is not connected to what it names."""
    early = Counter()
    with Rehearsal(), pytest.raises(BadStoreURL, match="has a real store: make it within the test"):
        early.start()


def test_workers_get_their_arguments(two_workers: TwoWorkers) -> None:
    """By position and by name, as if the test called the class."""

    class Reader(Counter):
        def __init__(self, source: str, **options: Any) -> None:
            super().__init__(**options)
            self.source = source

    assert [(each.source, each.group) for each in two_workers(Reader, "inbox", group="mail")] == [("inbox", "mail")] * 2


def test_one_worker_is_not_two(two_workers: TwoWorkers) -> None:
    """The message says to pass the class."""
    with pytest.raises(TypeError, match="pass it Counter, and not one of these"):
        two_workers(Counter())  # type: ignore[call-overload]


def test_a_worker_that_would_wait_for_something_real_is_refused(fake_clock: WorkerClock) -> None:
    """For a signal."""
    with pytest.raises(RuntimeError, match=r"call start\(\)"):
        Counter().process()


def test_a_worker_that_hangs_is_shown(fake_clock: WorkerClock) -> None:
    """The test fails after a while, with the line at which the worker stands."""
    hangs, end = threading.Event(), threading.Event()

    def work(_term: Term) -> None:
        hangs.set()
        end.wait(DEADLINE)

    worker = Counter()
    worker.start(work)
    thread: Any = worker._run and worker._run.thread
    patient, thread._back = thread._back, SimpleNamespace(acquire=lambda timeout: not hangs.wait(DEADLINE))
    with pytest.raises(TimeoutError, match=r"(?s)politics-counter has run for 30 s .* in work\n"):
        fake_clock.advance(1)
    thread._back = patient
    end.set()


def test_time_does_not_go_back(fake_clock: WorkerClock) -> None:
    """Nor is there any where nobody is left to end a wait."""
    fake_clock.advance(60)
    assert fake_clock.date == datetime(2030, 1, 1, 0, 1, tzinfo=UTC)
    with pytest.raises(ValueError, match=r"it is 2030-01-01 00:01:00.*already"):
        fake_clock.advance_to(datetime(2029, 12, 31, tzinfo=UTC))
    with pytest.raises(RuntimeError, match="this would wait for ever"):
        fake_clock.wait(threading.Event(), float("inf"))


def test_older_threads_keep_what_is_real() -> None:
    """A worker of the program that runs the tests does not notice them."""
    asked, answer = threading.Event(), list[float]()

    def look() -> None:
        asked.wait(DEADLINE)
        answer.append(SystemClock().now())

    thread = threading.Thread(target=look)
    thread.start()
    before = SystemClock().now()
    with Rehearsal():
        asked.set()
        thread.join()
    assert before <= answer[0] <= SystemClock().now()


def test_the_tests_on_the_page_pass(tmp_path: Path) -> None:
    """Those of docs/testing.md, in a pytest that knows nothing but what is installed."""
    for number, block in enumerate(blocks(ROOT / "docs/testing.md")):
        (tmp_path / f"test_{number}.py").write_text(block)
    # In the folder that all pytests share, one that ends may stumble over what another one removes.
    command = [sys.executable, "-m", "pytest", "-W", "error", "--basetemp", tmp_path / "temp", tmp_path]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE)
    assert "4 passed" in done.stdout, done.stdout + done.stderr


def test_the_plugin_can_be_switched_off(request: pytest.FixtureRequest) -> None:
    """By the name that the page says."""
    plugin = request.config.pluginmanager.get_plugin("politics")
    assert getattr(plugin, "__name__", None) == "politics.pytest_plugin"
    assert "`pytest -p no:politics`" in (ROOT / "docs/testing.md").read_text()
