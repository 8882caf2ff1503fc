"""Both sides of `politics work --processes`: a parent and its crew of children, which run one job each.

The parent renews the children's leases and collects their results. `processes.py` keeps the children running.
"""

import contextlib
import functools
import json
import os
import secrets
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence

from election import ElectionError
from politics.jobs.admin import JobAdmin
from politics.jobs.skipped_renewals import renew_when_unlocked, wait_in_turns
from politics.jobs.tables import AttemptId
from politics.jobs.tasks.jobs import Jobs
from politics.jobs.tasks.processes import WorkerProcesses
from politics.jobs.tasks.worker import JobResult, JobWorker
from politics.jobs.validation import to_display_json


@contextlib.contextmanager
def worker_processes(
    jobs: Jobs,
    queues: Sequence[str],
    count: int,
    grace: float,
    command: Callable[[int | None, str], Sequence[str]],
    *,
    on_result: Callable[[JobResult], object] | None,
) -> Iterator[WorkerProcesses]:
    """Yield a pool of `count` children, not started yet, and renew their leases until this process exits.

    Args:
        jobs, queues: the application, and the queues that the children process.
        count, grace: as for `WorkerProcesses`.
        command: takes `result_fd` and `crew`, and returns a command line that passes them to `work_as_child`.
        on_result: called in this process with each result of a child.
    """
    pipe = _result_pipe(on_result) if on_result else contextlib.nullcontext()
    with pipe as result_fd:
        jobs.database.crew = crew = f"/{secrets.token_hex(4)}"
        describe_job = functools.partial(_describe_current_job, jobs)
        pass_fds = [result_fd] if result_fd else []
        children = WorkerProcesses(command(result_fd, crew), count, grace, pass_fds, describe_job)
        threading.Thread(target=_renew_child_leases, args=(jobs, queues, children), daemon=True).start()
        yield children


def _describe_current_job(jobs: Jobs, pid: int) -> str:
    """Describe the job that a dead child was running. Another process reruns it when its lease expires."""
    with contextlib.suppress(ElectionError):  # this only adds detail to a log line
        for job in JobAdmin(jobs.database).held_by(pid):
            data = to_display_json(job.data)
            name = data.get("task") if isinstance(data, dict) else job.queue
            return f" in job {job.id} ({name})"
    return ""


def _renew_child_leases(jobs: Jobs, queues: Sequence[str], children: WorkerProcesses) -> None:
    """Renew the children's job leases, because a child cannot while C code holds its GIL."""
    interval = jobs.lease / 3
    next_round_at = time.monotonic() + interval
    while True:
        time.sleep(max(0.0, next_round_at - time.monotonic()))
        next_round_at = time.monotonic() + interval
        with contextlib.suppress(ElectionError):  # the children report outages themselves
            skipped = JobAdmin(jobs.database).renew(children.pids, queues)
            renew = functools.partial(renew_when_unlocked, jobs.database)
            wait_in_turns(skipped, renew, next_round_at - time.monotonic())


def _disown_dropped_jobs(jobs: Jobs, queues: Sequence[str]) -> None:
    """In a child, keep the parent from renewing the jobs that still bear our name although we no longer renew them.

    That happens if the transaction of `complete(on=…)` is rolled back, or an outcome cannot be recorded.
    """
    admin = JobAdmin(jobs.database)
    unrenewed_before = set[AttemptId]()
    while True:
        time.sleep(jobs.lease / 3)
        with contextlib.suppress(ElectionError):  # the worker reports outages
            unrenewed = admin.attempts_held_by([os.getpid()], queues)
            for name in queues:
                unrenewed -= jobs.queue(name)._renewed_attempts()
            # One sighting is not enough: a job that was just claimed has yet to reach its renewer.
            for job, attempt in unrenewed & unrenewed_before:
                admin.disown(os.getpid(), job, attempt)
            unrenewed_before = unrenewed


def work_as_child(
    load: Callable[[], Jobs], queues: list[str] | None, grace: float, result_fd: int | None, crew: str
) -> None:
    """Run one job at a time, until SIGTERM or until the parent exits.

    Args:
        load: imports the application.
        queues, grace: as for `JobWorker`.
        result_fd: a pipe that gets one JSON line per finished job, or None.
        crew: see `Database.crew`.
    """
    # Stdin is a pipe that closes when the parent exits. Move it so that jobs cannot read from it.
    parent = os.dup(0)
    with open(os.devnull) as devnull:
        os.dup2(devnull.fileno(), 0)
    jobs = load()
    jobs.database.crew = crew
    worker = JobWorker(jobs, queues, concurrency=1, grace=grace, alone=True)
    if result_fd is not None:
        os.set_inheritable(result_fd, False)  # keep it from the jobs' own subprocesses
        os.set_blocking(result_fd, False)
        worker.on_end = functools.partial(_send_result, result_fd)

    def exit_with_parent() -> None:
        os.read(parent, 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=exit_with_parent, daemon=True).start()
    threading.Thread(target=_disown_dropped_jobs, args=(jobs, worker.queues), daemon=True).start()
    worker.run()


def _send_result(result_fd: int, result: JobResult) -> None:
    with contextlib.suppress(OSError):  # if the pipe is full or closed, this job is not counted
        os.write(result_fd, json.dumps(result).encode() + b"\n")


@contextlib.contextmanager
def _result_pipe(on_result: Callable[[JobResult], object]) -> Iterator[int]:
    """Yield the write end of a pipe, and call `on_result` with each result that the children write to it."""
    reader, writer = os.pipe()

    def listen() -> None:
        with open(reader) as lines:
            for line in lines:
                on_result(JobResult(*json.loads(line)))

    threading.Thread(target=listen, daemon=True).start()
    try:
        yield writer
    finally:
        os.close(writer)
