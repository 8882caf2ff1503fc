"""What operators can see of the queues in a database, and do to their jobs."""

from __future__ import annotations

import getpass
import socket
from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from sqlalchemy import (
    ColumnElement,
    Select,
    Text,
    Update,
    bindparam,
    case,
    delete,
    exists,
    func,
    literal_column,
    null,
    select,
    true,
    update,
)

from politics.jobs.database import Change, Database, Prepared
from politics.jobs.tables import BATCH, JobState, jobs, queues
from politics.jobs.transitions import FOREVER

c = jobs.c


RUNS = c.state == JobState.RUNNING.sql
_NEXT = Prepared(
    select(func.min(c.queue)).where(c.state == JobState.WAITING.sql, c.queue > bindparam("last", type_=Text))
)


class QueueStats(NamedTuple):
    """How many jobs of a queue are in each state, and the age of the oldest waiting job."""

    queue: str
    later: int
    waiting: int
    running: int
    done: int
    dead: int
    oldest: float | None
    """Seconds since the oldest waiting job was put; None if no job waits."""
    paused: bool


class JobDetails(NamedTuple):
    """Everything that the database has about a job. Times are seconds since 1970, on the database's clock."""

    id: int
    queue: str
    state: JobState
    priority: int
    key: str | None
    data: str
    attempt: int
    failures: int
    retries: int
    holder: str | None
    error: str | None
    result: str | None
    put_at: float
    began_at: float | None
    ended_at: float | None
    seconds: float | None
    """Seconds until the state ends by itself: the job may run, its hold runs out, or it is deleted. None: never."""


class JobAdmin:
    """All queues of one database. All methods raise as `Database.run` does."""

    def __init__(self, database: Database) -> None:
        self._database = database
        clock = case((RUNS, database.steady), else_=database.now)
        columns = [c[name] for name in JobDetails._fields if name != "seconds"]
        self._details = select(*columns, (c.until - clock).label("seconds"))

    def stats(self, queue: str | None = None) -> list[QueueStats]:
        """Return the figures of one queue, or of all queues that have jobs or are paused, ordered by name."""
        count = select(c.queue, c.state, func.count(), self._database.now - func.min(c.put_at))
        found: dict[str, dict[JobState, tuple[int, float]]] = {}
        for name, state, number, age in self._database.run(count.where(_in(queue)).group_by(c.queue, c.state)):
            found.setdefault(name, {})[JobState(state)] = number, age
        paused = {name for (name,) in self._database.run(select(queues.c.name).where(queues.c.paused))}
        names = [queue] if queue else sorted(found.keys() | paused)
        return [_stats(name, found.get(name, {}), name in paused) for name in names]

    def list(
        self, queue: str | None, states: Collection[JobState], limit: int, *, latest: bool = False
    ) -> list[JobDetails]:
        """Return at most `limit` jobs in these states, beginning with the oldest one, or with the `latest`."""
        order = c.id.desc() if latest else c.id
        wanted = self._details.where(_in(queue), c.state.in_(map(int, states))).order_by(order).limit(limit)
        return [_details(row) for row in self._database.run(wanted)]

    def show(self, job: int) -> JobDetails | None:
        """Return one job; None if there is none with this id."""
        found = self._database.run(self._details.where(c.id == job))
        return _details(found[0]) if found else None

    def held_by(self, process: int) -> Iterator[JobDetails]:
        """Yield the jobs that a process of our crew holds."""
        yield from map(
            _details, self._database.run(self._details.where(RUNS, c.holder == self._database.holder(process)))
        )

    def renew(self, processes: Collection[int], queues: Collection[str]) -> None:
        """Renew the holds of the jobs in these queues that processes of our crew do."""
        held = c.state == JobState.RUNNING.sql, c.holder.in_(map(self._database.holder, processes))
        find = select(c.id).where(c.queue.in_(queues), c.until.is_not(None), *held)  # as an index has them
        if found := [job for (job,) in self._database.run(find)]:
            which = select(c.id).where(c.id.in_(found), *held).with_for_update(skip_locked=True)
            renewed = update(jobs).values(until=self._database.steady + c.lease)
            self._database.run(Change(which, renewed, listed=True), safe=False)

    def retry(self, job: int) -> bool:
        """Let a dead letter, or a job that waits for its time, run now, with all its tries.

        Return False if the job is in another state, or if another job with its key waits or runs.
        """
        return bool(self._retry(c.id == job))

    def _retry(self, *which: ColumnElement[bool]) -> int:
        other = jobs.alias("other")
        key = literal_column("other.open_key") if self._database.on_mysql else other.c.key  # as an index has it
        same = exists().where(other.c.queue == c.queue, key == c.key, other.c.state < JobState.DONE.sql)
        may = ((c.state == JobState.DEAD.sql) & ~same) | (c.state == JobState.LATER.sql)
        changes = {"state": JobState.WAITING.sql, "until": null(), "failures": 0}
        return self._change(_some(*which, may), update(jobs).values(changes))

    def cancel(self, job: int) -> bool:
        """Make a job a dead letter; return False if it had ended already. A job that runs is not interrupted."""
        error = f"canceled by {_user()}"
        changes = {"state": JobState.DEAD.sql, "until": null(), "ended_at": self._database.now, "error": error}
        return bool(self._change(_some(c.id == job, c.state < JobState.DONE.sql), update(jobs).values(changes)))

    def retry_dead(self, queue: str) -> Iterator[int]:
        """Retry all dead letters of a queue; yield, now and then, how many have been retried since."""
        begun = self._database.run(select(self._database.now))[0][0]  # jobs that die again meanwhile stay dead
        dead = c.queue == queue, c.state == JobState.DEAD.sql, c.ended_at <= begun
        while changed := self._retry(*dead, c.key.is_(None)):
            yield changed
        keyed = select(c.id).where(*dead, c.key.is_not(None))
        for (job,) in self._database.run(keyed):  # one by one, since two may have the same key
            yield self._retry(c.id == job)

    def purge(self, queue: str, states: Collection[JobState]) -> Iterator[int]:
        """Delete the jobs in these states; yield, now and then, how many have been deleted since."""
        last = self._database.run(select(func.max(c.id)))[0][0]  # jobs that are put meanwhile stay
        some = _some(c.queue == queue, c.state.in_(map(int, states)), c.id <= last)
        while deleted := self._database.run(Change(some, delete(jobs), listed=True)):
            yield deleted

    def pause(self, queue: str, paused: bool) -> None:
        """Pause a queue, so that nobody claims its jobs, or resume it. Jobs that run already go on."""
        row = self._database.insert(queues).values(name=queue, paused=paused)
        self._database.together(lambda connection: connection.execute(self._database.upsert(row, paused=paused)))
        self._database.tell("")

    def _change(self, which: Select[tuple[int]], change: Update) -> int:
        changed = int(self._database.run(Change(which, change)))
        if changed:
            self._database.tell("")
        return changed


