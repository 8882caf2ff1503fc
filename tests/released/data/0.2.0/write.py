"""What programs of this version leave in the folder where they run: leases in a store, fences, and jobs."""

import contextlib
import dataclasses
import math
import os
import signal
import socket
import sqlite3
import subprocess
import sys
import threading
import time
from datetime import timedelta
from pathlib import Path

socket.gethostname = lambda: "app1"  # the files name no machine

from apscheduler.schedulers.background import BackgroundScheduler  # noqa: E402
from celery import Celery  # noqa: E402

from election import (  # noqa: E402
    Candidate,
    FenceGuard,
    LeasePolicy,
    Lock,
    ReadWriteLock,
    Semaphore,
    ask_to_resign,
    look,
    open_register,
)
from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker, feed, items, lines  # noqa: E402
from politics.cli import main  # noqa: E402
from politics.integrations.apscheduler import run_on_leader  # noqa: E402
from politics.integrations.celery import LeaderScheduler  # noqa: E402
from politics.jobs import Jobs, JobWorker, Queue  # noqa: E402

STORE, DATABASE = "sqlite:///leases.db", "sqlite:///jobs.db"


def politics(*words: str) -> None:
    """Run a command."""
    sys.argv = ["politics", *words]
    with contextlib.suppress(SystemExit):
        main()


def die() -> None:
    """End as in a crash."""
    os.kill(os.getpid(), signal.SIGKILL)


def worker(group: str, **options) -> TokenWorker:
    return TokenWorker(group=group, lease_ttl=0.5, store=STORE, announce=False, **options)


def work_once(group: str) -> None:
    """Do the work of one slot, and hand the lease over."""
    ended, made = threading.Event(), worker(group, iteration_length=2.0)
    made.on_event = lambda event: event.kind == "slot_done" and ended.set()
    made.start(lambda _term: None)
    ended.wait()
    made.stop()


def done() -> None:
    """The work of slot 1 is done, and the lease is handed over."""
    work_once("done")


def interrupted() -> None:
    """The leader is killed in slot 1."""
    worker("interrupted", iteration_length=2.0).process(lambda _term: die())


def paused() -> None:
    """The group is to skip its slots."""
    work_once("paused")
    politics("pause", "paused", "--store", STORE)


def triggered() -> None:
    """The work is to be run once, although the next tick is on the 29th of February."""
    elected, made = threading.Event(), worker("triggered", schedule="0 0 29 2 *")
    made.on_elected = lambda _term: elected.set()
    made.start(lambda _term: None)
    elected.wait()
    made.stop()
    politics("trigger", "triggered", "--wait", "0", "--store", STORE)


def asked() -> None:
    """The leader is asked to resign, and dies."""
    register = open_register(STORE)
    Candidate(register, "asked", LeasePolicy(ttl=0.5)).campaign()
    ask_to_resign(register, "asked")
    die()


def ticks() -> None:
    """A job of a scheduler has run, and so have the tasks that it has put."""
    shop, jobs = Scheduler("shop", lease_ttl=0.5, store=STORE), Jobs(DATABASE)
    bill = jobs.task(name="bill")(print)
    ended = threading.Event()
    shop.on_event = lambda event: event.kind == "slot_done" and ended.set()
    shop.every(1, name="bill")(lambda term: bill.later("Ann", once=term))
    with shop:
        ended.wait()


def locks() -> None:
    """A command has run that is to run once in four weeks; and whoever had these locks has died."""
    politics("lock", "once", "--once-per", "28d", "--ttl", "0.5", "--store", STORE, "--", "true")
    Lock("lock", store=STORE, ttl=0.5).acquire()
    Semaphore("permits", 2, store=STORE, ttl=0.5).acquire()
    ReadWriteLock("price list", store=STORE, ttl=0.5).read.acquire()
    die()


def feeds() -> None:
    """Of twenty lines, eight are done."""
    Path("clicks.txt").write_text("".join(f"click {number}\n" for number in range(20)))
    with feed("clicks", lines("clicks.txt", 1), store=STORE, lease_ttl=0.5):
        clicks = items("clicks", store=STORE, lease_ttl=0.5)
        for number, _ in enumerate(clicks, 1):
            clicks.done()
            if number == 8:
                break


