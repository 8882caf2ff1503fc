"""Tasks for worker subprocesses. `$JOBS` is the database URL, and `$DIARY` the file to which they log."""

import asyncio
import contextlib
import os
import signal
import time
from pathlib import Path

from sqlalchemy import create_engine

from politics.jobs import Jobs, current_job

jobs = Jobs(os.environ["JOBS"], lease=float(os.environ.get("LEASE", "30")))
diary = Path(os.environ["DIARY"])


def note(text: str) -> None:
    with diary.open("a") as file:
        file.write(f"{text}\n")


@jobs.task
def tell(text: str) -> int:
    """Log `text` and return this process's pid."""
    note(text)
    return os.getpid()


@jobs.task
def rest() -> int:
    """Run until shortly after the log has the line "end". Return the attempt number."""
    note("rest")
    while "end" not in diary.read_text().splitlines():
        time.sleep(0.01)
    time.sleep(1.0)
    return current_job().attempt


@jobs.task
def block() -> None:
    """Unlike `rest`, this has no loop at which a shutdown could stop it."""
    note("block")
    time.sleep(600)


@jobs.task(queue="alone", retries=2, backoff=0)
def poison() -> None:
    note(f"poison {os.getpid()}")
    os.kill(os.getpid(), signal.SIGKILL)


@jobs.task(queue="alone", retries=0, timeout=0.3)
def hang() -> None:
    time.sleep(600)


@jobs.task(retries=0, timeout=3)  # on a busy host, a shorter one could pass before the task has started
async def ignore_timeout() -> None:
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()


@jobs.task(queue="alone")
def whoami() -> int:
    return os.getpid()


@jobs.task(backoff=0)
def roll_back(url: str) -> int:
    """Complete the first attempt in a transaction that is never committed. Return the attempt number."""
    job = current_job()
    if job.attempt == 1:
        with create_engine(url).connect() as connection:
            job.complete(on=connection)
            connection.rollback()
    return job.attempt
