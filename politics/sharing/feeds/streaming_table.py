"""A pure assignment table for feeds: items arrive over time, results are reduced before they count, and items can fail.

A failure may be caused by the item or by its process. So an item is retried with backoff, and then dead-lettered, which
counts as done.
"""

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from politics.sharing.assignment_table import (
    FIRST_RETRY_SECONDS,
    MAX_RETRY_SECONDS,
    AssignmentTable,
    Availability,
    ItemAssignment,
)
from politics.sharing.feeds.attempts import DEFAULT_ATTEMPTS, MAX_DEAD_LETTERS, AttemptState, ItemAttempts
from politics.sharing.progress import WINDOW_ITEMS, Progress

RESERVED = Availability(math.inf, "", math.inf)
"""An entry in `_free` that is never due. It blocks an item while its result is reduced or its failure is stored."""


class StreamingTable(AssignmentTable):
    """An `AssignmentTable` that grows as the source is read.

    Args:
        failed_items: the history of items that have already failed.
        attempts: attempts before an item is dead-lettered.
        local_items: the items in doubt that were held in the previous feeder's process.
        local_timeout: seconds until those are reassigned if unclaimed.
        lost: see `FeedState.lost`. An unclaimed item is then no sign of a crash.
    """

    more = True
    """Whether the source may have more items than `size`. The feeder clears it when the source is exhausted."""

    def __init__(
        self,
        progress: Progress,
        *,
        size: int,
        fence: int,
        timeout: float,
        now: float,
        failed_items: Iterable[ItemAttempts] = (),
        attempts: int = DEFAULT_ATTEMPTS,
        local_items: Iterable[int] = (),
        local_timeout: float = 0.0,
        lost: bool = False,
    ) -> None:
        super().__init__(progress, size=size, fence=fence, timeout=timeout, now=now)
        self.failed_items = {history.number: history for history in failed_items}
        self.crashes: list[tuple[int, str]] = []
        """Items suspected of crashing a worker, with its `host:pid`. The reader passes each to `with_failure`."""
        self.data: dict[int, tuple[Any, int]] = {}
        """The payload and size of each unfinished item."""
        self._attempts = attempts
        self._requeued = set[int]()
        """Dead letters that are being retried. The base class still counts them as done."""
        self._suspects = set[int]()
        """Items that are assigned singly, because a worker died while holding them."""

        # For `expire`: what the previous feeder's own process held, and when to stop waiting for it.
        self._local_items = {*local_items}
        self._local_deadline = now + local_timeout
        self._lost = lost

        for history in self.failed_items.values():
            self._restore_failed_item(history, now)
        # How many items had succeeded when each item first failed, as far as this feeder knows.
        self._succeeded_before = dict.fromkeys(self.failed_items, self._succeeded())

    def _restore_failed_item(self, history: ItemAttempts, now: float) -> None:
        """Add what the failure store knows about an item to the progress that was read from the record."""
        number = history.number
        is_dead_letter = history.state is AttemptState.DEAD_LETTERED
        was_assigned = number < self._assigned  # `Progress` cannot show any later item as done
        if history.state is AttemptState.REQUEUED:  # a consumer may be retrying it right now
            self.requeue(number, in_doubt=True)
        elif is_dead_letter and was_assigned and not self.is_done(number):
            self._in_doubt.pop(number, None)  # the previous feeder exited before recording it as done
            self._finish(number)
        elif number in self._free:  # it waits for a retry, so start its backoff again
            self._free[number] = Availability(now + self._backoff(history))

    @property
    def complete(self) -> bool:
        """Whether the source is exhausted and all items are done."""
        return not self.more and self.all_done

    @property
    def all_done(self) -> bool:
        """Whether all items read so far are done."""
        return self._mark >= self.size and not self._requeued

    @property
    def dead_letters(self) -> int:
        """The number of dead-lettered items."""
        return sum(1 for history in self.failed_items.values() if history.state is AttemptState.DEAD_LETTERED)

    def progress(self, own: str = "") -> Progress:
        """See `AssignmentTable.progress`. Requeued items still count as done."""
        progress = super().progress(own)
        return replace(progress, free=tuple(number for number in progress.free if number not in self._requeued))

    def is_done(self, number: int) -> bool:
        """Return whether an item is done and not requeued."""
        if number in self._requeued:
            return False
        if number < self._mark:
            return True
        bit = (self._done >> (number - self._mark)) & 1
        return bit == 1

    def grow(self, ahead: int) -> bool:
        """Add one item. Return False if `ahead` items are already waiting, or the record has no room for more."""
        if self.size - self._assigned >= ahead or self.size - self._mark >= WINDOW_ITEMS:
            return False
        self.size += 1
        return True

    @property
    def all_released(self) -> bool:
        """Whether no item is held, reserved or in doubt, except requeued ones, whose numbers `renumber` keeps."""
        held = {number for session in self.sessions.values() for number in session.fences}
        held |= {number for number, free in self._free.items() if free == RESERVED}
        held.update(self._in_doubt)
        return held.issubset(self._requeued)

    @property
    def requeued_count(self) -> int:
        """The number of dead letters that are being retried."""
        return len(self._requeued)

    def renumber(self) -> dict[int, ItemAttempts] | None:
        """Retire the numbers of all unfinished items, which will be read again under new ones.

        Returns the failure history of the retired items, or None without any change unless `all_released`.
        """
        if not self.all_released:
            return None
        # Every other unfinished item is free. Counting them all as done moves the mark up to the first number that was
        # never assigned, and the new numbers start there.
        left = sorted(self._free.keys() - self._requeued)
        for number in left:
            self._finish(number)
        # With none left, the mark may still lag: a feeder records it no higher than the items that it has reread.
        self._mark = self._assigned
        self._done = 0
        self.size = self._mark
        return {number: self.failed_items.pop(number) for number in left if number in self.failed_items}

    def reserve_newest(self) -> None:
        """Reserve the item that `grow` has just added, until `settle` or `pass_over`.

        Only an assigned item can be reserved or done. So this frees the unassigned items before it.
        """
        newest = self.size - 1
        self._free |= dict.fromkeys(range(self._assigned, newest), Availability(-math.inf))
        self._free[newest] = RESERVED
        self._assigned = self.size

    def pass_over(self, number: int) -> None:
        """Count a reserved item as done, because it is a dead letter under another number."""
        self._finish(number)

    def assign(self, consumer: str, wanted: int, now: float) -> list[ItemAssignment]:
        """See `AssignmentTable.assign`. No consumer gets more than an equal share of the available items."""
        available = len(self._free) + max(0, self.size - self._assigned)
        equal_share = math.ceil(available / max(1, len(self.sessions)))
        limit = min(wanted, equal_share)
        if any(number in self._free and self._is_ready(number, consumer, now) for number in self._suspects):
            limit = min(limit, 1)
        return super().assign(consumer, limit, now)

    def accept(self, consumer: str, number: int, fence: int) -> bool:
        """Reserve an item while its outcome is processed. Return False if the outcome does not count, as in `end`.

        The item is unassignable until `end`, `fail` or `settle`. A duplicate report has no effect.
        """
        session = self.sessions.get(consumer)
        # The outcome counts if the consumer holds the item, or if the item is free, as after the session has ended.
        if session and session.fences.get(number) == fence:
            del session.fences[number]
        elif not self._is_unreserved(number):
            return False
        self._free[number] = RESERVED
        return True

    def _is_unreserved(self, number: int) -> bool:
        """Return whether an item is free, and no outcome of it is being processed."""
        return number in self._free and self._free[number] != RESERVED

    def leave(self, consumer: str, now: float, reason: str = "has ended") -> None:
        """See `AssignmentTable.leave`. The consumer's items are suspected of having crashed it."""
        session = self.sessions.get(consumer)
        super().leave(consumer, now, reason)
        if session:
            self._suspect([*session.fences], session.worker)

    def expire(self, now: float) -> None:
        """See `AssignmentTable.expire`. Items held in the previous feeder's process are released sooner."""
        super().expire(now)
        if self._local_items and self._local_deadline <= now:
            self._end_doubt(sorted(self._local_items & self._in_doubt.keys()), now)
            self._local_items = set()

    def _end_doubt(self, numbers: Iterable[int], now: float) -> None:
        """Release unclaimed items. Workers process items in order, so the first one is suspected of a crash."""
        numbers = [*numbers]
        super()._end_doubt(numbers, now)
        if not self._lost:
            self._suspect([number for number in numbers if number in self._free], "", blame_first=True)

    def with_failure(
        self, number: int, consumer: str, who: str, error: str, position: object, skip: int = 0
    ) -> ItemAttempts:
        """Return a reserved item's history with one more failure. `settle` applies it."""
        before = self.failed_items.get(number, ItemAttempts(number, position, skip=skip))
        if position is not None and not skip:  # a stored history may be older than a lost record, or have a `skip`
            before = replace(before, position=position, skip=0)
        attempts = before.attempts + 1
        state = before.state
        if attempts >= self._attempts and self.dead_letters < MAX_DEAD_LETTERS and self._is_item_at_fault(number):
            state = AttemptState.DEAD_LETTERED
        return replace(before, attempts=attempts, who=who, consumer=consumer, error=error, state=state)

    def _is_item_at_fault(self, number: int) -> bool:
        """Return whether other items have succeeded since this one first failed, or only failing items remain.

        Otherwise a shared dependency may be down, such as a database that is restarting.
        """
        if self._succeeded() > self._succeeded_before.get(number, -1):  # -1: this is its first failure
            return True
        unfinished_count = self.size - self._finished()
        failing = [other for other in self.failed_items if not self.is_done(other)]
        return unfinished_count <= len(failing)

    def _finished(self) -> int:
        """Return how many items are done: all below the mark, and one for each bit of those above it."""
        return self._mark + self._done.bit_count()

    def _succeeded(self) -> int:
        return self._finished() - self.dead_letters - len(self._requeued)

    def settle(self, history: ItemAttempts, now: float) -> None:
        """Apply a stored failure: dead-letter the item, or schedule its retry."""
        self._succeeded_before.setdefault(history.number, self._succeeded())
        self.failed_items[history.number] = history
        if history.state is AttemptState.DEAD_LETTERED:
            self._finish(history.number)
        else:
            pause = self._backoff(history)
            self._free[history.number] = Availability(now + pause, history.consumer, now + 2 * pause)

    def due(self, now: float) -> float:
        """See `AssignmentTable.due`."""
        due = super().due(now)
        if self._local_items and self._local_deadline > now:
            return min(due, self._local_deadline)
        return due

    def requeue(self, number: int, *, in_doubt: bool = False) -> None:
        """Requeue an item that counts as done, once it is reread. `in_doubt` means that a consumer may hold it."""
        self._requeued.add(number)
        if in_doubt:
            self._in_doubt[number] = False  # in doubt, and not reported as done
        else:
            self._free[number] = Availability(-math.inf)

    def _payload(self, number: int) -> Any:
        payload, _size = self.data.get(number, (None, 0))
        return payload

    def _is_ready(self, number: int, consumer: str, now: float) -> bool:
        awaits_reread = number in self._requeued and number not in self.data
        return not awaits_reread and super()._is_ready(number, consumer, now)

    def _suspect(self, numbers: list[int], who: str, *, blame_first: bool = False) -> None:
        """Assign a dead worker's items singly from now on, and count a failure if one item is the likely cause."""
        if not numbers:
            return
        self._suspects.update(numbers)
        if blame_first or len(numbers) == 1:
            culprit = numbers[0]
            self._free[culprit] = RESERVED
            self.crashes.append((culprit, who))

    def _finish(self, number: int) -> None:
        self._suspects.discard(number)
        if number in self._requeued:
            self._requeued.discard(number)
            self._in_doubt.pop(number, None)
            self._free.pop(number, None)
        else:
            super()._finish(number)

    def _backoff(self, history: ItemAttempts) -> float:
        """Return the backoff in seconds for a failed item. The first crash is retried immediately."""
        failures = history.attempts
        if _was_crash(history):
            failures -= 1
        if failures <= 0:
            return 0.0
        doublings = min(failures - 1, 30)  # so that the power cannot overflow
        return min(MAX_RETRY_SECONDS, FIRST_RETRY_SECONDS * 2.0**doublings)


def _was_crash(history: ItemAttempts) -> bool:
    """Return whether an item's last failure was the death of its process, which no loop could report."""
    return not history.consumer
