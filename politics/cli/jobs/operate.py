"""`politics jobs`: show the queues in a database, and retry, cancel, delete or hold up their jobs."""

from __future__ import annotations

import contextlib
import json
import os
import signal
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Annotated, Any

import typer
from rich.live import Live
from rich.progress import Progress, SpinnerColumn, TextColumn
from rich.text import Text

from discovery.signals import SignalQueue
from election import BadPolicy
from politics.cli import SETTINGS
from politics.cli.common import aligned, complain, err, lines_of, out, span, styled
from politics.cli.common import pause as wait
from politics.cli.jobs import require_extra
from politics.cli.usage import Command, Group, texts_of

with contextlib.suppress(ModuleNotFoundError):  # `require_extra` reports it
    from politics.jobs.admin import JobAdmin, JobDetails, QueueStats
    from politics.jobs.database import Database
    from politics.jobs.tables import JobState
    from politics.jobs.validation import error_summary, to_display_json

DatabaseOption = Annotated[
    str | None,
    typer.Option(
        "--database",
        metavar="URL",
        help="The database of the jobs: sqlite:////path/jobs.db, postgresql://user@host/name or mysql://… "
        "Default: $POLITICS_JOBS.",
        show_default=False,
    ),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]
JobArguments = Annotated[list[int], typer.Argument(metavar="JOB", help="The numbers of the jobs.")]
QueueArgument = Annotated[str, typer.Argument(metavar="QUEUE", help="The name of the queue.")]
QueueOption = Annotated[
    str | None, typer.Option("--queue", metavar="QUEUE", help="Only of this queue.", show_default=False)
]
StateOption = Annotated[
    list[str] | None,
    typer.Option(
        "--state",
        metavar="STATE",
        help="later, waiting, running, done or dead. Repeat it for several.",
        autocompletion=lambda: ["later", "waiting", "running", "done", "dead"],
    ),
]

LONGEST = 60
"""Characters of a job's data in a table. `politics jobs show` has them all."""

jobs = typer.Typer(name="jobs", cls=Group, add_completion=False, no_args_is_help=True, **SETTINGS)


def command(function: Callable[..., None]) -> Callable[..., None]:
    """Add a function as a command of `politics jobs`, with its docstring as its help."""
    name = function.__name__.rstrip("_")
    jobs.command(name, cls=Command, **texts_of(function.__doc__ or ""))(function)
    return function


@jobs.callback()
def _jobs() -> None:
    """See the queues of jobs, and retry, cancel or hold up what is in them."""


@contextlib.contextmanager
def admin_of(url: str | None) -> Iterator[JobAdmin]:
    """Open the database that the option or the environment names, until the block ends."""
    require_extra()
    url = url or os.environ.get("POLITICS_JOBS", "")
    if not url:
        raise BadPolicy("say where the jobs are: --database sqlite:////path/jobs.db, or set $POLITICS_JOBS")
    with contextlib.closing(Database(url, create=False)) as database:
        yield JobAdmin(database)


def name_others(admin: JobAdmin, queue: str) -> None:
    """Say which queues there are if this one has no jobs: its name may be misspelt."""
    if queue not in (there := [each.queue for each in admin.stats()]):
        complain(f"the queue {queue!r} has no jobs; others: {', '.join(there) or 'none'}")


