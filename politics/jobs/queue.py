"""`Queue`: you put a job now, and any process does it later. If its worker dies, another one does it."""

from __future__ import annotations

import logging
import math
import random
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Self

from sqlalchemy import func, select

from election.clock import SystemClock
from election.durations import Duration, total_seconds
from election.errors import StoreUnavailable
from election.retries import backoff
from election.runtime.forks import fork_detector
from politics.jobs.admin import JobAdmin, QueueStats, sizes
from politics.jobs.database import Database, Prepared
from politics.jobs.errors import BadJob, JobLost
from politics.jobs.job import Job
from politics.jobs.lease_renewer import Holds, JobHold
from politics.jobs.notifier import News
from politics.jobs.scan_cursor import rest
from politics.jobs.status import JobStatus, OnDead, newest, status, tell_of_death
from politics.jobs.tables import JobState
from politics.jobs.transitions import Claimed, JobTable, Mark, When
from politics.jobs.user_connection import Lent, database_of
from politics.jobs.validation import checked_key, checked_priority, checked_time, encoded

log = logging.getLogger("politics")

LOOK = 10.0
"""Seconds after which an idle worker looks for jobs, even if it was not notified."""

SPOOL = 1 << 24
"""Characters of data for which `put_many` takes memory."""

OWN = {"_forked", "_table", "_news", "_holds"}
"""The attributes of a `Queue` that are not pickled."""


