"""Enqueue each call of a scheduled tick exactly once, even if several processes run the tick.

A `Scheduler` reruns a tick after a crash, when some of its jobs may already be enqueued. A job's `key` does not prevent
duplicates, because it is freed when the job finishes. So each schedule has one row per call enqueued for its latest
tick, plus a header row with that tick. `put_once` does the following in one transaction:

1. Write its tick to the header row, which locks it. Fail if the row has a later tick.
2. Delete the rows of earlier ticks.
3. If this call has a row, return its job id. Otherwise enqueue the job and add the row.

**Exactly one job results**, regardless of crashes and pauses. Suppose two processes enqueue the same call for the same
tick. The lock makes one start step 2 after the other's transaction has ended. If that transaction committed, its row
still exists, because only a later tick deletes it, and step 1 fails after a later tick. If it rolled back, there is
neither a row nor a job.

The table never holds more than one tick's calls per schedule. For bucket workers, each bucket is a schedule.
"""

import hashlib
import json
from collections.abc import Callable

from sqlalchemy import BigInteger, Column, Connection, Index, Table, Text, case, delete, insert, select

from election.errors import StaleFence
from politics.jobs.databases.database import Database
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
"""The calls enqueued for each schedule's latest tick. The header row has an empty `call`."""
Index("politics_jobs_ticks_old", ticks.c.schedule, ticks.c.tick)


def put_once(database: Database, term: Term, call: object, put: Callable[[Connection], int]) -> int:
    """Enqueue a job for this term's tick unless the same call already was, and return the job's id.

    Args:
        database: the job database.
        term: the term that the scheduler passed to the running function.
        call: distinguishes the jobs that one tick enqueues.
        put: enqueues the job in the given connection's transaction and returns its id.

    Raises:
        BadJob: the term does not belong to a tick.
        StaleFence: this process was paused, and another has already enqueued jobs for a later tick.
    """
    if term.tick is None:
        raise BadJob("once= needs the term of a tick, from a Scheduler or a worker with a schedule")
    name = term.name
    tick = term.iteration
    canonical_call = json.dumps(as_json(dumps(call)), sort_keys=True)
    digest = hashlib.sha256(canonical_call.encode()).hexdigest()
    header = database.insert(ticks).values(schedule=name, call="", tick=tick, job=0)
    later_tick = case((ticks.c.tick < tick, tick), else_=ticks.c.tick)
    write_header = database.upsert(header, tick=later_tick)
    in_schedule = ticks.c.schedule == name

    def put_in(connection: Connection) -> int:
        # Locks the header row, so other processes with the same schedule wait for our commit.
        connection.execute(write_header)
        latest = connection.execute(select(ticks.c.tick).where(in_schedule, ticks.c.call == "")).scalar()
        if latest != tick:
            raise StaleFence(name, tick, latest or 0)
        connection.execute(delete(ticks).where(in_schedule, ticks.c.tick < tick))
        job = connection.execute(select(ticks.c.job).where(in_schedule, ticks.c.call == digest)).scalar()
        if job is None:
            job = put(connection)
            connection.execute(insert(ticks).values(schedule=name, call=digest, tick=tick, job=job))
        return int(job)

    return database.run_in_transaction(put_in)
