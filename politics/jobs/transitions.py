"""The states of a job, and the statements of clients and workers that change them.

A job is a row, which a worker holds under a lease. Each change of state is one statement, whose condition says what the
row must be. So the database decides, and no program acts on what it has read before.

    state    becomes  when
    later    waiting  its time has come
    waiting  running  a worker claims it: the largest priority first, then the smallest id. Its attempt grows by one
    running  running  its worker renews it
             done     its worker completes it
             later    its worker says that it has failed, and it has tries left; or that it cannot begin it
             waiting  its worker gives it back, or its hold has run out and it has tries left
             dead     it has failed, or its hold has run out, and it has no tries left; or no other try can succeed
    done     no row   it has been kept for long enough

An operator can cancel a job that is not done, which makes it dead, and let a dead or later one run now (`admin`).

Five rules keep the promises below. In brackets is what goes wrong without each:

1. To renew, complete, fail or give back a job, a worker names its id *and attempt*, and the job must be running. (A
   worker that was frozen ends the attempt of the next one.)
2. Each claim makes a new attempt, and is committed before the worker knows of it. (Two workers have the same fence.)
3. A hold runs out by the clock that has made it, read when the row can be written. (A worker whose clock is wrong takes
   the jobs of others.)
4. A worker counts its hold from before it asked for it. (It believes in its hold for longer than the database does.)
5. A death counts as a failure. (A job that kills its workers kills them all.)

**No job is lost.** `put` returns when the row is on disk. Only `complete` makes a job done, and only its age or an
operator deletes it then. Every other state leads on: a waiting job can be claimed, `later` and `running` end by
themselves, and an idle worker looks for that at least every ten seconds. A dead letter stays until an operator decides.

**A job runs twice only if its worker did not end it in time.** The worker died, dropped the job, or was frozen or cut
off for longer than its hold. Otherwise rule 1 leaves the row to it. The later attempt has the larger number, and of two
that call `complete(on=…)` only one can commit. A job can also run again after it has ended well, if the database did
not answer from then until the hold ran out; the log says so.

`tests/jobs/test_rules.py` runs these statements in every order in which two workers can claim, renew, end and lose a
job, and breaks their conditions one by one. `python -m tests.jobs.attack` kills workers at random.
"""

from __future__ import annotations

import functools
import math
import os
import threading
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import IO, Any, NamedTuple

from sqlalchemy import (
    ColumnElement,
    Connection,
    Double,
    Select,
    Text,
    Update,
    and_,
    bindparam,
    case,
    cast,
    delete,
    exists,
    func,
    literal,
    literal_column,
    null,
    or_,
    select,
    tuple_,
    update,
)

from election.clock import SystemClock
from politics.jobs.bulk_insert import put_lines
from politics.jobs.database import Change, Database, Prepared
from politics.jobs.scan_cursor import Marks, after, parameters
from politics.jobs.tables import BATCH, JobState, jobs, queues
from politics.jobs.user_connection import Lent

c = jobs.c
GONE = "its worker has died, or has hung for longer than its hold: "
FOREVER = 1e11
"""Seconds that stand for infinity in MySQL, which has none."""
SECONDS: ColumnElement[float] = bindparam("seconds", type_=Double)
HOPELESS = c.failures >= c.retries
FREE = {"state": JobState.WAITING.sql, "until": null()}

When = datetime | timedelta | None
"""When a job is to run: at a time, after a while, or (None) now."""
Name = tuple[int, int]
"""A job's id and its attempt."""


class Claimed(NamedTuple):
    """A job as the worker that claims it gets it."""

    id: int
    data: str
    attempt: int
    failures: int
    key: str | None
    priority: int


class Mark(NamedTuple):
    """A moment in the life of a queue."""

    newest: int
    """The largest id that a job had."""
    moment: float
    """The time of day, by the clock of the database."""


class Outlook(NamedTuple):
    """Whether there is something to do, and when there may be."""

    waiting: bool
    """Whether a job can be claimed now."""
    seconds: float
    """Seconds until the state of some job ends by itself. Then it is time to `settle`."""


