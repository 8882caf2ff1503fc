"""The kinds of worker that can be monitored, and their leases."""

from typing import Any

from politics.scheduling.scheduler import Scheduler
from politics.sharding.balance import shard_lease_name
from politics.sharding.shard_worker import ShardWorker
from politics.worker.token_worker import GroupWorker

Runnable = GroupWorker[Any] | ShardWorker | Scheduler


def leases_of(worker: Runnable) -> list[str]:
    """Return the names of the leases that a worker campaigns for."""
    if isinstance(worker, ShardWorker):
        return [shard_lease_name(worker.group, shard) for shard in range(worker.shards)]
    return list(worker.jobs) if isinstance(worker, Scheduler) else [worker.group]
