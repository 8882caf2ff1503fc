"""One small application for each long-running part. `python -m tests.recovery.parts NAME` runs one of them.

Each prints "worked PHASE" whenever it has done its work, and "failed" whenever its job raises. The test names the
current phase in the file `$PHASE`, and gives the servers' URLs in other variables.
"""

import asyncio
import contextlib
import logging
import os
import sys
import threading
import time
from pathlib import Path

from tests.support.waiting import STEADY_TTL

INTERVAL_SECONDS = 1
LONG_JOB_SECONDS = STEADY_TTL + 1
"""A job that takes this long succeeds only if its lease is renewed."""

PARTS = {}


def part(function):
    PARTS[function.__name__] = function
    return function


def phase():
    """Return "before", "trouble" (in the application), "outage" (of the servers too) or "after"."""
    return Path(os.environ["PHASE"]).read_text()


def has_trouble(kind):
    return os.environ["APPLICATION"] == kind and phase() in ("trouble", "outage")


def job(action=lambda: None):
    """Do `action`, and report it under the phase in which it began."""
    began = phase()
    if has_trouble("failing job"):
        print("failed")
        raise ValueError("the job fails")
    action()
    print("worked", began)


def outlast_the_lease(term):
    term.lost.wait(LONG_JOB_SECONDS)
    term.check()


def repeat(step):
    """Call `step` forever, as a web application handles requests: an error fails only that one."""
    while True:
        try:
            step()
        except Exception as error:  # noqa: BLE001
            print("error:", repr(error))
        time.sleep(INTERVAL_SECONDS)


def add_request_id(_record):
    """A log filter that raises outside the main thread, as one does that reads a request's `ContextVar`."""
    # The pool is APScheduler's.
    is_our_thread = not threading.current_thread().name.startswith(("MainThread", "ThreadPoolExecutor"))
    if is_our_thread and has_trouble("raising log filter"):
        raise LookupError("request_id")
    return True


# Workers


def run_token_worker(work, **options):
    from politics import TokenWorker

    TokenWorker(group=sys.argv[1], lease_ttl=STEADY_TTL, iteration_length=INTERVAL_SECONDS, **options).process(work)


def brief_job():
    job()


@part
def token_worker():
    run_token_worker(brief_job)


@part
def sticky_worker():
    run_token_worker(lambda term: job(lambda: outlast_the_lease(term)), sticky=True)


@part
def isolated_worker():
    run_token_worker(brief_job, isolate_runs=True)


@part
def shard_worker():
    from politics import ShardWorker

    class Shards(ShardWorker):
        def perform(self, _shard, term):
            while not term.lost.wait(INTERVAL_SECONDS):
                job()

    Shards(group="shards", shards=1, lease_ttl=STEADY_TTL).process()


@part
def static_queue_worker():
    from politics import StaticQueueWorker

    worker = StaticQueueWorker(group="buckets", buckets=2, lease_ttl=STEADY_TTL, iteration_length=INTERVAL_SECONDS)
    worker.process(lambda _bucket, _term: job())


@part
def scheduler():
    from politics import Scheduler

    jobs = Scheduler("shop", lease_ttl=STEADY_TTL)
    jobs.every(INTERVAL_SECONDS)(brief_job)
    jobs.run()


@part
def entries():
    """Its only row is replaced by another during the outage."""
    from politics import Scheduler

    def rows():
        return {"old" if phase() in ("before", "trouble") else "new": INTERVAL_SECONDS}

    def report(key):
        if key == "new" or phase() != "after":
            job()

    jobs = Scheduler("customers", lease_ttl=STEADY_TTL)
    jobs.each(rows, refresh=INTERVAL_SECONDS)(report)
    jobs.run()


@part
def async_leader():
    from politics.leading import work_while_leading

    async def work(_term):
        while True:
            job()
            await asyncio.sleep(INTERVAL_SECONDS)

    asyncio.run(work_while_leading("async leader", work, lease_ttl=STEADY_TTL))


@part
def blocking_leader():
    from politics import run_while_leading

    stopped = threading.Event()

    def start():
        stopped.clear()
        while not stopped.wait(INTERVAL_SECONDS):
            job()

    run_while_leading("blocking leader", start, stopped.set, lease_ttl=STEADY_TTL)


# Locks


def hold(lock):
    with lock as term:
        job(lambda: outlast_the_lease(term))


@part
def lock():
    from politics import Lock

    stock = Lock("lock", ttl=STEADY_TTL)
    repeat(lambda: hold(stock))


