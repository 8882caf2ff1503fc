"""A priority queue of deadlines."""

import heapq
from collections.abc import Hashable
from math import inf

_SPARE_ENTRIES = 64  # so that a small heap is not rebuilt all the time


class Deadlines[T: Hashable]:
    """A heap with at most one deadline per item.

    Moving or dropping a deadline leaves a stale heap entry. These are purged once they make up half of the heap, so it
    stays small however often items are renewed.
    """

    def __init__(self) -> None:
        self._latest: dict[T, int] = {}  # item -> sequence number of its current heap entry
        self._heap: list[tuple[float, int, T]] = []  # (deadline, sequence number, item)
        self._count = 0
        self.next = inf  # no item is due before this time, which may come from a stale entry

    def set(self, item: T, when: float) -> None:
        """Set or replace the item's deadline; infinity means none."""
        if when == inf:
            self.drop(item)
            return
        self._count += 1
        self._latest[item] = self._count
        heapq.heappush(self._heap, (when, self._count, item))
        self._compact()
        self.next = self._heap[0][0]

    def drop(self, item: T) -> None:
        """Remove the item's deadline, if it has one."""
        if self._latest.pop(item, None) is not None:
            self._compact()
            self.next = self._heap[0][0] if self._heap else inf

    def pop(self, now: float) -> T | None:
        """Remove and return the earliest item that is due, or None."""
        while self._heap and self._heap[0][0] <= now:
            _, number, item = heapq.heappop(self._heap)
            self.next = self._heap[0][0] if self._heap else inf
            if self._latest.get(item) == number:
                del self._latest[item]
                return item
        return None

    def _compact(self) -> None:
        if len(self._heap) > 2 * len(self._latest) + _SPARE_ENTRIES:
            self._heap = [(when, number, item) for when, number, item in self._heap if self._latest.get(item) == number]
            heapq.heapify(self._heap)
