"""A process of `safe_schedulers`. Its arguments are the program, the server's URL, the job count and the period.

Each job is due once in every period, and writes one line. Where a library has a setting for it, ten run at a time.
"""

import asyncio
import os
import sys
import threading

THREADS = 10


def job() -> None:
    os.write(1, b"run\n")  # Celery redirects `sys.stdout` to its log


def politics(url: str, count: int, period: int) -> None:
    from politics import Scheduler

    jobs = Scheduler("bench", store=url, threads=THREADS, announce=False)
    for number in range(count):
        jobs.cron(f"*/{period} * * * * *", name=f"job-{number}")(job)
    jobs.run()


def procrastinate(url: str, count: int, period: int) -> None:
    from procrastinate import App, PsycopgConnector

    app = App(connector=PsycopgConnector(conninfo=url))
    task = app.task(name="job")(lambda timestamp: job())
    for number in range(count):
        app.periodic(cron=f"* * * * * */{period}", periodic_id=f"job-{number}")(task)

    async def work() -> None:
        async with app.open_async():
            await app.schema_manager.apply_schema_async()
            await app.run_worker_async(concurrency=THREADS)

    asyncio.run(work())


def dbos(url: str, count: int, period: int) -> None:
    from dbos import DBOS

    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "WARNING"})

    @DBOS.workflow()
    def workflow(_tick: object, _context: object) -> None:
        job()

    DBOS.launch()
    schedule = {"workflow_fn": workflow, "schedule": f"*/{period} * * * * *"}
    DBOS.apply_schedules([{"schedule_name": f"job-{number}", **schedule} for number in range(count)])
    threading.Event().wait()


def celery(url: str, count: int, period: int, *arguments: str) -> None:
    from celery import Celery

    app = Celery("bench", broker=url)
    app.conf.redbeat_redis_url = url
    app.task(name="job")(job)
    app.conf.beat_schedule = {f"job-{number}": {"task": "job", "schedule": period} for number in range(count)}
    app.start(["--quiet", *arguments])


def celery_beat(url: str, count: int, period: int) -> None:
    celery(url, count, period, "beat", "--scheduler=redbeat.RedBeatScheduler", f"--max-interval={period}")


def celery_worker(url: str, count: int, period: int) -> None:
    celery(url, count, period, "worker", "--pool=threads", f"--concurrency={THREADS}")


if __name__ == "__main__":
    program, url, count, period = sys.argv[1:]
    globals()[program](url, int(count), int(period))
