"""`Receipt`: the id of a job that you have put, and later its result. `ResultStore` keeps results in memcached."""

from __future__ import annotations

import logging
import math
import threading
import uuid
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from tenacity import retry_if_exception

from election import open_register
from election.clock import SystemClock
from election.durations import Duration, total_seconds
from election.errors import BadStoreURL, StoreUnavailable
from election.retries import retrying
from election.stores.memcached.register import MemcachedRegister
from politics.jobs.database import Database
from politics.jobs.errors import NoResult
from politics.jobs.status import JobStatus, fate, status
from politics.jobs.tables import JobState
from politics.jobs.typed_json import dumps, loads
from politics.jobs.validation import error_summary

log = logging.getLogger("politics")

ELSEWHERE = "politics.result"
"""If memcached has a result, the database has this key in its place, with the name under which memcached has it."""


def _is_elsewhere(result: Any) -> bool:
    return isinstance(result, dict) and result.keys() == {ELSEWHERE}


def _may_pass(error: BaseException) -> bool:
    return isinstance(error, TimeoutError) or (isinstance(error, StoreUnavailable) and not error.permanent)


class ResultStore:
    """Keeps the results of tasks in memcached. It drops a result when its time is over, or when it needs the memory.

    Args:
        url: `memcached://host:port`, as for leases.

    Raises:
        BadStoreURL: the URL is malformed, or names another kind of store.
    """

    def __init__(self, url: str) -> None:
        self._register = open_register(url)
        self._server("any")

    def _server(self, name: str) -> MemcachedRegister:
        server = self._register.shard(name)
        if not isinstance(server, MemcachedRegister):
            raise BadStoreURL("results= must be memcached://host:port; without it the database keeps them")
        return server

    def put(self, job: int, result: Any, seconds: float) -> Any:
        """Keep a result for so many seconds. Return what to write into the database.

        That is the name of the result, or the result itself if memcached does not answer.
        """
        name = f"result-{job}-{uuid.uuid4().hex}"  # several databases may share this memcached
        try:
            self._server(name).keep(name, dumps(result).encode(), seconds)
        except StoreUnavailable as error:
            log.warning("the result of job %d is kept in the database: %s", job, error)
            return result
        return {ELSEWHERE: name}

    def get(self, result: Any) -> Any:
        """Return the result, where `result` is what `put` has returned.

        Raises:
            NoResult: memcached does not have it any more.
            StoreUnavailable: memcached did not answer.
        """
        if not _is_elsewhere(result):
            return result
        name = str(result[ELSEWHERE])
        if found := self._server(name).read(name):
            return loads(found.data.decode())
        raise NoResult("the result is not in memcached any more")

    def close(self) -> None:
        self._register.close()


helper: ContextVar[Callable[[int, str], None]] = ContextVar("politics_helper")
"""In a task: has a job of a queue done at once, if it waits and this worker may do it."""


class Receipt:
    """A job that was put. `id` is its number. In another process, `Jobs.receipt(id)` returns the same receipt."""

    def __init__(self, database: Database, number: int, results: ResultStore | None) -> None:
        self._database, self.id, self._results = database, number, results

    def __repr__(self) -> str:
        return f"<receipt of job {self.id}>"

    def status(self) -> JobStatus:
        """Return what has become of the job until now: its state, its progress, and how it has failed.

        Raises:
            StoreUnavailable: the database has not answered.
        """
        return status(self._database, self.id)

    def result(self, timeout: Duration | None = None) -> Any:
        """Wait until the job is done, and return what the task has returned. A tuple arrives as a list.

        If you call this in a task, the worker begins the job at once, in a thread more. Otherwise tasks that wait for
        others could take all threads, and nobody would do the others.

        Args:
            timeout: seconds to wait at most; None: as long as it takes.

        Raises:
            NoResult: the job is a dead letter, or its result could not be kept, or is not kept any more; the message
                says which.
            TimeoutError: it is not done yet.
            StoreUnavailable: the time is over, and the database has not answered, or waiting would not help.
        """
        now = SystemClock().now
        end = now() + (math.inf if timeout is None else total_seconds(timeout))
        return retrying(
            SystemClock(),
            first=0.02,
            longest=0.5,
            retry=retry_if_exception(_may_pass),
            wake=threading.Event(),
            stop=lambda _: now() >= end,
            remaining=lambda: end - now(),
        )(self._find)

    def _find(self) -> Any:
        """Return the result if it is there now; raise as `result` does."""
        found = fate(self._database, self.id)
        if not found:
            why = "a result is kept for `keep` seconds, and a job put with on= is there once you have committed"
            raise NoResult(f"job {self.id} is not there any more, or not yet: {why}")
        state, text, error, _, queue = found
        if state == JobState.DEAD:
            raise NoResult(f"job {self.id} is a dead letter: {error_summary(error or 'canceled')}")
        if state < JobState.RUNNING and (begin := helper.get(None)):
            begin(self.id, queue)
        if state != JobState.DONE:
            raise TimeoutError(f"job {self.id} is not done yet{f': {error_summary(error)}' if error else ''}")
        if error:
            raise NoResult(f"job {self.id} is done, but {error}")
        result = None if text is None else loads(text)
        if self._results:
            return self._results.get(result)
        if _is_elsewhere(result):
            raise NoResult(f"the result of job {self.id} is in memcached: give your Jobs the results= of its worker")
        return result