@part
def async_lock():
    from politics import Lock

    stock = Lock("async lock", ttl=STEADY_TTL)

    async def hold_in_a_task():
        async with stock as term:
            job(lambda: outlast_the_lease(term))

    repeat(lambda: asyncio.run(hold_in_a_task()))


@part
def semaphore():
    from politics import Semaphore

    permits = Semaphore("semaphore", 2, ttl=STEADY_TTL)
    repeat(lambda: hold(permits))


@part
def read_write_lock():
    from politics import ReadWriteLock

    stock = ReadWriteLock("read-write lock", ttl=STEADY_TTL)

    def read_and_write():
        with stock.read:
            pass
        hold(stock.write)

    repeat(read_and_write)


# Services


class Service:
    def ping(self):
        return "pong"


@part
def provider():
    """Its job is its health check. During the outage, it adds one service and withdraws another."""
    from politics import Registry

    def check():
        job()
        return True

    registry = Registry("shop", store=os.environ["POLITICS_STORE"], heartbeat=INTERVAL_SECONDS)
    registry.register("Checked", Service(), check=check, check_interval=INTERVAL_SECONDS)
    registry.register("Withdrawn", Service())
    while phase() in ("before", "trouble"):
        time.sleep(0.1)
    registry.register("Added", Service())
    registry.unregister("Withdrawn")
    registry.serve_forever()


@part
def client():
    from politics import Registry

    registry = Registry("web", store=os.environ["POLITICS_STORE"], heartbeat=INTERVAL_SECONDS)

    def call_services():
        expected = {"Checked", "Added" if phase() == "after" else "Withdrawn"}
        listed = {known.service for known in registry.services()}
        assert listed == expected, listed
        for name in expected:
            registry.lookup(f"distributed://shop/{name}").ping()

    repeat(lambda: job(call_services))


# The job queue and the integrations. One that has a server of its own runs twice: once the fault is in the store, and
# once in that server. Losing both at once would hide what a new term repairs.


@part
def queue_worker():
    from politics.jobs import Jobs, JobWorker

    jobs = Jobs(os.environ["DATABASE"])
    task = jobs.task(retries=0)(brief_job)
    threading.Thread(target=repeat, args=(task.later,), daemon=True).start()
    JobWorker(jobs).run()


def run_beat(broker, store):
    from celery import Celery, Task
    from celery.beat import Service as BeatService

    class Reporting(Task):
        def apply_async(self, *args, **options):
            job(lambda: Task.apply_async(self, *args, **options))

    app = Celery(sys.argv[1], broker=broker)
    app.task(name="send", base=Reporting)(brief_job)
    app.conf.beat_schedule = {"send": {"task": "send", "schedule": INTERVAL_SECONDS}}
    app.conf.update(politics_store=store, politics_lease_ttl=STEADY_TTL, beat_schedule_filename=sys.argv[1])
    BeatService(app, scheduler_cls="politics.integrations.celery:LeaderScheduler").start()


@part
def beat():
    run_beat("memory://", os.environ["POLITICS_STORE"])


@part
def beat_and_its_broker():
    run_beat(os.environ["REDIS_BROKER"], "memory://")


@part
def apscheduler():
    from apscheduler.schedulers.blocking import BlockingScheduler

    from politics.integrations.apscheduler import run_on_leader

    jobs = BlockingScheduler()
    run_on_leader(jobs, "apscheduler", lease_ttl=STEADY_TTL)
    jobs.add_job(brief_job, "interval", seconds=INTERVAL_SECONDS, misfire_grace_time=None, coalesce=True)
    jobs.start()


def run_consumer(broker, store):
    from kombu import Connection

    from politics.integrations.amqp import ElectedConsumer

    def publish():
        with Connection(broker, connect_timeout=STEADY_TTL) as connection:
            connection.ensure_connection(max_retries=0)
            with contextlib.closing(connection.SimpleQueue("orders")) as queue:
                queue.put("order")

    threading.Thread(target=repeat, args=(publish,), daemon=True).start()
    ElectedConsumer(broker, "orders", lambda _message, _term: job(), store=store, lease_ttl=STEADY_TTL).process()


@part
def consumer():
    run_consumer(os.environ["STEADY_RABBITMQ"], os.environ["POLITICS_STORE"])


@part
def consumer_and_its_broker():
    run_consumer(os.environ["RABBITMQ"], "memory://")


if __name__ == "__main__":
    handler = logging.StreamHandler()
    handler.addFilter(add_request_id)
    logging.basicConfig(level=logging.INFO, handlers=[handler], format="%(levelname)s %(name)s: %(message)s")
    os.chdir(Path(os.environ["PHASE"]).parent)
    PARTS[sys.argv[1]]()