def sizes(database: Database) -> dict[str, int]:
    """Return for each queue that has jobs how many of them wait, including those whose time has not come."""
    return {each.queue: each.waiting + each.later for each in JobAdmin(database).stats()}


def waiting(database: Database) -> Iterator[str]:
    """Yield the queues in which jobs wait that could begin. This asks once for each, however many jobs there are."""
    name = ""
    while name := database.run(_NEXT, {"last": name})[0][0]:
        yield name


def _some(*conditions: ColumnElement[bool]) -> Select[tuple[int]]:
    """Return the query for the ids of some jobs that fulfil these conditions. It locks them."""
    return select(c.id).where(*conditions).limit(BATCH).with_for_update()


def _in(queue: str | None) -> ColumnElement[bool]:
    return true() if queue is None else c.queue == queue


def _stats(queue: str, found: dict[JobState, tuple[int, float]], paused: bool) -> QueueStats:
    later, waiting, running, done, dead = (found.get(state, (0, 0.0))[0] for state in JobState)
    oldest = found[JobState.WAITING][1] if waiting else None
    return QueueStats(queue, later, waiting, running, done, dead, oldest, paused)


def _details(row: Any) -> JobDetails:
    found = JobDetails(*row)
    # `keep` may be infinite, which JSON cannot say.
    seconds = None if found.seconds and found.seconds > FOREVER / 2 else found.seconds
    return found._replace(state=JobState(found.state), seconds=seconds)


def _user() -> str:
    try:
        return f"{getpass.getuser()}@{socket.gethostname()}"
    except (KeyError, OSError):  # this user has no name
        return socket.gethostname()
