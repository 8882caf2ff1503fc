"""The statements that renew leases on a server without opening a transaction.

A job that holds the GIL stalls the renewer between any two statements, and the server ends a transaction that is idle
for `IDLE_TRANSACTION_SECONDS`. An autocommit statement is never idle, and leaves no row locked.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import select, text, update

from politics.jobs.database import Database, Prepared
from politics.jobs.tables import AttemptId, JobState, jobs

c = jobs.c


def renew_unlocked(database: Database, queue: str, held: Collection[AttemptId]) -> bool:
    """Renew these leases, skipping locked rows. Return whether all were renewed."""
    if not held:
        return True
    if database.on_mysql:
        # LIMIT keeps the subquery from being merged into the UPDATE. With another index or join order, the UPDATE
        # would wait for locked rows. SQLAlchemy cannot write this join.
        table = f"{jobs.name} FORCE INDEX (PRIMARY)"
        ids = f"SELECT id FROM {table} WHERE {_is_held(held)} LIMIT {len(held)} FOR UPDATE SKIP LOCKED"
        sql = f"UPDATE ({ids}) AS unlocked STRAIGHT_JOIN {table} USING (id) SET until = {database.steady} + lease"
        renew = Prepared(text(sql))
    else:
        unlocked = select(c.id).where(text(_is_held(held))).with_for_update(skip_locked=True)
        renew = Prepared(update(jobs).where(c.id.in_(unlocked)).values(until=database.steady + c.lease))
    renewed_count: int = database.run(renew, {"its_queue": queue})
    return renewed_count == len(held)


def still_running(database: Database, queue: str, held: Collection[AttemptId]) -> set[AttemptId]:
    """Return which of these attempts are still running. There must be at least one to check."""
    query = Prepared(select(c.id, c.attempt).where(text(_is_held(held))))
    return {(job, attempt) for job, attempt in database.run(query, {"its_queue": queue})}


def _is_held(held: Collection[AttemptId]) -> str:
    """Return the condition as SQL, because a `Prepared` statement cannot take a list as a parameter."""
    ids = ", ".join(f"{job:d}" for job, _ in held)  # so that MySQL locks only these rows
    attempts = ", ".join(f"({job:d}, {attempt:d})" for job, attempt in held)
    return f"id IN ({ids}) AND (id, attempt) IN ({attempts}) AND queue = :its_queue AND state = {JobState.RUNNING:d}"
