"""The requests that wait for the sender (`combiner.py`), and the order in which it takes them.

The first request of a lock's attempt is *new work*. It waits outside the queue until that has room, so the queue stays
about one batch long however many callers want a lock. Everything else joins the queue immediately: a release, the
renewer's poll, a worker's request, and the rest of an attempt that has begun.

Callers take no lock here, because Ctrl-C could leak it. Each step is one atomic operation on a list or a dictionary.
"""

import contextlib
import itertools
import math
import time
from collections import OrderedDict
from collections.abc import Iterator

from election.request_queue import CHECK_INTERVAL_SECONDS
from election.stores.connections.batches import UNSENT, BlockedCaller, Kind, QueuedRequest, RequestBatch

MIN_ADMITTED = 16
"""How many new requests join even a full queue with each batch, so that other requests cannot starve the locks."""
THROTTLED_INTERVAL_SECONDS = 1.0
"""While renewals are behind, new requests join only this often. A holder may need a second lock before it can leave."""
MAX_CHECKS_PER_SECOND = 1000
"""How often all overdue callers together may check for an outage. Thousands of them would otherwise use up the CPU."""


def places_for_new_work(queued: int, batch_size: int, *, are_renewals_behind: bool, since_admission: float) -> int:
    """Return how many new requests may join the queue before the next batch. Pure."""
    if not are_renewals_behind:
        return max(batch_size - queued, min(MIN_ADMITTED, batch_size))
    if since_admission < THROTTLED_INTERVAL_SECONDS:
        return 0
    return min(MIN_ADMITTED, batch_size)


class Backlog:
    """One server's unsent requests. Any thread may `add` and `take`, and only the sender calls the other methods."""

    def __init__(self, batch_size: int) -> None:
        self._batch_size = batch_size
        self._queued: dict[QueuedRequest, None] = {}
        self._new = OrderedDict[QueuedRequest, None]()
        self._admitted_at = -math.inf
        self._has_batch_left = True
        """Whether a batch has left since the last admission. Until one does, a full queue must not grow."""

    def __len__(self) -> int:
        return len(self._queued) + len(self._new)

    @property
    def exceeds_a_batch(self) -> bool:
        """Whether the queue is long even without the new work, as when thousands of locks are released together."""
        return len(self._queued) > self._batch_size + MIN_ADMITTED

    def check_interval(self) -> float:
        """Return the seconds after which an overdue caller checks for an outage again."""
        return max(CHECK_INTERVAL_SECONDS, len(self) / MAX_CHECKS_PER_SECOND)

    def add(self, request: QueuedRequest, *, is_new_work: bool) -> None:
        """Leave a request to the sender."""
        requests = self._new if is_new_work else self._queued
        requests[request] = None

    def take(self, request: QueuedRequest) -> bool:
        """Remove a request. If both its caller and the sender try, exactly one of them gets True."""
        is_ours = request.take()
        self._new.pop(request, None)
        self._queued.pop(request, None)
        return is_ours

    def wake_overdue(self) -> None:
        """Return each overdue request of a blocked thread to that thread. Any thread may call this."""
        now = time.monotonic()
        for request in [*self._new, *self._queued]:
            if request.deadline <= now and isinstance(request.on_done, BlockedCaller) and self.take(request):
                request.on_done(UNSENT)

    def admit(self, size: int, *, are_renewals_behind: bool) -> None:
        """Move the oldest new work to the queue, as far as that has room for `size` requests."""
        if not self._new:
            return
        now = time.monotonic()
        places = places_for_new_work(
            len(self._queued),
            size,
            are_renewals_behind=are_renewals_behind,
            since_admission=now - self._admitted_at,
        )
        if self._queued and not self._has_batch_left:  # only fill the batch that is waiting
            places = min(places, max(0, size - len(self._queued)))
        if places:
            self._admitted_at = now
            self._has_batch_left = False
        with contextlib.suppress(KeyError):  # a caller has taken the last one back
            for _ in range(min(places, len(self._new))):
                request, _ = self._new.popitem(last=False)
                self._queued[request] = None

    def kinds(self) -> Iterator[Kind]:
        """Yield the kind of each request in the queue, oldest first."""
        return (request.kind for request in self._queued.copy())

    def next_batch(self, kind: Kind, size: int) -> RequestBatch | None:
        """Take the oldest requests of one kind. A later one never joins, so no answer is stale."""
        self._has_batch_left = True
        same_kind = (request for request in self._queued.copy() if request.kind == kind)
        taken = [request for request in itertools.islice(same_kind, size) if self.take(request)]
        return RequestBatch(taken) if taken else None
