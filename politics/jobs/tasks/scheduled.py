"""Putting each job of a schedule's tick once, even if several processes run the tick.

A `Scheduler` runs a tick again if the process that ran it has died, and that process may have put some of the jobs. The
`key` of a job does not help, since it is free again when the job has ended. So a table has one row for each call that
was put for the last tick of a schedule, and one row that names this tick. `put_once` uses them in one transaction:

1. It writes its tick into that one row, unless a later one is there: then it fails. This locks the row until the
   transaction ends.
2. It deletes the rows of earlier ticks.
3. If there is a row for the same call, it returns the id of that job. Otherwise it puts the job, and a row for it.

**There is one job**, whichever process died where, and however late a paused one wakes up. Let two processes put the
same call for the same tick. Because of the lock, one begins step 2 after the transaction of the other has ended. If
that was committed, its row is there, because only a later tick deletes it; and after a later tick, step 1 fails. If it
was not committed, there is neither a row nor a job.

For each schedule, the table has at most the calls of one tick.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable

from sqlalchemy import BigInteger, Column, Connection, Index, Table, Text, case, delete, insert, select

from election.errors import StaleFence
from politics.jobs.database import Database
from politics.jobs.errors import BadJob
from politics.jobs.tables import metadata
from politics.jobs.typed_json import as_json, dumps
from politics.worker.term import Term

ticks = Table(
    "politics_jobs_ticks",
    metadata,
    Column("schedule", Text, primary_key=True),
    Column("call", Text, primary_key=True),
    Column("tick", BigInteger, nullable=False),
    Column("job", BigInteger, nullable=False),
)
"""The calls that were put for the last tick of each schedule. The row with an empty `call` names that tick."""
Index("politics_jobs_ticks_old", ticks.c.schedule, ticks.c.tick)


def put_once(database: Database, term: Term, call: object, put: Callable[[Connection], int]) -> int:
    """Put a job for the tick of this term, unless this call was put for it already; return the job's id.

    Args:
        database: the database of the jobs.
        term: the term that the scheduler has passed to the function that calls this.
        call: what tells this job from the others of the same tick.
        put: puts the job as part of the connection's transaction, and returns its id.

    Raises:
        BadJob: the term is not for a tick.
        StaleFence: jobs for a later tick have been put. This process was paused, and another has taken over.
    """
    if term.tick is None:
        raise BadJob("once= wants the term of a tick: that of a Scheduler, or of a worker with a schedule")
    name, tick = term.name, term.iteration
    digest = hashlib.sha256(json.dumps(as_json(dumps(call)), sort_keys=True).encode()).hexdigest()
    largest = case((ticks.c.tick < tick, tick), else_=ticks.c.tick)
    last = database.upsert(database.insert(ticks).values(schedule=name, call="", tick=tick, job=0), tick=largest)
    ours = ticks.c.schedule == name

    def put_in(connection: Connection) -> int:
        # This locks the row, so other processes that put jobs for this schedule wait until we commit.
        connection.execute(last)
        latest = connection.execute(select(ticks.c.tick).where(ours, ticks.c.call == "")).scalar()
        if latest != tick:
            raise StaleFence(name, tick, latest or 0)
        connection.execute(delete(ticks).where(ours, ticks.c.tick < tick))
        job = connection.execute(select(ticks.c.job).where(ours, ticks.c.call == digest)).scalar()
        if job is None:
            job = put(connection)
            connection.execute(insert(ticks).values(schedule=name, call=digest, tick=tick, job=job))
        return int(job)

    return database.together(put_in)