class JobTable:
    """The jobs of one queue. All methods raise as `Database.run` does.

    Args:
        database: has the table.
        queue: the name of the queue.
    """

    def __init__(self, database: Database, queue: str) -> None:
        self._database, self.queue, self._idle = database, queue, True
        self._left, self._leaving, self._now = dict[str, float](), threading.Lock(), SystemClock().now
        self._marks, self.hurrying = Marks(), database.hurrying
        self._ours = c.queue == queue
        self._running = and_(self._ours, c.state == JobState.RUNNING.sql)
        self._prepare_putting()
        first = self._prepare_claiming()
        self._prepare_ending()
        self._prepare_settling(first)

    def _prepare_putting(self) -> None:
        """Make the statements that put a job, and the one that finds the job which has the same key."""
        # The tables of an early version have no defaults.
        begun = {"attempt": 0, "failures": 0}
        later = {"queue": self.queue, "state": JobState.LATER.sql, "put_at": self._database.now}
        self._later = self._database.insert(jobs).values(**later, **begun)
        self._insert = self._later.values(state=JobState.WAITING.sql)
        self._put, self._put_once = self._one(self._insert)
        same_key = and_(self._ours, c.key == bindparam("its_key", type_=Text), c.state < JobState.DONE.sql)
        self._same_key = Prepared(select(c.id).where(same_key))

    def _prepare_claiming(self) -> Select[tuple[int]]:
        """Make the statements that claim a job and renew claims; return the one that finds the first waiting job."""
        now, steady = self._database.now, self._database.steady
        paused = exists().where(queues.c.name == self.queue, queues.c.paused)
        left = (func.substr(c.data, 1, len(beginning)) != beginning for beginning in self._left)
        waiting = select(c.id).where(self._ours, c.state == JobState.WAITING.sql, ~paused, *left)
        this = waiting.where(c.id == bindparam("wanted"))
        if self._database.on_mysql:
            # With any other index, it would sort all jobs that wait, and lock them.
            waiting = waiting.with_hint(jobs, "FORCE INDEX (politics_jobs_next)")
            first = waiting.order_by(literal_column("urgency"), c.id).limit(1)
        else:
            first = waiting.order_by(c.priority.desc(), c.id).limit(1)
        self._first = Prepared(first)
        claimed: dict[str, Any] = {"state": JobState.RUNNING.sql, "attempt": c.attempt + 1, "began_at": now}
        claimed["holder"] = bindparam("worker", callable_=lambda: self._database.holder(os.getpid()), type_=Text)
        claimed["result"] = null()  # it may have the progress of an earlier attempt
        change = update(jobs).values(**claimed, until=steady + SECONDS, lease=SECONDS)
        before = c.id <= bindparam("newest"), func.coalesce(c.began_at, 0.0) < bindparam("moment", type_=Double)
        searches = [each.with_for_update(skip_locked=True) for each in (first, first.where(*before), this)]
        columns = [c[name] for name in Claimed._fields]
        self._claim, self._claim_before, self._claim_this = (
            Change(search, change, *columns, one=True) for search in searches
        )
        self._claim_after = functools.cache(
            lambda marks, before: Prepared(change.where(c.id == after(searches[before], marks)).returning(*columns))
        )
        self._moment_now = Prepared(select(func.max(c.id), now))
        these = c.id.in_(bindparam("their_ids", expanding=True))  # by which MySQL finds them, and locks no others
        held = and_(these, self._running, tuple_(c.id, c.attempt).in_(bindparam("held", expanding=True)))
        renewed = update(jobs).values(until=steady + c.lease)
        self._renew = Change(_unlocked(held, None), renewed, c.id, c.attempt, listed=True)
        self._held = select(c.id, c.attempt).where(held)
        return first

    def _prepare_ending(self) -> None:
        """Make the statements that a worker uses when a job of its own has ended."""
        now, said = self._database.now, bindparam("said", type_=Text)
        mine = and_(self._running, c.id == bindparam("job"), c.attempt == bindparam("its_attempt"))
        end = update(jobs).where(mine).values(ended_at=now)
        done = {"state": JobState.DONE.sql, "until": now + SECONDS, "result": said}
        done["error"] = bindparam("unkept", type_=Text)
        self._complete, self._delete = Prepared(end.values(done)), Prepared(delete(jobs).where(mine))
        self._fate = Prepared(select(c.state, c.attempt, c.error).where(c.id == bindparam("job")))
        final = or_(HOPELESS, cast(SECONDS, Double).is_(None))
        again = {"state": case((final, JobState.DEAD.sql), else_=JobState.LATER.sql)}
        again["until"] = case((final, null()), else_=now + SECONDS)
        failed = _set(ended_at=now, error=said, **again, failures=c.failures + 1)
        self._fail = Change(select(c.id).where(mine).with_for_update(), failed, c.state, one=True)
        self._release = Prepared(end.values(FREE))
        self._put_off = Prepared(end.values(state=JobState.LATER.sql, until=now + SECONDS, error=said))
        self._report = Prepared(update(jobs).where(mine).values(result=said))
        self._free_key = Prepared(update(jobs).where(mine).values(key=null()))

    def _prepare_settling(self, first: Select[tuple[int]]) -> None:
        """Make the statements that change the state of jobs whose time has come, and the one that says when that is."""
        now, steady = self._database.now, self._database.steady
        expired = and_(self._running, c.until <= steady)
        if not self._database.on_server:  # a hold from the future was made before a restart: see `Database`
            expired = and_(self._running, or_(c.until <= steady, c.until - c.lease > steady))
        gone = {
            "state": case((HOPELESS, JobState.DEAD.sql), else_=JobState.WAITING.sql),
            "until": null(),
            "ended_at": now,
        }
        due = and_(self._ours, c.state == JobState.LATER.sql, c.until <= now)
        old = and_(self._ours, c.state == JobState.DONE.sql, c.until <= now)
        self._settle = Change(_unlocked(due), update(jobs).values(FREE)), Change(_unlocked(old), delete(jobs))
        lost = _set(**gone, error=GONE + c.holder, failures=c.failures + 1)
        self._expire = Change(_unlocked(expired), lost, *(c[name] for name in Claimed._fields), c.state, c.error)
        soonest = select(func.min(c.until)).where(self._ours, c.until.is_not(None))
        clocks = {JobState.LATER: now, JobState.RUNNING: steady, JobState.DONE: now}
        ends = (soonest.where(c.state == state.sql).scalar_subquery() - clock for state, clock in clocks.items())
        # With `exists`, PostgreSQL would read the whole table, with all jobs that are done.
        self._look = Prepared(select(first.scalar_subquery().is_not(None), *ends))

    def _one(self, insert: Any) -> tuple[Prepared, Prepared]:
        """Return the statement that puts one job, and the one that does so only if its key is free."""
        values = {name: bindparam(name, type_=c[name].type) for name in ("data", "priority", "key", "retries")}
        rows = (row := insert.values(values)), self._database.once(row)
        put, once = (Prepared(each.returning(c.id) if self._database.returning else each) for each in rows)
        return put, once

    def _moment(self, when: datetime | timedelta) -> ColumnElement[float]:
        if isinstance(when, datetime):
            return literal(when.timestamp(), Double)
        return self._database.now + when.total_seconds()

    def put(self, job: dict[str, Any], when: When, on: Lent | None) -> int:
        """Put a job and return its id. If its key is taken, return the id of the job that has it."""
        put, once = (
            (self._put, self._put_once) if when is None else self._one(self._later.values(until=self._moment(when)))
        )
        while not (found := self._database.run(put if job["key"] is None else once, job, on)):
            if found := self._database.run(self._same_key, {"its_key": job["key"]}, on):
                return int(found[0][0])  # otherwise the job that had the key has just ended, and we try again
        self._database.tell(self.queue, on)
        return int(found[0][0])

    def put_many(self, lines: IO[str], same: dict[str, Any], when: When, on: Lent | None) -> list[int]:
        """Put a job without a key for the data in each line, all or none; return their ids. All have the `same`."""

        def put(connection: Connection) -> list[int]:
            times = self._database.now, null() if when is None else self._moment(when)
            put_at, until = connection.execute(select(*times)).one()
            state = JobState.WAITING if when is None else JobState.LATER
            row = {"queue": self.queue, "state": int(state), "attempt": 0, "failures": 0, **same}
            return put_lines(self._database, connection, {**row, "put_at": put_at, "until": until}, lines)

        if on is None:
            found = self._database.together(put)
        elif isinstance(mine := self._database.lent(on), Connection):
            found = put(mine)
        else:
            lines.seek(0)
            found = [self.put({"data": line[:-1], "key": None, **same}, when, on) for line in lines]
        self._database.tell(self.queue, on)
        return found

    def mark(self) -> Mark:
        """Return what tells the jobs that are there now from those that are put later."""
        newest, moment = self._database.run(self._moment_now)[0]
        return Mark(newest or 0, moment)

    def claim(self, seconds: float, before: Mark | None = None) -> Claimed | None:
        """Claim the first waiting job, and hold it for so many seconds; None if no job waits.

        With `before`, claim only what was there at that time, and has not been claimed since.
        """
        if self._left:
            self._leave()
        if self._idle and not self._database.on_postgresql and not self._database.run(self._first):
            return None  # the update below would lock SQLite's file even if it changed nothing
        values = {"seconds": seconds, **(before._asdict() if before else {})}
        marks = self._marks.get(self._now()) if self._database.on_postgresql else []
        claimed = marks and self._search(self._claim_after(len(marks), before is not None), values | parameters(marks))
        if not claimed:
            claimed = self._search(self._claim_before if before else self._claim, values, whole=True)
        self._idle = not claimed
        return claimed or None

    def _search(self, claim: Prepared | Change, values: Mapping[str, Any], *, whole: bool = False) -> Claimed | None:
        begun = self._now()
        # After a loss of power, SQLite may give the same attempt again. But the worker that had it is gone, too.
        found = self._database.run(claim, values, safe=False)
        claimed = Claimed(*found[0]) if found else None
        self._marks.note(begun, self._now(), claimed and (claimed.priority, claimed.id), whole=whole)
        return claimed

    def claim_this(self, job: int, seconds: float) -> Claimed | None:
        """Claim the job with this id, and hold it for so many seconds; None if it does not wait in this queue."""
        found = self._database.run(self._claim_this, {"seconds": seconds, "wanted": job}, safe=False)
        return Claimed(*found[0]) if found else None

    def look(self) -> Outlook:
        """Find out what there is to do. This only reads."""
        waiting, *ends = self._database.run(self._look)[0]
        return Outlook(bool(waiting), min((end for end in ends if end is not None), default=math.inf))

    def settle(self) -> list[tuple[Claimed, JobState, str]]:
        """Change the states that have ended by themselves: a time has come, a worker has died, a result is old.

        Return the jobs whose workers have died, with their new state and the error that they have now.
        """
        for statement in self._settle:
            self._database.run(statement, safe=False)
        lost = self._database.run(self._expire, safe=False)
        return [(Claimed(*job), JobState(state), error) for *job, state, error in lost]

    def renew(self, held: Collection[Name]) -> tuple[set[Name], set[Name]]:
        """Renew our holds of these jobs and attempts; return those that are renewed, and those that are lost.

        A job that is in neither set is still ours, but its row is locked, perhaps by our own transaction that completes
        it. We do not wait for that, since the other holds could run out meanwhile.
        """
        names = {"held": list(held), "their_ids": [job for job, _ in held]}
        renewed = {(job, attempt) for job, attempt in self._database.run(self._renew, names, safe=False)}
        if len(renewed) == len(held):
            return renewed, set()
        return renewed, set(held) - renewed - {(job, attempt) for job, attempt in self._database.run(self._held, names)}

    def complete(
        self, job: int, attempt: int, result: str | None, keep: float, on: Lent | None, unkept: str | None = None
    ) -> bool:
        """Make a job done, and keep it for `keep` seconds. Return False if it was not ours any more.

        `unkept` says why there is no result; it is written into the column of errors. Version 0.2.0 neither writes nor
        reads it there: if the worker or the caller has that version, the caller gets None as the result.
        """
        mine: dict[str, Any] = {"job": job, "its_attempt": attempt}
        keep = min(keep, FOREVER) if self._database.on_mysql else keep
        if keep:
            changed = self._database.run(self._complete, mine | {"said": result, "unkept": unkept, "seconds": keep}, on)
        else:
            changed = self._database.run(self._delete, mine, on)
        if changed or on is not None:
            return bool(changed)
        # Perhaps we did this before, and the answer was lost: then the row has our attempt, or is deleted.
        state, its_attempt, _ = self._found(job) or (JobState.DONE, attempt, None)
        return (state, its_attempt) == (JobState.DONE, attempt)

    def _found(self, job: int) -> tuple[int, int, str | None] | None:
        """Return a job's state, attempt and error; None if it is not there any more."""
        return next(iter(self._database.run(self._fate, {"job": job})), None)

    def fail(self, job: int, attempt: int, error: str, pause: float | None) -> JobState | None:
        """Let a job that has failed wait for `pause` seconds before its next try.

        Without a pause, or if it has no tries left, it becomes a dead letter. Return its new state; None if it was not
        ours any more.
        """
        mine = {"job": job, "its_attempt": attempt, "seconds": pause}
        try:
            found = self._database.run(self._fail, {**mine, "said": error})
        except UnicodeEncodeError:  # the database has an old encoding, in which not everything can be said
            error = error.encode("ascii", "backslashreplace").decode()
            found = self._database.run(self._fail, {**mine, "said": error})
        if found:
            state = found[0][0]
        else:  # perhaps we did this before, as in `complete`
            state, *how = self._found(job) or (None,)
            if how != [attempt, error]:
                return None
        self._database.tell(self.queue)  # idle workers look again, and learn how long the pause is
        return JobState(state)

    def leave_to_others(self, beginning: str, seconds: float) -> None:
        """Claim no jobs whose data begin so, for so many seconds, unless there are too many kinds for a statement."""
        if len(self._left) < 100:
            self._leave({beginning: self._now() + seconds})

    def _leave(self, more: Mapping[str, float] = {}) -> None:
        """Leave more jobs to others, and no longer those whose time is over."""
        with self._leaving:
            now, before = self._now(), self._left
            self._left = {each: end for each, end in {**before, **more}.items() if end > now}
            if self._left.keys() != before.keys():
                self._prepare_settling(self._prepare_claiming())

    def put_off(self, job: int, attempt: int, why: str, pause: float) -> None:
        """Let the job wait for `pause` seconds, if it is ours. That does not count as a failure."""
        self._database.run(self._put_off, {"job": job, "its_attempt": attempt, "said": why, "seconds": pause})
        self._database.tell(self.queue)

    def report(self, job: int, attempt: int, progress: str) -> bool:
        """Keep what a job reports while it runs, in the column of its result; return whether it is still ours."""
        mine = {"job": job, "its_attempt": attempt, "said": progress}
        return bool(self._database.run(self._report, mine, safe=False))

    def free_key(self, job: int, attempt: int) -> bool:
        """Let another job have the key of this one; return whether it was still ours."""
        return bool(self._database.run(self._free_key, {"job": job, "its_attempt": attempt}))

    def release(self, job: int, attempt: int) -> bool:
        """Let another worker claim the job now; return whether it was still ours."""
        changed = bool(self._database.run(self._release, {"job": job, "its_attempt": attempt}, safe=False))
        if changed:
            self._database.tell(self.queue)
        return changed


def _set(**values: Any) -> Update:
    """Return the update that sets these columns.

    MySQL sets one after the other. So a column from whose old value others are made comes last.
    """
    return update(jobs).ordered_values(*((c[name], value) for name, value in values.items()))


def _unlocked(condition: ColumnElement[bool], most: int | None = BATCH) -> Select[tuple[int]]:
    """Return the query for the ids of the jobs that fulfil the condition, without those that somebody has locked.

    So on PostgreSQL nobody waits for the row of a job, except to put a job with the same key. This excludes deadlocks
    among us, and a long transaction that completes a job holds up nobody. While that is open, its lock keeps the job
    from others.
    """
    return select(c.id).where(condition).order_by(c.until).limit(most).with_for_update(skip_locked=True)
