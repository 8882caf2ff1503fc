"""A process of `distant_store`. Its arguments are the library, the store's URL, the job count and the tick.

The tick is a Unix time. Without one, the jobs are due every second. Both libraries have their default of ten threads.
"""

import sys
import time
from datetime import UTC, datetime
from urllib.parse import urlsplit

from politics import Scheduler
from tests.bench import sized


def job() -> None:
    sys.stdout.write(f"job {time.time()}\n")


def run_politics(url: str, count: int, due: datetime | None) -> None:
    jobs = Scheduler("bench", store=url, lease_ttl=sized(10, 2), announce=False)
    schedule = f"{due.second} {due.minute} {due.hour} * * *" if due else "* * * * * *"
    for number in range(count):
        jobs.cron(schedule, name=f"job {number}")(job)
    print(f"starting {time.time()}")
    jobs.run()


def run_apscheduler(url: str, count: int, due: datetime | None) -> None:
    from apscheduler.schedulers.blocking import BlockingScheduler

    jobs = BlockingScheduler(timezone="UTC")
    jobs.add_jobstore("redis", host="127.0.0.1", port=urlsplit(url).port)
    fields = {"hour": due.hour, "minute": due.minute, "second": due.second} if due else {"second": "*"}
    for _ in range(count):
        jobs.add_job(job, "cron", misfire_grace_time=None, **fields)  # by default, it drops a run that is a second late
    print(f"starting {time.time()}")
    jobs.start()


if __name__ == "__main__":
    library, url, count, *tick = sys.argv[1:]
    run = {"politics": run_politics, "APScheduler": run_apscheduler}[library]
    run(url, int(count), datetime.fromtimestamp(int(tick[0]), UTC) if tick else None)
