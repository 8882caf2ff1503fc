"""`politics work`: process an application's queued jobs, in threads or in child processes."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import secrets
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, cast

import typer

from election import ElectionError
from politics.cli.durations import DURATION, duration
from politics.cli.importing import import_target
from politics.cli.jobs import require_extra
from politics.cli.logs import LogLevel, configure
from politics.cli.metrics import MetricsHostOption, MetricsPortOption, require_metrics_extra, serve_metrics
from politics.cli.options import LogJsonOption
from politics.cli.run import LogLevelOption, reporting_user_errors
from politics.runtime.daemon import RunFactory, process

with contextlib.suppress(ModuleNotFoundError):  # `require_extra` reports it
    from politics.jobs import BadJob, Jobs, JobWorker
    from politics.jobs.admin import JobAdmin
    from politics.jobs.tasks.processes import WorkerProcesses
    from politics.jobs.tasks.worker import JobResult
    from politics.jobs.validation import to_display_json

if TYPE_CHECKING:
    from politics.metrics import JobMetrics

CHILD_SCRIPT = (
    "import json, sys; options = json.loads(sys.argv.pop()); sys.path = options.pop('path');"
    "from politics.cli.jobs.work import work_alone; work_alone(**options)"
)
"""The script that each `--processes` child runs."""


def work(
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="Your Jobs object: package.module:jobs or path/to/file.py:jobs.")
    ],
    queues: Annotated[
        str | None,
        typer.Option(
            help="Process only these queues, in priority order.",
            metavar="NAME[,NAME]",
            show_default="all tasks' queues",
        ),
    ] = None,
    concurrency: Annotated[
        int | None, typer.Option(help="Run up to N jobs concurrently.", metavar="N", min=1, show_default="10")
    ] = None,
    processes: Annotated[
        int | None,
        typer.Option(
            help="Run jobs in N child processes, one job each. Crashed ones are replaced.",
            metavar="N",
            min=1,
            show_default="none",
        ),
    ] = None,
    grace: Annotated[
        float,
        typer.Option(
            help="How long running jobs may take to finish after a signal.", metavar=DURATION, parser=duration()
        ),
    ] = 10.0,
    log_level: LogLevelOption = LogLevel.INFO,
    log_json: LogJsonOption = False,
    metrics_port: MetricsPortOption = None,
    metrics_host: MetricsHostOption = "127.0.0.1",
) -> None:
    """Process queued jobs.

    Start the same command on any number of hosts. Each job goes to one of them.

    SIGTERM or Ctrl-C starts a graceful shutdown, which lets running jobs finish. A second signal abandons them, and
    other workers rerun them.

    Exit status:
      0    graceful shutdown
      1    the worker failed
      2    usage error
      124  a job did not finish in time; another worker reruns it

    Example: politics work app.jobs:jobs --queues mail,video
    """
    require_extra()
    if processes and concurrency:
        raise typer.BadParameter("--processes cannot be combined with --concurrency: each process runs one job")
    if processes and not hasattr(os, "killpg"):
        raise typer.BadParameter("--processes needs Linux or macOS. On Windows, start this command several times")
    configure(log_level, as_json=log_json)
    path = list(sys.path)  # before the application changes it
    names = [name for name in queues.split(",") if name] if queues else None
    jobs = load(target)
    try:
        worker = JobWorker(jobs, names, concurrency=concurrency or 10, grace=grace, alone=bool(processes))
    except BadJob as exc:
        raise typer.BadParameter(str(exc)) from exc
    metrics = None if metrics_port is None else _new_metrics()
    if metrics:
        worker.on_end = lambda result: metrics.see(*result)
    begin: RunFactory = worker.begin
    healthy: Callable[[], bool] = lambda: worker.running  # noqa: E731
    with contextlib.ExitStack() as stack:
        if processes:
            result_fd = stack.enter_context(_result_pipe(worker.on_end)) if metrics else None
            jobs.database.crew = crew = f"/{secrets.token_hex(4)}"
            options = {"target": target, "queues": names, "level": log_level.value, "as_json": log_json, "crew": crew}
            children = _child_pool(
                processes, grace, result_fd, functools.partial(_describe_current_job, jobs), path=path, **options
            )
            begin, healthy = children.begin, lambda: children.alive
            threading.Thread(target=_renew_child_leases, args=(jobs, worker.queues, children), daemon=True).start()
        if metrics and metrics_port is not None:
            stack.enter_context(serve_metrics(target, [metrics], metrics_host, metrics_port, healthy))
        process([begin])


def _describe_current_job(jobs: Jobs, pid: int) -> str:
    """Describe the job that a dead child was running. Another process reruns it when its lease expires."""
    with contextlib.suppress(ElectionError):  # this only adds detail to a log line
        for job in JobAdmin(jobs.database).held_by(pid):
            data = to_display_json(job.data)
            return f" in job {job.id} ({data.get('task') if isinstance(data, dict) else job.queue})"
    return ""


def _renew_child_leases(jobs: Jobs, queues: Sequence[str], children: WorkerProcesses) -> None:
    """Renew the children's job leases, because a child cannot while C code holds its GIL."""
    while True:
        time.sleep(jobs.lease / 3)
        with contextlib.suppress(ElectionError):  # the children report outages themselves
            JobAdmin(jobs.database).renew(children.pids, queues)


def _child_pool(
    count: int, grace: float, result_fd: int | None, describe_job: Callable[[int], str], **options: object
) -> WorkerProcesses:
    """Return a pool of `count` processes that call `work_alone` with `options`. `options["path"]` is `sys.path`."""
    arguments = json.dumps({"grace": grace, "result_fd": result_fd, **options})
    return WorkerProcesses(
        [sys.executable, "-P", "-c", CHILD_SCRIPT, arguments],
        count,
        grace,
        [result_fd] if result_fd else [],
        describe_job,
    )


def load(target: str) -> Jobs:
    """Import and return the `Jobs` that `target` names, or raise `typer.BadParameter`."""
    with reporting_user_errors(target):
        return cast(Jobs, import_target(target, lambda found: isinstance(found, Jobs), "a Jobs object"))


def work_alone(
    target: str, queues: list[str] | None, grace: float, level: str, as_json: bool, result_fd: int | None, crew: str
) -> None:
    """Run one job at a time in a child process, until SIGTERM or until the parent exits.

    Args:
        target, queues, grace, level, as_json: as for `work`.
        result_fd: a pipe that gets one JSON line per finished job, or None.
        crew: see `Database.crew`.
    """
    configure(LogLevel(level), as_json=as_json)
    # Stdin is a pipe that closes when the parent exits. Move it so that jobs cannot read from it.
    parent = os.dup(0)
    with open(os.devnull) as devnull:
        os.dup2(devnull.fileno(), 0)
    jobs = load(target)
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


def _new_metrics() -> JobMetrics:
    require_metrics_extra()
    from politics.metrics import JobMetrics

    return JobMetrics()
