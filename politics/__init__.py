"""Leader election and service discovery. Run the same daemon on several hosts, and only one runs the job at a time.

    class Mailer(TokenWorker):
        group = "mailer"
        iteration_length = 60

        def perform(self, term: Term) -> None:
            ...

    Mailer(store="memcached://cache.example.com").process()

Use `TokenWorker` for one job, `Scheduler` for many, `Lock` for a block of code, and `Registry` to find services. The
guarantees and their limits are in docs/leases.md.
"""

# Start reading at `worker/token_worker.py`. Names are imported on first use, so `import politics` is cheap.

from typing import TYPE_CHECKING, Any

from politics import _compat

if TYPE_CHECKING:
    from discovery import Registry
    from election import (
        BadPolicy,
        BadStoreURL,
        ElectionError,
        Event,
        FenceGuard,
        LeadershipLost,
        Lock,
        Semaphore,
        StoreUnavailable,
    )
    from politics.leading import lead, run_while_leading
    from politics.leading.shared import Shared
    from politics.ops.group import Group
    from politics.peers.peer import Peer
    from politics.scheduling.scheduler import Scheduler
    from politics.sharding.shard_worker import ShardWorker
    from politics.sharing.feeds.feed import feed
    from politics.sharing.feeds.items import items
    from politics.sharing.feeds.lines import lines
    from politics.sharing.feeds.rows import rows
    from politics.sharing.static_queue import StaticQueueWorker
    from politics.worker.attempts import Retry
    from politics.worker.history.reader import run_history
    from politics.worker.history.runs import RunRecord
    from politics.worker.term import Term
    from politics.worker.token_worker import TokenWorker

    BadAddress = BadStoreURL

__all__ = [
    "BadPolicy",
    "BadStoreURL",
    "ElectionError",
    "Event",
    "FenceGuard",
    "Group",
    "LeadershipLost",
    "Lock",
    "Peer",
    "Registry",
    "Retry",
    "RunRecord",
    "Scheduler",
    "Semaphore",
    "ShardWorker",
    "Shared",
    "StaticQueueWorker",
    "StoreUnavailable",
    "Term",
    "TokenWorker",
    "feed",
    "items",
    "lead",
    "lines",
    "rows",
    "run_history",
    "run_while_leading",
]

__version__ = "0.5.0.dev0"

_HOMES = {
    "BadPolicy": "election",
    "BadStoreURL": "election",
    "ElectionError": "election",
    "Event": "election",
    "FenceGuard": "election",
    "Group": "politics.ops.group",
    "LeadershipLost": "election",
    "Lock": "election",
    "Peer": "politics.peers.peer",
    "Registry": "discovery",
    "Retry": "politics.worker.attempts",
    "RunRecord": "politics.worker.history.runs",
    "Scheduler": "politics.scheduling.scheduler",
    "Semaphore": "election",
    "ShardWorker": "politics.sharding.shard_worker",
    "Shared": "politics.leading.shared",
    "StaticQueueWorker": "politics.sharing.static_queue",
    "StoreUnavailable": "election",
    "Term": "politics.worker.term",
    "TokenWorker": "politics.worker.token_worker",
    "feed": "politics.sharing.feeds.feed",
    "items": "politics.sharing.feeds.items",
    "lead": "politics.leading",
    "lines": "politics.sharing.feeds.lines",
    "rows": "politics.sharing.feeds.rows",
    "run_history": "politics.worker.history.reader",
    "run_while_leading": "politics.leading",
}


def __getattr__(name: str) -> Any:
    """Import a public name on first use. A deprecated name emits a warning.

    Raises:
        ImportError: another module shadows one of our packages.
    """
    if name not in _HOMES and name not in _compat.RENAMED[__name__]:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from politics.name_clash import check_name_clash

    check_name_clash()
    # Deferred, because `import politics` must work next to an unrelated `election` module.
    from election.runtime.lazy_imports import lazy_getattr

    return lazy_getattr(__name__, _HOMES, renamed=_compat.RENAMED[__name__], stacklevel=3)(name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
