"""Tells the locks that a job's rerun takes which process has left the run unfinished. See `rules.is_left_by`."""

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar

from election.record import Record

predecessor = ContextVar[Record | None]("predecessor", default=None)
"""In a rerun, the lease record of the unfinished run. The process's other threads, such as web requests, see None."""


@contextlib.contextmanager
def as_rerun_of(record: Record | None) -> Iterator[None]:
    """Set `predecessor` for the block."""
    token = predecessor.set(record)
    try:
        yield
    finally:
        predecessor.reset(token)
