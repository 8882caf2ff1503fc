"""Decides `/readyz` and `Monitor.ready`: whether this process could lead. A failing job does not change that. Pure."""

from collections.abc import Collection
from typing import Protocol


class LocalLease(Protocol):
    """What a process knows about one of its leases."""

    @property
    def store_reachable(self) -> bool:
        """Whether the store has responded, and has not failed since."""
        ...

    @property
    def stuck(self) -> bool:
        """Whether the job is still running although its term has ended."""
        ...


def why_not_ready(leases: Collection[LocalLease], *, running: bool, may_write: bool) -> str | None:
    """Return what keeps a worker from leading, or None if it is ready."""
    if not running:
        return "the worker has ended"
    if not all(lease.store_reachable for lease in leases):
        return "the worker cannot reach its store"
    if not may_write:
        return "the worker may not write to its store"
    if any(lease.stuck for lease in leases):
        return "the worker is stuck in a job that has lost its lease"
    return None