class Queue:
    """A durable queue in a database: `sqlite:///jobs.db` on one machine, `postgresql://…` or `mysql://…` for many.

        queue = Queue("sqlite:////var/lib/app/jobs.db", "letters")
        queue.put({"to": "ann@example.com"})

        while job := queue.claim():
            with job:
                send(job.data)

    A job is held while it runs, and the hold is renewed until the block ends. If its worker dies, another one gets the
    job when the hold has run out, as its next attempt. So a job is never lost, and may be done twice if its worker has
    died or was cut off in the middle. Threads and forked children may share a queue, and you can pickle it.

    Args:
        url: the database, or a `Database`. The tables are made when they are first used.
        name: the name of the queue. A database has any number of queues.
        lease: seconds after which the job of a dead worker is given to another one.
        retries: how often a job that has failed is tried again, before it becomes a dead letter.
        backoff: seconds before the first of these tries, at most; each next one waits twice as long, up to an hour.
        keep: seconds for which a finished job can still be seen; 0 deletes it at once.
        on_dead: called with a `DeadLetter` when a job has failed for good, in the process that finds out.

    Raises:
        BadStoreURL: the URL names no database for jobs, or its library is missing.
        BadJob: the name or a number cannot work.
    """

    def __init__(
        self,
        url: str | Database,
        name: str = "default",
        lease: Duration = 30.0,
        *,
        retries: int = 10,
        backoff: Duration = 5.0,
        keep: Duration = 3600.0,
        on_dead: OnDead | None = None,
    ) -> None:
        if not name or not name.isprintable() or len(name.encode()) > 80:
            raise BadJob(f"{name!r} cannot be the name of a queue: it needs 1 to 80 printable bytes")
        lease, backoff, keep = total_seconds(lease), total_seconds(backoff), total_seconds(keep)
        for what, number, least, most in (
            ("lease", lease, 0.1, 86400.0),
            ("retries", retries, 0, 1000),
            ("backoff", backoff, 0.0, 3600.0),
            ("keep", keep, 0.0, math.inf),
        ):
            if not least <= number <= most:
                raise BadJob(f"{what}={number!r} must be {least:g} to {most:g}")
        self.name, self.lease, self.retries, self.backoff, self.keep = name, lease, retries, backoff, keep
        self.on_dead = on_dead
        self._database = url if isinstance(url, Database) else Database(url)
        self._now = SystemClock().now
        self._same: set[str | None] = {None}  # the names that the database has for connections of the program
        self._begin()

    def _begin(self) -> None:
        self._forked = fork_detector()
        self._table = JobTable(self._database, self.name)
        self._news, self._holds = News(self._database), Holds(self._table, self.lease)
        self._settle_at = 0.0

    def __getstate__(self) -> dict[str, Any]:
        """Pickle the settings alone."""
        return {name: value for name, value in vars(self).items() if name not in OWN}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._begin()

    def put(
        self,
        data: Any,
        *,
        priority: int = 0,
        run_at: When = None,
        key: str | None = None,
        retries: int | None = None,
        on: Lent | None = None,
    ) -> int:
        """Put a job. Return its id when the job is on disk.

        Args:
            data: what JSON can say, dates and times, `Decimal`, `UUID` and `bytes`; at most 1 MB of it. A tuple arrives
                as a list.
            priority: jobs with a larger one run earlier. Among equals the oldest job is the first.
            run_at: a `datetime` with a timezone, or a `timedelta` from now; None: at once.
            key: while a job with this key waits or runs, no other is put, and you get the id of that one.
            retries: how often the job is tried again if it fails; None: as often as the queue says.
            on: a connection or session of SQLAlchemy to the same database, or `django.db.connection`. Then the job is
                part of its transaction.

        Raises:
            BadJob: the data or the time cannot be put; the message says why.
            StoreUnavailable: the database did not answer. The job may have been put: with a key, you can put it again.
        """
        job = {"data": encoded(data), "priority": checked_priority(priority), "key": checked_key(key)}
        job["retries"] = self.retries if retries is None else retries
        self._refuse_other_database(on)
        return self._ours().put(job, checked_time(run_at), on)

    def put_many(
        self, data: Iterable[Any], *, priority: int = 0, run_at: When = None, on: Lent | None = None
    ) -> list[int]:
        """Put a job for each of `data`, all or none, and return their ids; raise as `put` does.

        `data` may yield millions: what does not fit into some memory waits in a temporary file.
        """
        if isinstance(data, str | bytes | Mapping):
            raise BadJob(f"put_many takes a list of data, a job for each, and not a {type(data).__name__}: use put")
        same, when = {"priority": checked_priority(priority), "retries": self.retries}, checked_time(run_at)
        self._refuse_other_database(on)
        with tempfile.SpooledTemporaryFile(SPOOL, "w+", encoding="ascii") as lines:
            # The first job waits until the last one is here: `data` may take its time, or raise an error.
            lines.writelines(f"{encoded(each)}\n" for each in data)
            return self._ours().put_many(lines, same, when, on) if lines.tell() else []

    def _refuse_other_database(self, on: Lent | None) -> None:
        """Raise `BadJob` if a connection of yours is one to another database of a server: no worker looks there.

        This asks once for each name, since a pooler may have names of its own.
        """
        if on is None or not self._database.on_server or (name := database_of(on)) in self._same:
            return
        ask = Prepared(select(func.current_database() if self._database.on_postgresql else func.database()))
        ours, theirs = (self._database.run(ask, on=each)[0][0] for each in (None, on))
        if ours != theirs:
            raise BadJob(f"on= must be a connection to the database of the jobs, {ours}, not to {theirs}")
        self._same.add(name)

    def _ours(self) -> JobTable:
        if self._forked():
            self._begin()
        return self._table

    def claim(self, timeout: Duration | None = None) -> Job | None:
        """Take the next job. Wait for one if there is none: at most `timeout` seconds, or without end if it is None.

        Return None if there was no job in this time, or if another thread has called `close`. While the database does
        not answer, this goes on asking it.

        Raises:
            StoreUnavailable: the timeout is over, and the database has not answered; or it has refused us from the
                beginning, for a reason that stays until a person acts.
        """
        return self._claim(math.inf if timeout is None else total_seconds(timeout))

    def _claim(self, timeout: float, before: Mark | None = None) -> Job | None:
        """Do what `claim` does. With `before`, take only jobs that were there at that time, each once."""
        table, end = self._ours(), self._now() + timeout
        news, count, failures, vain = self._news, None, 0, 0
        while not news.closed:
            try:
                with table.hurrying(end - self._now()):
                    if job := self._take(table, before):
                        return job
                    seconds, failures = self._settled(table), 0
                # If a job waits but we cannot claim it, other workers are claiming it at this moment.
                vain = vain + 1 if seconds <= 0 else 0
                if vain > 1:
                    seconds = backoff(vain, random.random(), first=0.005, longest=1.0)
            except StoreUnavailable as error:
                if self._now() >= end or (error.permanent and not self._database.worked):
                    raise
                failures, vain = failures + 1, 0
                if failures == 1:
                    log.warning("%s: waiting for the database: %s", self.name, error)
                seconds = backoff(failures, random.random(), first=0.1, longest=5.0)
            if vain == 1:
                continue
            if self._now() >= end:
                return None
            if count is not None:
                news.wait(count, min(seconds, end - self._now()))
            count = news.count()  # then look once more before we wait: a job may have been put just before this
        return None

    def rest(self) -> float:
        """Return after how many seconds to call `claim` again, if no job is put before."""
        return max(0.01, self._settled(self._ours()))

    def _settled(self, table: JobTable) -> float:
        """Change states that have ended by themselves; return the seconds until we look again, 0 if a job waits."""
        look = table.look()
        if look.seconds <= 0:
            self._settle(table)
        # Look often enough to notice a worker that dies, and a job whose process died before it could notify us.
        return 0.0 if look.waiting else max(0.0, min(look.seconds, self.lease / 3, LOOK))

    def _settle(self, table: JobTable) -> None:
        """Change states that have ended by themselves, and say which jobs have lost their worker."""
        for job, state, error in table.settle():
            dead = state is JobState.DEAD
            outcome = "it is a dead letter now" if dead else "it is tried again"
            log.warning(
                "%s: job %d has failed in attempt %d, and %s: %s", self.name, job.id, job.attempt, outcome, error
            )
            if dead:
                tell_of_death(self.on_dead, self.name, job, JobLost(f"job {job.id} of {self.name!r}: {error}"))

    def _settle_sometimes(self, table: JobTable) -> float:
        """Change, once a second, the states that have ended by themselves. Return the time after that."""
        begun = self._now()
        if begun < self._settle_at:
            return begun
        # The first time we always settle: only that finds jobs that were held when the machine restarted.
        ended = not self._settle_at or table.look().seconds <= 0
        self._settle_at = begun + max(1.0, rest(self._now() - begun))
        if ended:
            self._settle(table)
        return self._now()

    def _take(self, table: JobTable, before: Mark | None) -> Job | None:
        """Claim the first waiting job."""
        begun = self._settle_sometimes(table)
        while found := table.claim(self.lease, before):
            if job := self._read(table, found, begun):
                return job
            begun = self._now()
        return None

    def claim_this(self, number: int) -> Job | None:
        """Take the job with this number, before its turn; None if it does not wait in this queue."""
        table = self._ours()
        begun = self._settle_sometimes(table)
        found = table.claim_this(number, self.lease)
        return self._read(table, found, begun) if found else None

    def _read(self, table: JobTable, found: Claimed, begun: float) -> Job | None:
        """Return a job that was claimed after `begun`. If its data cannot be read, make it a dead letter."""
        try:
            hold = JobHold(found, begun + self.lease)
            options: Any = {"backoff": self.backoff, "keep": self.keep, "on_dead": self.on_dead}
            return Job(table, self._holds, hold, **options)
        except (ValueError, RecursionError) as error:
            log.warning("%s: job %d is a dead letter now: its data cannot be read: %s", self.name, found.id, error)
            table.fail(found.id, found.attempt, f"its data cannot be read: {error}", None)
            tell_of_death(self.on_dead, self.name, found, error)
            return None

    def status(self, job: int) -> JobStatus:
        """Return what has become of the job with this number, in whichever queue it is."""
        return status(self._database, job)

    def find(self, key: str) -> int | None:
        """Return the number of the newest job with this key; None if there is none, or if it is not kept any more."""
        return newest(self._database, self.name, key)

    def size(self) -> int:
        """Return how many jobs wait, including those whose time has not come."""
        stats = self.stats()
        return stats.waiting + stats.later

    def stats(self) -> QueueStats:
        """Return how many jobs are in each state, and the age of the oldest waiting job."""
        return JobAdmin(self._database).stats(self.name)[0]

    def queues(self) -> list[str]:
        """Return the names of all queues in this database that have jobs."""
        return [each.queue for each in JobAdmin(self._database).stats()]

    def sizes(self) -> dict[str, int]:
        """Return for each queue in this database that has jobs how many wait, as `size` does."""
        return sizes(self._database)

    def flush(self) -> Iterator[Job]:
        """Yield the jobs that wait now, each once. Do each in a block `with job:`.

        Jobs that are put meanwhile stay, and so do jobs that have failed here: they wait for their next try.
        """
        now = self._ours().mark()
        while job := self._claim(0, now):
            yield job

    def close(self) -> None:
        """Close the connections and end the threads. You can go on using the queue, which opens them again.

        Jobs that still run here are not renewed any more.
        """
        if not self._forked():
            news, holds = self._news, self._holds
            self._begin()
            news.close()
            holds.close()
        self._database.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
