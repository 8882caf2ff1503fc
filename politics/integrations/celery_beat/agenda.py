"""Decide which entry's tick Celery beat sends next.

Entries are queried through Celery's own `is_due`, with the tick's time substituted for the current time, so every kind
of schedule works, including custom ones.
"""

import math
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from election.values.durations import YEAR_SECONDS
from politics.integrations.celery_beat.record import Position, digest_of
from politics.integrations.celery_beat.rows import (
    clock_at,
    first_unsaved_tick,
    is_due_again,
    is_row,
    saved_run,
    starting_tick,
)
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

RECHECK_MICROSECONDS = 10_000
"""How long to skip an entry that is not due but asks to be rechecked immediately, so that it cannot starve others."""

LastRun = Callable[[Any, int, int, Any], datetime]
"""The type of `last_run` in `politics.integrations.celery`."""


class BeatAgenda:
    """Tracks which ticks have been sent and which is next.

    `position` is stored in the lease record (see `beat_record`). The rest is a cache, which `start_over` drops: `next`
    takes the earliest time in `_check_at`, begins a batch there, and fills `_queue` with the entries that are due in
    it. `sent` then removes them one at a time.

    Args:
        scheduler: the Celery scheduler that holds the entries.
        last_run: returns the `last_run_at` from which a schedule computes its next tick.
        catch_up: missed ticks up to this many seconds old are all sent. Older ones are merged into one per entry.
    """

    def __init__(self, scheduler: Any, last_run: LastRun, catch_up: float) -> None:
        self._scheduler = scheduler
        self._last_run = last_run
        self._catch_up = microseconds(catch_up)
        self.position: Position | None = None
        """How far ticks have been sent, or None if unknown."""
        self.start_over()

    def start_over(self) -> None:
        """Drop cached due times, because another beat has been sending or the entries have changed."""
        self._entries: dict[str, Any] = {}  # by digest, in the order in which they are sent
        self._check_at: dict[str, int] = {}  # per entry, the earliest instant after the position that may be due
        self._queue: list[str] | None = None  # the unsent entries of the current batch; None until they are computed
        self._overdue: set[str] = set()  # the unsent entries that were already due when they were read

    def learn(self, found: Position | None) -> None:
        """Adopt the position from a lease record, unless ours is at least as far.

        Ours can be ahead if we failed to write our last tick, or if the store lost the record.
        """
        if found is not None and not (self.position and self.position.covers(found)):
            self.position = found

    def next(self, now: int) -> "Any | float":
        """Return the entry to send now, or else the seconds until one may be due.

        The position advances even while nothing is due, so an entry that is added later has no missed ticks. If it is
        due as it stands, like a one-off task whose time has passed, it is sent once.
        """
        position = self.position or Position.first(now)
        self.position = position

        # 1. After `start_over`, work out what is left of the current batch.
        if self._queue is None:
            self._read_entries()
            self._queue = self._unsent_in_batch(position)
            for digest in self._queue:
                was_overdue, _ = self._was_due_at(self._entries[digest], position, position.begun)
                if was_overdue:
                    self._overdue.add(digest)

        # 2. While the batch is empty, begin the next one, or return if that is not due yet.
        while not self._queue:
            due = self._next_due(position, now)
            if due is None or due > now:
                self.position = position.passed(now)
                if due is None:
                    return math.inf
                return (due - now) / 1e6
            position = position.begin(due, now, self._catch_up)
            self.position = position
            self._queue = self._unsent_in_batch(position)
            if self._queue and position.at > due:
                self._warn_of_merged_ticks(position)

        # 3. The entry stays in the queue until `sent` is called, so a failed send is repeated.
        return self._entries[self._queue[0]]

    def _warn_of_merged_ticks(self, position: Position) -> None:
        zone = self._scheduler.app.timezone
        log.warning(
            "the ticks from %s to %s are older than politics_catch_up: sending only one for each entry",
            to_datetime(position.begun, zone).isoformat(timespec="seconds"),
            to_datetime(position.at, zone).isoformat(timespec="seconds"),
        )

    def tick_of(self, entry: Any) -> datetime:
        """Return the time of the tick that `next` returned.

        A tick that is sent alone has its scheduled time, however late it is and whichever beat sends or repeats it.
        Several merged ticks have the end of their batch. The oldest one's time would not do: that tick may have been
        sent already, and a task that ignores duplicates would then drop them all.
        """
        position = self.position
        assert position is not None
        end = to_datetime(position.at, UTC)
        if is_row(entry) and digest_of(entry.name) in self._overdue:
            # The batch's time is only when this beat noticed the row. Use the row's own tick, as any beat would.
            return min(end, first_unsaved_tick(entry))
        first = self._first_in_batch(entry, position)
        if first < position.at and self._is_only_tick(entry, position, first):
            return to_datetime(first, UTC)
        return end

    def _first_in_batch(self, entry: Any, position: Position) -> int:
        """Return the earliest instant in the current batch at which an entry may be due."""
        if is_row(entry):
            start = starting_tick(entry)
            if start is not None and to_instant(start) > position.begun:
                return to_instant(start)  # `is_due` would round the wait for it up to whole seconds
        _, check_at = self._was_due_at(entry, position, position.begun)
        return check_at

    def _is_only_tick(self, entry: Any, position: Position, instant: int) -> bool:
        """Return whether an entry has a tick at `instant`, and no later one in the current batch."""
        is_tick, _ = self._was_due_at(entry, position, instant)
        if not is_tick:  # a custom schedule has only asked to be checked again
            return False
        if is_row(entry):
            zone = self._scheduler.app.timezone
            return not is_due_again(entry, to_datetime(instant, zone), to_datetime(position.at, zone))
        last_run_at = entry.last_run_at
        has_later_tick, _ = self._is_due(entry, position, instant)
        entry.last_run_at = last_run_at  # an override of `apply_entry` may read it
        return not has_later_tick

    def sent(self) -> None:
        """Advance past the tick that `next` returned, once it has been sent."""
        assert self.position is not None
        assert self._queue is not None
        digest = self._queue.pop(0)
        self.position = self.position.sent(digest)
        self._overdue.discard(digest)
        self._check_at[digest] = self.position.at

    def reserved(self, entry: Any) -> None:
        """Replace the cached entry that has the same name."""
        self._entries[digest_of(entry.name)] = entry

    def _read_entries(self) -> None:
        """Load the scheduler's entries. If they have changed, `start_over` drops the batch and all due times."""
        known = {entry.name: entry for entry in self._entries.values()}
        entries = self._scheduler.schedule
        if not self._scheduler.schedules_equal(known, entries):
            self.start_over()
            self._entries = dict(sorted((digest_of(name), entry) for name, entry in entries.items()))

    def _next_due(self, position: Position, now: int) -> int | None:
        """Return the earliest instant after the position at which an entry may be due, or None without entries."""
        self._read_entries()  # if they have changed, this empties `_check_at`, so that all count as new
        for digest, entry in self._entries.items():
            is_new = digest not in self._check_at
            if is_new or self._check_at[digest] <= position.at:
                is_due, check_at = self._is_due(entry, position, position.at)
                if is_new and is_due:
                    # The entry was already due when it was read, like a one-off task whose time has passed. Schedule it
                    # for now, because `check_at` is the time of its following tick.
                    self._overdue.add(digest)
                    check_at = max(now, position.at + 1)
                self._check_at[digest] = check_at
        return min(self._check_at.values(), default=None)

    def _unsent_in_batch(self, position: Position) -> list[str]:
        """Return the digests of the unsent entries in the current batch."""
        if position.begun == position.at:
            return []
        unsent = []
        for digest, entry in self._entries.items():
            was_sent = digest <= position.entry
            is_due_later = self._check_at.get(digest, position.at) > position.at
            if was_sent or is_due_later:
                continue
            is_due, _ = self._is_due(entry, position, position.begun)
            if is_due:
                unsent.append(digest)
        return unsent

    def _was_due_at(self, entry: Any, position: Position, instant: int) -> tuple[bool, int]:
        """Return what `_is_due` would say of the current batch if it ended at `instant`."""
        return self._is_due(entry, replace(position, at=instant), position.begun)

    def _is_due(self, entry: Any, position: Position, sent: int) -> tuple[bool, int]:
        """Return whether an entry has a tick in (`sent`, `position.at`], and when to check it again.

        A django-celery-beat row normally counts from its own saved run instead of `sent`, so it can be due even if that
        range is empty.
        """
        try:
            due, seconds = self._call_is_due(entry, position, sent)
            if seconds is None and not due:  # as Celery does
                seconds = self._scheduler.max_interval
            wait = microseconds(min(seconds or 0.0, YEAR_SECONDS))
        except Exception:  # as in Celery, a broken schedule must not stop the others
            log.exception("cannot determine when %r is due", entry.name)
            due = False
            wait = microseconds(self._scheduler.max_interval)
        if wait <= 0:
            wait = 1 if due else RECHECK_MICROSECONDS
        return bool(due), position.at + wait

    def _call_is_due(self, entry: Any, position: Position, sent: int) -> Any:
        """Ask Celery as if the entry had been sent up to `sent` and the time were `position.at`. Sets `last_run_at`."""
        zone = self._scheduler.app.timezone
        if is_row(entry):
            entry.last_run_at = self._last_run_of_row(entry, position, sent)
        else:
            entry.last_run_at = self._last_run(entry.schedule, position.since, sent, zone)
        with clock_at(entry, to_datetime(position.at, zone)):
            return self._scheduler.is_due(entry)

    def _last_run_of_row(self, entry: Any, position: Position, sent: int) -> datetime:
        """Return a row's last run, including runs that an older release has sent without saving them."""
        last = saved_run(entry)
        has_run_since_upgrade = to_instant(last) >= position.saved
        if has_run_since_upgrade:
            return last
        next_tick = to_instant(first_unsaved_tick(entry))
        if not position.may_be_unsaved(next_tick):
            return last
        # The older release went by the position alone. It may have stopped in the middle of its last batch.
        until = min(sent, position.saved)
        return self._last_run(entry.schedule, position.since, until, self._scheduler.app.timezone)


def to_datetime(instant: int, zone: Any) -> datetime:
    """Convert Unix microseconds to a `datetime` in `zone`."""
    return (EPOCH + timedelta(microseconds=instant)).astimezone(zone)


def to_instant(moment: datetime) -> int:
    """Convert an aware `datetime` to Unix microseconds."""
    return (moment - EPOCH) // timedelta(microseconds=1)


def microseconds(seconds: float) -> int:
    return round(seconds * 1_000_000)
