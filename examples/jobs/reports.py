"""Run slow work in the background, as a web application would, and fetch the result later.

    politics work reports.py:jobs &
    python reports.py ask

Without arguments, the script starts the worker itself.
"""

import os
import subprocess
import sys
import time

from politics.jobs import Jobs

DATABASE = os.environ.get("POLITICS_JOBS", "sqlite:///reports.db")
jobs = Jobs(DATABASE)  # add results="memcached://cache.example.com" to store results there


@jobs.task
def report(year: int) -> dict[str, int]:
    time.sleep(0.5)
    return {"year": year, "income": year * 10}


def ask() -> None:
    job_id = report.later(2009).id  # one request enqueues the job and saves its ID in the session
    print("your report is being written")
    receipt = jobs.receipt(job_id)  # a later request, possibly in another process, looks it up
    print("your report:", receipt.result(timeout=60))


def request_twice() -> None:
    first, second = (report.later(2010, key="report-2010").id for _ in range(2))
    print("requested twice, written once:", first == second)


def main() -> None:
    if sys.argv[1:] == ["ask"]:
        ask()
        return
    request_twice()
    with subprocess.Popen([sys.executable, "-m", "politics", "work", f"{__file__}:jobs"]) as worker:
        try:
            ask()
        finally:
            worker.terminate()


if __name__ == "__main__":
    main()
