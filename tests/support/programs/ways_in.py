"""One job for every way of running it, for the stop matrix. `$WAY_IN` chooses the way.

The job never checks its term. It handles items until the file `finish` exists, and notes each step in `ledger`.
"""

import asyncio
import contextlib
import itertools
import logging
import os
import threading
import time
import uuid
from pathlib import Path

import politics
from politics.leading import run_while_leading, work_while_leading

NAME = os.environ["NAME"]
HOST = os.environ["HOST"]
PARTS = int(os.environ["PARTS"])
LEASE_SECONDS = float(os.environ["LEASE_SECONDS"])
GRACE_SECONDS = float(os.environ["GRACE_SECONDS"])
ITEM_SECONDS = 0.1


def note(part, run, step):
    with open("ledger", "a") as ledger:
        ledger.write(f"{part} {HOST} {run} {step}\n")


def items():
    return itertools.takewhile(lambda _: not Path("finish").exists(), itertools.count())


def handle_item(part, run):
    note(part, run, "begin")
    time.sleep(ITEM_SECONDS)
    note(part, run, "end")


def job(part=0):
    run = uuid.uuid4().hex
    for _ in items():
        handle_item(part, run)
    note(part, run, "done")


async def async_job():
    run = uuid.uuid4().hex
    for _ in items():
        note(0, run, "begin")
        await asyncio.sleep(ITEM_SECONDS)
        note(0, run, "end")
    note(0, run, "done")


def scheduler(function):
    jobs = politics.Scheduler(NAME, lease_ttl=LEASE_SECONDS, grace=GRACE_SECONDS, announce=False)
    jobs.every("365d", name="job", at_start=True)(function)
    return jobs


def web_application(jobs):
    from starlette.applications import Starlette

    @contextlib.asynccontextmanager
    async def lifespan(_application):
        async with jobs:
            yield

    return Starlette(lifespan=lifespan)


def run_service():
    stopping = threading.Event()

    def start():
        stopping.clear()
        run = uuid.uuid4().hex
        for _ in items():
            if stopping.is_set():
                return
            handle_item(0, run)
        note(0, run, "done")

    run_while_leading(NAME, start, stopping.set, lease_ttl=LEASE_SECONDS, grace=GRACE_SECONDS, announce=False)


class Settings:
    group = NAME
    lease_ttl = LEASE_SECONDS
    grace = GRACE_SECONDS
    announce = False


logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
Path(f"{HOST}.loaded").touch()

match os.environ["WAY_IN"]:
    case "politics-run" | "process" | "isolate-runs":

        class Worker(Settings, politics.TokenWorker):
            iteration_length = 3600

            def perform(self, term):
                job()

        if __name__ == "__main__":
            Worker().process()

    case "shards":

        class Shards(Settings, politics.ShardWorker):
            shards = PARTS

            def perform(self, shard, term):
                job(shard)

    case "buckets":

        class Buckets(Settings, politics.StaticQueueWorker):
            buckets = PARTS
            iteration_length = 3600

            def perform(self, bucket, term):
                job(bucket)

    case "gunicorn":  # this file is its configuration too
        jobs = scheduler(lambda: job())

        def wsgi(environ, start_response):
            raise NotImplementedError

        def post_worker_init(_worker):
            jobs.start()

        def worker_exit(_server, _worker):
            jobs.stop()

    case "uvicorn":
        asgi = web_application(scheduler(lambda: job()))

    case "uvicorn-async":
        asgi = web_application(scheduler(async_job))

    case "queued-task":
        from politics.jobs import Jobs

        tasks = Jobs(os.environ["POLITICS_STORE"], lease=LEASE_SECONDS)
        task = tasks.task(job)

    case "run-while-leading":
        run_service()

    case "work-while-leading":
        asyncio.run(work_while_leading(NAME, async_job, lease_ttl=LEASE_SECONDS, announce=False))

    case "politics-lock":
        job()
