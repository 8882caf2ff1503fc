"""What a program makes before it starts processes works in them, also where Python does not fork: macOS, or 3.14."""

import contextlib
import multiprocessing
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from election import Candidate, FenceGuard, Lock, NotElected, ReadWriteLock, Semaphore, look, open_register
from election.clock import SystemClock
from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.jobs import Jobs, Queue
from tests.support.waiting import DEADLINE, until

tasks = Jobs("sqlite:///tasks.db")
done: list[str] = []
"""What was done in this process."""


def hear(event: object) -> None:
    """Listen to a worker."""
    done.append("an event")


class Mailer(TokenWorker):
    """Has settings of its own, one from before it is a worker."""

    def __init__(self, sender: str, **options: Any) -> None:
        self.sender = sender
        super().__init__(lease_ttl=0.5, announce=False, **options)
        self.receiver = "bob"

    def perform(self, term: Term) -> None:
        """Work once."""
        done.append(f"{self.sender} to {self.receiver}")
        self.stop()


class Analyzer(StaticQueueWorker):
    """Shares buckets."""

    group, buckets, lease_ttl, announce = "analyzer", 1, 0.5, False

    def perform(self, bucket: int, term: Term) -> None:
        """Work once."""
        done.append(f"bucket {bucket}")
        self.stop()


class Indexer(ShardWorker):
    """Owns shards."""

    group, shards, lease_ttl, announce = "index", 1, 0.5, False

    def perform(self, shard: int, term: Term) -> None:
        """Work once."""
        done.append(f"shard {shard}")
        self.stop()


def bill(term: Term) -> None:
    """A job."""
    done.append("a job")


async def fetch(term: Term) -> None:
    """A job that is awaited."""
    done.append("an async job")


def use(
    workers: list[Mailer | Analyzer | Indexer], jobs: Scheduler, locks: list[Lock], guard: FenceGuard, folder: Path
) -> None:
    """Do with each of these what it is for."""
    for worker in workers:
        worker.process()
    with jobs:
        until(lambda: {"a job", "an async job"} < set(done))
    for lock in locks:
        with lock:
            pass
    with locks[0] as term, guard.locked(folder, term.fence):
        pass
    assert set(done) == {"an event", "ann to bob", "bucket 0", "shard 0", "a job", "an async job"}, done


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_what_was_made_here_works_in_another_process(
    method: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the store that was chosen here, and with connections of its own."""
    url = f"sqlite:///{tmp_path}/leases.db"
    monkeypatch.setenv("POLITICS_STORE", url)
    mailers = Mailer("ann", group="a", on_event=hear), Mailer("ann", group="b", store=open_register(url))
    workers = [*mailers, Analyzer(), Indexer()]
    monkeypatch.delenv("POLITICS_STORE")
    jobs, catalogue = Scheduler("shop", store=url, lease_ttl=0.5), ReadWriteLock("catalogue", store=url, ttl=0.5)
    for job in (bill, fetch):
        jobs.every(0.1)(job)
    locks = [Lock("nightly", store=open_register(url), ttl=0.5), Semaphore("few", 2, store=url, ttl=0.5)]
    locks += [catalogue.read, catalogue.write]
    child = multiprocessing.get_context(method).Process(
        target=use, args=(workers, jobs, locks, FenceGuard("nightly"), tmp_path), daemon=True
    )
    child.start()
    child.join(DEADLINE)
    assert child.exitcode == 0
    with contextlib.closing(open_register(url)) as register:
        assert look(register, "a")


@tasks.task
def double(number: int) -> int:
    """A task."""
    return 2 * number


def put(queue: Queue, task: Callable[[int], int]) -> None:
    """Work in another process."""
    queue.put(task(21))


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_a_queue_and_a_task_work_in_another_process(
    method: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The queue is that of the same file, though the process begins in another folder."""
    monkeypatch.chdir(tmp_path)
    with Queue("sqlite:///jobs.db") as queue:
        child = multiprocessing.get_context(method).Process(target=put, args=(queue, double), daemon=True)
        child.start()
        child.join(DEADLINE)
        assert (child.exitcode, [job.data for job in queue.flush()]) == (0, [42])


def test_a_worker_that_runs_says_when_to_hand_it_over(tmp_path: Path) -> None:
    """Its thread and its lease stay here. One that has stopped is as good as new."""
    worker = TokenWorker(group="mailer", store=f"sqlite:///{tmp_path}/leases.db", lease_ttl=0.5, announce=False)

    def work(term: Term) -> None:
        with pytest.raises(RuntimeError, match="hand it to another one before you start it"):
            pickle.dumps(worker)
        worker.stop()

    worker.process(work)
    assert pickle.loads(pickle.dumps(worker)).group == "mailer"


class Cruncher(TokenWorker):
    """Says itself what of it is sent, so that its work can call its methods in a pool of processes."""

    group, announce, power = "cruncher", False, 2

    def __getstate__(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name[0] != "_"}

    def crunch(self, number: int) -> int:
        """Compute."""
        return int(number**self.power)


def test_a_worker_may_send_a_part_of_itself(tmp_path: Path) -> None:
    """Its methods can be called there, also while it runs."""
    worker = Cruncher(store=f"sqlite:///{tmp_path}/leases.db", lease_ttl=0.5)
    worker.power = 3
    crunched: list[int] = []

    def work(term: Term) -> None:
        crunched.append(pickle.loads(pickle.dumps(worker.crunch))(2))
        worker.stop()

    worker.process(work)
    assert crunched == [8]


def test_a_store_of_one_process_is_refused() -> None:
    """Each process would elect a leader in a store of its own."""
    with pytest.raises(TypeError, match="memory:// cannot be shared"):
        pickle.dumps(TokenWorker(group="mailer", store="memory://another-process", announce=False))


def test_a_lock_does_not_take_what_it_has_seen_to_another_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock there may show a later time, and a holder that is alive would seem to have died long ago."""
    store = "memory://another-machine"
    Candidate(open_register(store), "x", renew_with=lambda _register, _term: None).campaign()
    lock = Lock("x", store=store, timeout=0)
    with pytest.raises(NotElected):
        lock.acquire()
    sent, now = pickle.dumps(lock), SystemClock.now
    monkeypatch.setattr(SystemClock, "now", lambda clock: now(clock) + 3600)
    with pytest.raises(NotElected):
        pickle.loads(sent).acquire()