def buckets() -> None:
    """Of six buckets, three are done."""
    fourth = threading.Event()

    class Analyzer(StaticQueueWorker):
        def perform(self, bucket, term):
            if bucket == 3:
                fourth.set()
                term.lost.wait()
                term.check()

    made = Analyzer(group="buckets", buckets=6, iteration_length=2.0, lease_ttl=0.5, store=STORE, announce=False)
    made.start()
    fourth.wait()
    made.stop()


def shards() -> None:
    """Somebody had three shards."""

    class Letters(ShardWorker):
        def perform(self, shard, term):
            term.lost.wait()

    made = Letters(group="letters", shards=3, lease_ttl=0.5, store=STORE, announce=False)
    with made:
        while len(made.owned) < 3:
            time.sleep(0.05)


def beat() -> None:
    """A Celery beat has sent some tasks."""
    app = Celery("shop", broker="memory://")
    app.conf.update(
        politics_store=STORE,
        politics_lease_ttl=0.5,
        beat_schedule={"bill": {"task": "bill", "schedule": 1.0}},
    )
    scheduler, register = LeaderScheduler(app), open_register(STORE)
    while not (record := look(register, "shop.beat")) or record.note["begun_us"] < record.note["since_us"] + 2_000_000:
        scheduler.tick()
    scheduler.close()


def apscheduler() -> None:
    """APScheduler has run a job."""
    scheduler, ran = BackgroundScheduler(), threading.Event()
    run_on_leader(scheduler, "apscheduler", store=STORE, lease_ttl=0.5)
    scheduler.add_job(ran.set, "interval", seconds=1)
    scheduler.start()
    ran.wait()
    scheduler.shutdown()
    register = open_register(STORE)
    while look(register, "apscheduler").state != "open":
        time.sleep(0.05)


def fences() -> None:
    """The largest fence that has had an effect is 1764000000000, in a file and in a table."""
    guard = FenceGuard("ledger")
    with guard.locked(".", 1764000000000):
        pass
    with sqlite3.connect("fences.db") as connection:
        guard.prepare(connection)
        guard.check(connection, 1764000000000)
    connection.close()


def tasks() -> None:
    """Two tasks wait, one of them a method; one has a result."""
    jobs = Jobs(DATABASE)

    @jobs.task(keep=math.inf)
    def add(one: int, two: int) -> int:
        return one + two

    @jobs.task(keep=math.inf)
    @dataclasses.dataclass
    class Letter:
        to: str

        def send(self, times: int) -> str:
            return self.to * times

    receipt = add.later(1, 2)
    with JobWorker(jobs):
        assert receipt.result() == 3
    add.later(3, two=4)
    jobs.later(Letter("Ann").send, 2)


def queues() -> None:
    """There is a job in each state, and one whose worker has died. Another queue is paused."""
    with Queue(DATABASE, "paused") as queue:
        queue.put("kept back")
    politics("jobs", "pause", "paused", "--database", DATABASE)
    queue = Queue(DATABASE, "letters", lease=0.5, retries=0, keep=math.inf)
    for data in ("done", "dead"):
        queue.put(data)
    with queue.claim() as job:
        job.complete({"sent": True})
    with queue.claim():
        raise ValueError("no such address")
    queue.put("later", run_at=timedelta(days=100 * 365))
    queue.put("began", retries=5)
    queue.claim()
    queue.put("waits", key="Ann")
    queue.put("urgent", priority=5)
    die()


STEPS = {
    step.__name__: step
    for step in (
        tasks, queues, ticks, done, interrupted, paused, triggered, asked, locks, feeds, buckets, shards, beat,
        apscheduler, fences,
    )
}  # fmt: skip

if __name__ == "__main__":
    if sys.argv[1:]:
        STEPS[sys.argv[1]]()
    else:
        for name in STEPS:  # each in a process of its own, in whose tracebacks no path is
            subprocess.run([sys.executable, "-", name], input=Path("write.py").read_bytes())
        for path in ("leases.db", "jobs.db"):  # whoever closes a file last tidies up after those that were killed
            with sqlite3.connect(path) as connection:
                connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
            connection.close()