@command
def stats(
    database: DatabaseOption = None,
    watch: Annotated[bool, typer.Option("--watch", help="Look again every second, until Ctrl-C.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Show how many jobs each queue has, by state, and how long the oldest one has waited.

    `done` counts the jobs that are still kept: by default, those of the last hour. With --watch you also see how many
    ended in the last second.

    Example: politics jobs stats --watch
    """
    with admin_of(database) as admin:
        before: dict[str, int] = {}

        def show() -> Any:
            found = admin.stats()
            picture = json.dumps([each._asdict() for each in found]) if as_json else table(found, before)
            before.update({each.queue: each.done + each.dead for each in found})
            return picture

        first = show()
        if not watch:
            out.print(first)
            return
        with SignalQueue(signal.SIGTERM) as signals:
            if as_json or not out.is_live:
                out.print(first)
                while True:
                    wait(signals, 1.0)
                    out.print(show())
            with Live(Text("\n").join(lines_of(first)), console=out, auto_refresh=False) as live:
                while True:
                    wait(signals, 1.0)
                    live.update(Text("\n").join(lines_of(show())), refresh=True)


def table(found: list[QueueStats], before: dict[str, int]) -> Any:
    """Return a line for each queue. With `before`, how many had ended a second ago, a column shows the difference."""
    header = ("queue", "waiting", "later", "running", "done", "dead", "oldest", *(["ended/s"] if before else []))
    rows = [
        (
            each.queue + (" (paused)" if each.paused else ""),
            *map(str, (each.waiting, each.later, each.running, each.done, each.dead)),
            "-" if each.oldest is None else span(each.oldest),
            *([str(max(0, each.done + each.dead - before.get(each.queue, 0)))] if before else []),
        )
        for each in found
    ]
    lines = aligned([header, *rows])
    lines[0].stylize("bold")
    return Text("\n").join(lines) if rows else styled("no jobs")


@command
def list_(
    database: DatabaseOption = None,
    queue: QueueOption = None,
    state: StateOption = None,
    number: Annotated[int, typer.Option("-n", "--number", help="How many at most.", metavar="NUMBER", min=1)] = 50,
    as_json: JsonOption = False,
) -> None:
    """List jobs, the oldest first: what waits, runs and has failed, unless you name states.

    Example: politics jobs list --state dead
    """
    states = states_of(state) or [each for each in JobState if each is not JobState.DONE]
    with admin_of(database) as admin:
        if queue:
            name_others(admin, queue)
        found = admin.list(queue, states, number)
    if as_json:
        out.print(json.dumps([described(job) for job in found]))
        return
    failed = any(job.error for job in found)
    header = ("job", "queue", "state", "attempt", "put", "data", *(["last error"] if failed else []))
    rows = [
        (
            *(str(job.id), job.queue, str(job.state), str(job.attempt), moment(job.put_at)),
            short(readable(to_display_json(job.data))),
            *([short(error_summary(job.error or ""), 2 * LONGEST)] if failed else []),
        )
        for job in found
    ]
    for line in aligned([header, *rows]) if rows else [styled("no jobs")]:
        out.print(line)
    if len(found) == number:
        out.print(f"there may be more: -n {number * 10}")


def readable(data: Any) -> str:
    """Return data as JSON for people: with 東京, and no numbers in its place."""
    return json.dumps(data, ensure_ascii=False)


def short(text: str, most: int = LONGEST) -> str:
    """Return the beginning of a text for a table."""
    return text if len(text) <= most else f"{text[:most]}… ({len(text)} characters)"


def states_of(words: list[str] | None) -> list[JobState]:
    """Return the states that the option names."""
    require_extra()
    names = [name for word in words or () for name in word.split(",")]
    if wrong := [name for name in names if name.upper() not in JobState.__members__]:
        raise typer.BadParameter(f"{wrong[0]!r} is no state: write {', '.join(map(str, JobState))}")
    return [JobState[name.upper()] for name in names]


def moment(seconds: float | None) -> str:
    """Return a time of the database in UTC."""
    return "-" if seconds is None else datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds")[:-6] + "Z"


def described(job: JobDetails) -> dict[str, Any]:
    """Return a job as `--json` prints it."""
    row: dict[str, Any] = job._asdict() | {"state": str(job.state), "data": to_display_json(job.data)}
    times = {name: None if row[name] is None else moment(row[name]) for name in ("put_at", "began_at", "ended_at")}
    said = None if job.result is None else to_display_json(job.result)
    done = job.state is JobState.DONE
    return row | times | {"result": said if done else None, "progress": None if done else said}


@command
def show(
    job: Annotated[int, typer.Argument(metavar="JOB", help="The number of the job.")],
    database: DatabaseOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show all that is known of a job: its data, its times, and the last error with its traceback."""
    with admin_of(database) as admin:
        found = admin.show(job)
    if found is None:
        complain(f"there is no job {job}; a job that is done is deleted after some time")
        raise typer.Exit(1)
    row = described(found)
    if as_json:
        out.print(json.dumps(row))
        return
    row["seconds"] = None if found.seconds is None else span(max(0.0, found.seconds))
    names = {"seconds": {"later": "runs in", "running": "held for", "done": "kept for"}.get(row["state"], "")}
    error = row.pop("error")
    for name, value in row.items():
        if value is not None:
            text = readable(value) if name in ("data", "result", "progress") else str(value)
            out.print(f"{names.get(name, name.replace('_', ' ')):10}{text}")
    for line in (error or "").splitlines():
        out.print(line)


def each_of(numbers: list[int], act: Callable[[int], bool], done: str, refused: str) -> None:
    """Call `act` with the number of each job, and print `done` or `refused`. End with status 1 if it refused one."""
    failed = False
    for number in numbers:
        if act(number):
            out.print(f"job {number} {done}")
        else:
            failed = True
            complain(f"job {number} {refused}")
    if failed:
        raise typer.Exit(1)


@command
def retry(
    job: Annotated[list[int] | None, typer.Argument(metavar="JOB", help="The numbers of the jobs.")] = None,
    dead: Annotated[
        str | None, typer.Option("--dead", metavar="QUEUE", help="All dead letters of this queue.", show_default=False)
    ] = None,
    database: DatabaseOption = None,
) -> None:
    """Run jobs again that have failed too often, or now instead of later.

    To retry those of one error, take the numbers from the list:
      politics jobs list --state dead -n 9999 | grep Timeout | cut -d' ' -f1 | xargs politics jobs retry

    Example: politics jobs retry --dead letters
    """
    if bool(job) == bool(dead):
        raise typer.BadParameter("name jobs, or --dead and a queue")
    with admin_of(database) as admin:
        if dead:
            name_others(admin, dead)
            out.print(f"{dead}: dead letters that wait now: {counted(admin.retry_dead(dead))}")
        refused = "cannot be tried again: it is not there, waits already, runs, is done, or another one has its key"
        each_of(job or [], admin.retry, "waits now", refused)


def counted(changes: Iterator[int]) -> int:
    """Return the sum of what is yielded, and show it on a terminal while it grows."""
    total = 0
    columns = SpinnerColumn(), TextColumn("{task.description}")
    # Elsewhere it would print an empty line, which cron mails.
    with Progress(*columns, console=err, transient=True, disable=not err.is_live) as progress:
        task = progress.add_task("0 jobs", total=None)
        for number in changes:
            total += number
            progress.update(task, description=f"{total} jobs")
    return total


@command
def cancel(job: JobArguments, database: DatabaseOption = None) -> None:
    """Let jobs not be done. They become dead letters.

    A job that runs is not interrupted; its worker is told within a third of its hold that it is not its own any more.
    """
    with admin_of(database) as admin:
        each_of(job, admin.cancel, "is canceled", "is not there, or has ended")


@command
def purge(
    queue: QueueArgument,
    state: StateOption = None,
    database: DatabaseOption = None,
) -> None:
    """Delete the dead letters of a queue, or its jobs in other states.

    Example: politics jobs purge letters --state waiting,later
    """
    states = states_of(state) or [JobState.DEAD]
    with admin_of(database) as admin:
        name_others(admin, queue)
        total = counted(admin.purge(queue, states))
    out.print(f"{queue}: jobs deleted ({', '.join(map(str, states))}): {total}")


@command
def pause(queue: QueueArgument, database: DatabaseOption = None) -> None:
    """Let nobody begin jobs of a queue, until `politics jobs resume`. What runs goes on."""
    with admin_of(database) as admin:
        name_others(admin, queue)
        admin.pause(queue, True)
    out.print(f"{queue} is paused: jobs can be put, and wait")


@command
def resume(queue: QueueArgument, database: DatabaseOption = None) -> None:
    """Let the jobs of a queue be done again."""
    with admin_of(database) as admin:
        name_others(admin, queue)
        admin.pause(queue, False)
    out.print(f"{queue} goes on")
