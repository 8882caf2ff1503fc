"""Claim and inspect the jobs of a `Queue`."""

from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest
from sqlalchemy import Engine, NullPool, create_engine, text

from election import StoreUnavailable
from politics.jobs import Job, Queue
from tests.support.registers import client
from tests.support.waiting import DEADLINE


def create_our_tables(url: str) -> None:
    with client(url) as register:
        assert register.swap("a", b"1", None) is not None
    queue = Queue(url)
    assert queue.size() == 0
    queue.close()


def users_engine(url: str) -> Engine:
    """Return the application's own engine for the job database on a server."""
    address = url.partition("?")[0]
    if url.startswith("mysql"):
        return create_engine(address.replace("mysql:", "mysql+pymysql:"), poolclass=NullPool)
    address = address.replace("postgresql:", "postgresql+psycopg:")
    return create_engine(address, poolclass=NullPool, connect_args={"prepare_threshold": None})


def drained(queue: Queue) -> list[Any]:
    """Complete all waiting jobs and return their data."""
    done = []
    for job in queue.flush():
        with job:
            done.append(job.data)
    return done


def taken(queue: Queue, timeout: float = DEADLINE) -> Job:
    """Claim the next job, or fail."""
    job = queue.claim(timeout)
    assert job is not None
    return job


def row(queue: Queue, job: int) -> Any:
    statement = text(f"SELECT state, attempt, failures, error, result FROM politics_jobs WHERE id = {job}")
    return next(iter(queue._database.run(statement)), None)


def term(tick: int, name: str = "shop/bill") -> Any:
    """A stub for the term of a tick."""
    return SimpleNamespace(name=name, iteration=tick, tick=datetime.fromtimestamp(tick, UTC))


def queue_error(url: str) -> str:
    """Assert that enqueueing fails permanently, and return the message."""
    with Queue(url) as queue, pytest.raises(StoreUnavailable) as caught:
        queue.put(1)
    assert caught.value.permanent
    return str(caught.value)


"""A crowd at a store's connection, without its threads."""

import contextlib
import threading
from collections.abc import Iterator
from unittest.mock import patch

from election.request_queue import PLACES_AT_FRONT, RequestQueue


class _BusyLock:
    """A lock that only a caller who waits can get, as when a crowd keeps passing it on."""

    def __init__(self, lock: threading.Lock) -> None:
        self._lock = lock
        self.release = lock.release
        self.__exit__ = lock.__exit__

    def acquire(self, blocking: bool, timeout: float = -1) -> bool:
        return blocking and self._lock.acquire(timeout=timeout)


@contextlib.contextmanager
def full_front(queue: RequestQueue) -> Iterator[None]:
    """Hold back all requests during the block, except for those that may overtake a crowd."""
    with contextlib.ExitStack() as stack:
        for _ in range(PLACES_AT_FRONT):
            stack.enter_context(next(queue._places))
        stack.enter_context(patch.object(queue, "lock", _BusyLock(queue.lock)))
        yield
