"""`Job`: what a worker gets from a queue. It holds the job until its block ends."""

from __future__ import annotations

import logging
import random
import shlex
import threading
import traceback
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self

from tenacity import retry_if_exception

from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.retries import backoff, retrying
from election.runtime.forks import fork_detector
from politics.jobs.errors import BadJob, JobLost
from politics.jobs.lease_renewer import Holds, JobHold
from politics.jobs.status import OnDead, tell_of_death
from politics.jobs.tables import JobState
from politics.jobs.transitions import JobTable
from politics.jobs.typed_json import loads
from politics.jobs.user_connection import Lent, is_open
from politics.jobs.validation import encoded, legible

log = logging.getLogger("politics")

AWAY = 5.0
"""Seconds for which a process leaves a job to others that it cannot begin, the first time, and all such jobs."""


class Job:
    """A job that this process holds. Do it in a block `with job:`. When the block ends, the job is done.

    If the block raises an `Exception`, the job has failed, and is tried again after a pause. The error is logged and
    kept with the job, and not raised again. After `retries` more tries the job is a dead letter, and after a `BadJob`
    at once.

    Other errors are raised again. After Ctrl-C another worker can have the job at once. `SystemExit` counts as a
    failure: otherwise a job that ends its worker would end one worker after the other.

    If you never enter the block and drop the job, another worker gets it when the hold has run out.
    """

    def __init__(
        self, table: JobTable, holds: Holds, hold: JobHold, *, backoff: float, keep: float, on_dead: OnDead | None
    ) -> None:
        self._table, self._holds, self._hold, self._on_dead = table, holds, hold, on_dead
        self.id, self.attempt, self.key = hold.job.id, hold.job.attempt, hold.job.key
        """The job's id; its attempt, which is 1 the first time and serves as a fence; and its key."""
        self.data = loads(hold.job.data)
        """The data that were put."""
        self.backoff, self.keep = backoff, keep
        """The same as for the queue. You may change them for this job while you hold it."""
        self._result: str | None = None
        self._unkept: str | None = None
        self._settled, self._on, self._forked = False, None, fork_detector()
        holds.add(hold)

    _on: Lent | None

    def __repr__(self) -> str:
        return f"<job {self.id} of {self._table.queue!r}, attempt {self.attempt}>"

    def keep_result(self, result: Any) -> None:
        """Keep a result with the job if its block ends well. It may be what `Queue.put` takes.

        Raises:
            BadJob: it cannot be kept; the message says why. If you catch this and the block ends well, the job is done,
                and the message is kept in place of the result.
        """
        self._result = self._unkept = None
        try:
            self._result = None if result is None else encoded(result)
        except BadJob as error:
            self._unkept = legible(f"its result could not be kept: {error}")
            raise

    def report(self, progress: Any) -> None:
        """Let whoever has put the job see how far it is: `report("generating 40 %")`.

        This writes into the database. So call it once a second, say, and not for each line of a file. If the database
        does not answer, the job goes on.

        Raises:
            BadJob: it is nothing that a job can have.
            JobLost: the job is not ours any more. Somebody may have canceled it.
        """
        text = encoded(progress)
        try:
            known = self._table.report(self.id, self.attempt, text)
        except StoreUnavailable as error:
            log.debug("%r has made progress, which could not be noted: %s", self, error)
            return
        if not known:
            raise self._lost()

    def free_key(self) -> None:
        """Let a job with the same key be put from now on, although this one still runs.

        Call this before you read what the job is about. Otherwise nobody notices what is changed after that: a job that
        is put for it is not put, since this one has the key.

        Raises:
            JobLost: the job is not ours any more.
            StoreUnavailable: the database has not answered.
        """
        if not self._table.free_key(self.id, self.attempt):
            raise self._lost()

    def remaining(self) -> float:
        """Return for how many seconds it is certain that no other worker gets this job; 0.0 if it is not certain."""
        return max(0.0, self._hold.until - SystemClock().now())

    def extend(self) -> None:
        """Renew the hold now. You need not call this: a thread renews the hold in time.

        Raises:
            JobLost: the job is not ours any more.
            StoreUnavailable: the database has not answered.
        """
        self._holds.renew([self._hold])
        if not self.remaining():
            raise self._lost()

    def complete(self, result: Any = None, *, on: Lent | None = None) -> None:
        """Make the job done before the end of its block.

        Args:
            result: kept with the job; as for `keep_result`.
            on: a connection or session of SQLAlchemy to the same database, or `django.db.connection`. Then the job is
                done if, and only if, its transaction is committed: what you write there happens exactly once.

        Raises:
            JobLost: the job is not ours any more. Let the error end your transaction.
            StoreUnavailable: the database has not answered.
        """
        if result is not None:
            self.keep_result(result)
        if not self._table.complete(self.id, self.attempt, self._result, self.keep, on, self._unkept):
            raise self._lost()
        self._on = on
        self._end()

    def release(self) -> None:
        """Let another worker have the job at once. How the block ends does not matter any more.

        Raises:
            StoreUnavailable: the database has not answered. Another worker gets the job when the hold has run out.
        """
        self._end()
        self._table.release(self.id, self.attempt)

    def put_off(self, why: object, same: str = "") -> None:
        """Leave the job, which has not begun, to others after a pause. That is no failure, but each pause is longer.

        Args:
            why: an operator sees it.
            same: what the data of all such jobs have in common, if others can have all of them for some seconds.
                Otherwise a worker that does not know a task would put off its jobs faster than others can do them.
        """
        first = min(self.backoff, AWAY)
        pause = backoff(self.attempt, random.random(), first=first, longest=120 * AWAY)
        if same:
            before, found, _ = self._hold.job.data.partition(same)
            self._table.leave_to_others(before + found, min(pause, first))
        try:
            self._until_told(lambda: self._table.put_off(self.id, self.attempt, legible(str(why)), pause))
        finally:
            self._end()

    def _lost(self) -> JobLost:
        why = "it took too long to renew it, or somebody has canceled it"
        remedy = "If a long call in C has kept all threads waiting, do such jobs with `politics work --processes`"
        return JobLost(f"{self!r} is not ours any more: {why}. {remedy}")

    def _end(self) -> None:
        self._settled = True
        self._holds.remove(self._hold)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        handled = isinstance(error, Exception)
        if self._forked() or (self._settled and error is None):  # the job is its parent's, not that of a forked child
            return False
        if self._settled and self._on is None:
            log.warning("%r has raised an error after its end, which stands", self, exc_info=error)
            return handled
        if self._on is not None and is_open(self._on):
            return False  # the error must undo the transaction, in which the job has become done
        try:
            if error is None:
                self._until_told(self.complete)
            elif handled or isinstance(error, SystemExit):
                self._until_told(lambda: self._fail(error))
            else:
                self.release()
        except (StoreUnavailable, JobLost) as trouble:
            log.warning("%r has ended, but that could not be noted. It may run again: %s", self, trouble)
        finally:
            self._end()
        return handled

    def _fail(self, error: BaseException) -> None:
        text = legible("".join(traceback.format_exception(error)))
        failures = self._hold.job.failures + 1
        pause = backoff(failures, random.random(), first=self.backoff, longest=3600.0)
        state = self._table.fail(self.id, self.attempt, text, None if isinstance(error, BadJob) else pause)
        if state is None:
            raise self._lost()
        outcome = f"it is tried again in {pause:.3g} s"
        if state is JobState.DEAD:
            again = f"`politics jobs retry --dead {shlex.quote(self._table.queue)}`"
            outcome = f"it is a dead letter now; {again} tries all of this queue again"
        log.warning("%r has failed, and %s", self, outcome, exc_info=error)
        if state is JobState.DEAD:
            tell_of_death(self._on_dead, self._table.queue, self._hold.job, error)

    def _until_told(self, tell: Callable[[], None]) -> None:
        """Tell the database how the job has ended. While it does not answer and the job is ours, try again."""
        try:
            tell()
        except StoreUnavailable as error:
            if error.permanent:  # our own transaction has locked the file, say
                raise
            retrying(
                SystemClock(),
                first=0.1,
                longest=2.0,
                retry=retry_if_exception(lambda error: isinstance(error, StoreUnavailable) and not error.permanent),
                wake=threading.Event(),
                stop=lambda _: not self.remaining(),
            )(tell)
