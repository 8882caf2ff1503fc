"""Runs the jobs in each gunicorn worker. gunicorn reads this file from the directory in which it is started."""

from typing import Any


def post_worker_init(worker: Any) -> None:
    from app import jobs  # imported here, once the application is loaded

    worker.jobs = jobs
    jobs.start()


def worker_exit(_server: Any, worker: Any) -> None:
    if hasattr(worker, "jobs"):
        worker.jobs.stop()
