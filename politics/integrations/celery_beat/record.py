"""The position that Celery beat stores in its lease record, so that the next leader resumes exactly there. No I/O.

Celery tracks a last-sent time per entry, and hundreds of those would not fit in a 1 KB record. Instead, all ticks are
sent in one total order: by instant, then by a digest of the entry's name. A single position in that order, about 100
bytes, then describes every entry:

    since_us   when the first beat started, which is the origin of all intervals
    begun_us   where the *current batch* begins, so every tick up to this instant has already been sent
    at_us      where that batch ends: it holds the ticks in (`begun`, `at`]
    entry      within that batch, the entries with a digest up to this one have been sent
    saved_us   every tick after this instant was saved in its entry's row when it was sent (see `beat_rows`)

Instants are Unix microseconds on the sender's wall clock.

**No tick is lost.** The position passes a tick only after the broker has accepted it or it has failed permanently, for
example because it cannot be serialized (Celery drops those too). It also passes periods without ticks. A takeover
rewrites the position that it read in the same compare-and-swap, and the new leader sends everything after it.

**At most one tick is duplicated per leader change.** A leader sends a tick only after recording the previous one, so
if it dies or loses its lease, only its last tick can be unrecorded and sent again. A leader that freezes after checking
its term may send one more tick on waking, but it is that same tick: the first one after the recorded position.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from election.record import MAX_NUMBER

SAVE_DELAY_MICROSECONDS = 200_000_000
"""How long version 0.4.0 may take to save a run in its row: Celery's three minutes, plus a margin."""


@dataclass(frozen=True, slots=True)
class Position:
    """How far ticks have been sent. The module docstring explains the fields."""

    since: int
    begun: int
    at: int
    entry: str = ""
    saved: int = 0
    """Every tick after this instant was saved in its row when it was sent. 0 means that all were.

    Version 0.4.0 and earlier saved runs minutes later. So an upgrade from one of those sets this to its last `at`.
    """

    @classmethod
    def first(cls, now: int) -> "Position":
        """Return the initial position, which has no missed ticks before `now`."""
        return cls(now, now, now)

    @classmethod
    def read(cls, note: Mapping[str, Any]) -> "Position | None":
        """Parse a record's metadata. Return None if it has no valid position."""
        numbers: list[Any] = [note.get(f"{name}_us") for name in ("since", "begun", "at")]
        entry = note.get("entry")
        if not isinstance(entry, str) or len(entry) > 2 * DIGEST_BYTES:
            return None
        if not all(type(number) is int and 0 <= number <= MAX_NUMBER for number in numbers):
            return None
        since, begun, at = numbers
        if not since <= begun <= at:
            return None
        saved = note.get("saved_us")
        if type(saved) is not int or not 0 <= saved <= at:
            saved = at  # version 0.4.0 or earlier wrote this record
        return cls(since, begun, at, entry, saved)

    def note(self) -> Mapping[str, Any]:
        """Return the position as a record's metadata."""
        return {
            "since_us": self.since,
            "begun_us": self.begun,
            "at_us": self.at,
            "entry": self.entry,
            "saved_us": self.saved,
        }

    def may_be_unsaved(self, tick: int) -> bool:
        """Return whether an older release has sent this tick, but may have stopped before saving it in its row."""
        # That release sent the ticks up to `saved`, and had time to save all but the last few minutes of them.
        return self.saved - SAVE_DELAY_MICROSECONDS <= tick <= self.saved

    def covers(self, other: "Position") -> bool:
        """Return whether every tick that `other` counts as sent is also sent according to this position."""
        if self.begun >= other.at:
            return True
        is_same_batch = (self.begun, self.at) == (other.begun, other.at)
        return is_same_batch and self.entry >= other.entry

    def sent(self, entry: str) -> "Position":
        """Return the position after sending the entry with this digest."""
        return replace(self, entry=entry)

    def passed(self, now: int) -> "Position":
        """Return the position when the batch is finished and nothing is due up to `now`."""
        return replace(self, begun=max(self.at, now), at=max(self.at, now), entry="")

    def begin(self, due: int, now: int, catch_up: int) -> "Position":
        """Return the position at the start of the next batch.

        A batch is either the ticks of one instant, or all ticks older than `catch_up`. Each entry is sent once per
        batch, so a long outage does not end in a flood of tasks.

        Args:
            due: the earliest tick after `at`.
            now: the wall clock, not before `due`.
            catch_up: the catch-up window in microseconds.
        """
        return replace(self, begun=self.at, at=max(due, now - catch_up), entry="")


def last_of_interval(step: int, since: int, until: int) -> int:
    """Return the last tick up to `until` of an interval of `step` microseconds that started at `since`.

    Celery measures an interval from its last send, which accumulates drift and needs state per entry. A fixed origin
    keeps the phase across leaders and delays. The trade-off is that a new entry does not count from when it was added.
    """
    return since + (until - since) // step * step


DIGEST_BYTES = 8


def digest_of(name: object) -> str:
    """Return the digest of an entry's name, which is stored in the record and orders simultaneous ticks.

    Celery also allows names that are not strings, such as numbers.
    """
    return hashlib.blake2s(str(name).encode("utf-8", "surrogatepass"), digest_size=DIGEST_BYTES).hexdigest()
