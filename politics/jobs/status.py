"""What has become of a job: for whoever has put it, and for those who look after errors."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from sqlalchemy import bindparam, func, select

from politics.jobs.database import Database
from politics.jobs.tables import JobState, jobs
from politics.jobs.transitions import Claimed
from politics.jobs.typed_json import loads
from politics.jobs.validation import decoded, error_summary

log = logging.getLogger("politics")

c = jobs.c
_FATE = select(c.state, c.result, c.error, c.failures, c.queue).where(c.id == bindparam("job"))
_SAME = c.queue == bindparam("its_queue"), c.key == bindparam("its_key")
_NEWEST = select(
    func.coalesce(  # an index has the keys of jobs that are not done yet, and only those
        select(c.id).where(*_SAME, c.state < JobState.DONE.sql).limit(1).scalar_subquery(),
        select(func.max(c.id)).where(*_SAME).scalar_subquery(),
    )
)


StateName = Literal["waiting", "running", "done", "failed", "dead", "gone"]
_NAMES: dict[int, StateName] = {JobState.RUNNING: "running", JobState.DEAD: "dead"}


class JobStatus(NamedTuple):
    """What has become of a job until now."""

    state: StateName
    """`failed`: it is tried again. `dead`: it is not. `gone`: it has been done and is not kept any more, or deleted."""
    progress: Any = None
    """What the job has reported last. It is kept when the job fails, until its next try begins."""
    error: str | None = None
    """How its last try has failed: the first line. If the job is done, why its result could not be kept."""


class DeadLetter(NamedTuple):
    """A job that has failed for good, as `on_dead` gets it. `politics jobs retry` has it tried again."""

    id: int
    queue: str
    data: Any
    """What was put. For a task this is a dictionary, whose `"task"` is the name."""
    attempt: int
    error: BaseException
    """What the job has raised; `JobLost` if its worker has died."""


OnDead = Callable[[DeadLetter], object]


class Fate(NamedTuple):
    """What the table says of a job."""

    state: int
    result: str | None
    error: str | None
    failures: int
    queue: str


def fate(database: Database, job: int) -> Fate | None:
    """Return what the table says of a job; None if it is not there. The number may be a text, as in a URL."""
    number = int(job)
    found = abs(number) < 1 << 63 and database.run(_FATE, {"job": number})  # databases refuse larger ones
    return Fate(*found[0]) if found else None


def status(database: Database, job: int) -> JobStatus:
    """Return what has become of a job."""
    if not (found := fate(database, job)):
        return JobStatus("gone")
    why = error_summary(found.error) if found.error else None
    if found.state == JobState.DONE:
        return JobStatus("done", None, why)
    name = _NAMES.get(found.state, "failed" if found.failures else "waiting")
    return JobStatus(name, found.result and loads(found.result), why)


def newest(database: Database, queue: str, key: str) -> int | None:
    """Return the number of the newest job with this key; None if there is none."""
    found: int | None = database.run(_NEWEST, {"its_queue": queue, "its_key": key})[0][0]
    return found


def tell_of_death(on_dead: OnDead | None, queue: str, job: Claimed, error: BaseException) -> None:
    """Call `on_dead`, if there is one. Whatever it raises is logged."""
    if on_dead is None:
        return
    try:
        on_dead(DeadLetter(job.id, queue, decoded(job.data), job.attempt, error))
    except Exception:
        log.exception("%s: on_dead has failed for job %d", queue, job.id)
