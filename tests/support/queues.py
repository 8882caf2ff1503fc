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
