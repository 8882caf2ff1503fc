"""`StaticQueueWorker`: everybody works, each on one bucket at a time. The idea is from the Ruby gem Politics."""

from collections.abc import Callable
from typing import Unpack

from election import BadPolicy
from election.stores import address_of
from politics.runtime.awaitable_results import awaiting_result, preload_asyncio
from politics.runtime.validation import check_arguments
from politics.sharing.progress import WINDOW
from politics.sharing.run import SharedRun
from politics.worker.campaign import TokenRun
from politics.worker.term import Term
from politics.worker.token_worker import GroupWorker, WorkerOptions

BucketWork = Callable[[int, Term], object]


class StaticQueueWorker(GroupWorker[BucketWork]):
    """A daemon of which many copies run and all work: the leader assigns the buckets of each slot or tick to them.

    Subclass it and override `perform`, or pass the work to `process`. A bucket is a number from 0 to `buckets - 1`;
    what it stands for is up to you. Each is done once in each slot. If a worker dies in its bucket, somebody else gets
    it, with `term.takeover`. The next slot begins when all buckets are done.

    Args:
        buckets: how many there are, 1 to 2048; required, here or on the class, and the same for the whole group.
        leader_works: whether the leader works on buckets too (True).
        options: as for `TokenWorker`.

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
    """

    buckets: int = 0
    leader_works: bool = True
    _read_at_start = (*GroupWorker._read_at_start, "buckets")

    def __init__(
        self, *, buckets: int | None = None, leader_works: bool | None = None, **options: Unpack[WorkerOptions]
    ) -> None:
        for name, value in (("buckets", buckets), ("leader_works", leader_works)):
            if value is not None:
                setattr(self, name, value)
        super().__init__(**options)
        if type(self.buckets) is not int or not 1 <= self.buckets <= WINDOW:
            raise BadPolicy(f"{type(self).__name__} needs buckets, a number from 1 to {WINDOW}, not {self.buckets!r}")
        if not isinstance(self.leader_works, bool):
            raise BadPolicy(f"leader_works must be True or False, not {self.leader_works!r}")

    def perform(self, bucket: int, term: Term) -> object:
        """Do the work of one bucket. It may be `async def`, no generator. Each worker does one at a time.

        `term.lost` is set when the bucket is not certainly ours any more, or when this worker is to stop. `term.fence`
        grows each time a bucket is given to a worker, so each bucket needs a `FenceGuard` of its own.

        Return: the bucket is done. Raise `LeadershipLost` (`term.check()` does): somebody else gets it. Raise anything
        else: it is logged; the bucket is done, or with `on_error="retry"` somebody gets it again after a pause.
        """

    def _make_run(self, work: BucketWork, aloud: bool) -> TokenRun:
        check_arguments(type(self).__name__, work, "bucket", "term")
        preload_asyncio(work)

        @awaiting_result
        def call(term: Term) -> object:
            return work(term.event_fields["bucket"], term)

        remembers = self._register.shard(self.group).remembers
        agenda, means = self._make_agenda(rerun=True), self._run_dependencies()
        store = address_of(self._register)
        return SharedRun(self, call, agenda, remembers=remembers, store=store, aloud=aloud, **means)
