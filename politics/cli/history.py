"""`politics history`: list the last runs of a worker, a job or a lock."""

import json
from typing import Annotated

import typer

from election.durations import format_duration
from election.record import check_name
from politics.cli.common import ServersOption, StoreOption, aligned, fail, out
from politics.cli.readonly import existing_register
from politics.ops.overview.control import suggest_group
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from politics.worker.history.reader import read_histories
from politics.worker.history.runs import FAILED, INTERRUPTED, SKIPPED, RunRecord

OUTCOME_STYLES = {FAILED: "red", INTERRUPTED: "yellow", SKIPPED: "dim"}


def history(
    name: Annotated[str, typer.Argument(metavar="NAME", help="A group, a lock, a scheduler, or SCHEDULER/JOB.")],
    store: StoreOption = None,
    servers: ServersOption = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print a JSON array.")] = False,
) -> None:
    """List recent runs.

    Shows the last 100 runs of a worker, a Scheduler job or `politics lock`, newest first: when and where each one ran,
    how long it took, and whether it was done, failed, interrupted or skipped. Times are in UTC. A scheduler's name
    lists the runs of all its jobs.

    Exit status:
      0    the runs were listed, or NAME has not run yet
      1    NAME is unknown, or the store is unreachable
      2    usage error

    Example: politics history billing --servers localhost:11211
    """
    with existing_register(store, servers) as register:
        jobs = scheduler_jobs(register, check_name(name))
        runs = read_histories(register, [name, *jobs])
        unknown = not runs and not jobs and register.shard(name).read(name) is None
        if as_json:
            out.print(json.dumps([run.to_json() for run in runs]))
        elif runs:
            _print_table(runs, show_job=bool(jobs))
        elif not unknown:
            out.print(f"no runs of {name} are recorded")
        if unknown:
            fail(f"No record of {name!r} in this store{suggest_group(register, name)}")


def _print_table(runs: list[RunRecord], *, show_job: bool) -> None:
    """Print one line per run, without the columns that are empty in all of them."""
    rows = [_cells(run, show_job) for run in runs]
    titles = [title for title in rows[0] if any(row[title] for row in rows)]
    title, *lines = aligned([titles, *([row[title] for title in titles] for row in rows)])
    out.print(title, style="bold")
    for run, line in zip(runs, lines, strict=True):
        out.print(line, style=OUTCOME_STYLES.get(run.outcome))


def _cells(run: RunRecord, show_job: bool) -> dict[str, str]:
    count = "" if run.count == 1 else f" ({run.count or 'many'})"
    duration = f"{run.seconds * 1000:.0f} ms" if run.seconds < 1 else format_duration(run.seconds)
    return {
        "started": f"{run.started:%Y-%m-%dT%H:%M:%SZ}",
        "job": run.group if show_job else "",
        "outcome": run.outcome + count,
        "duration": "" if run.outcome == SKIPPED else duration,
        "host": run.host,
        "tick": f"{run.tick:%Y-%m-%dT%H:%M:%SZ}" if run.tick else "",
        "iteration": "" if run.tick or run.iteration is None else str(run.iteration),
        "attempt": str(run.attempt) if run.attempt > 1 else "",
        "error": run.error or "",
    }
