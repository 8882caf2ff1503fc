"""Decides where a new feeder resumes in an iterable, by the items that the previous feeder recorded."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from discovery.errors import CannotTravel
from politics.sharing.feeds.position import END_NOT_READ, CheckedPosition
from politics.sharing.feeds.sources import SourceChanged


@dataclass(frozen=True, slots=True)
class Landmarks:
    """The items by which a new feeder recognizes the previous feeder's range of unfinished items.

    An item's *index* counts from 1, so it equals the position after the item. Its *number*, which
    `CountedSource.items` takes, counts from 0.
    """

    done: int
    """The number of items before that range."""
    read: int
    """The number of items up to its end."""
    checksums: dict[int, int | None]
    """The checksums of the last finished, first unfinished and last read item, by index from 1. None if unknown."""
    length: int | None = None
    """See `CheckedPosition.length`."""
    has_unassigned_items: bool = False
    """Whether the record says that the previous feeder had read items that no worker received."""

    @classmethod
    def between(cls, position: Any, newest: Any) -> Landmarks:
        """Return the landmarks in the arguments of `Source.resumed`."""
        done = int(position or 0)
        read = int(newest)
        checksums = {done: getattr(position, "checksum", None), done + 1: getattr(position, "next_checksum", None)}
        checksums[read] = getattr(newest, "checksum", None)  # this may be the same item as one of those
        return cls(done, read, checksums, getattr(newest, "length", None), getattr(newest, "is_unassigned", False))

    @property
    def has_unread_items(self) -> bool:
        """Whether the record says that the previous feeder had not read to the end of the source."""
        if self.length is None:
            return False
        return self.length == END_NOT_READ or self.read < self.length

    def moved_by(self, shift: int) -> tuple[CheckedPosition, CheckedPosition]:
        """Return the arguments of `Source.resumed` for the same items, `shift` places later in the source."""
        position = CheckedPosition(self.done + shift, self.checksums[self.done], self.checksums[self.done + 1])
        return position, CheckedPosition(self.read + shift, self.checksums[self.read])


@dataclass(frozen=True, slots=True)
class Scan:
    """What a new feeder found when it read the source again."""

    length: int
    """The number of items found, which is at most `Landmarks.read`."""
    found_at: dict[int, list[int]]
    """For each landmark's old index, the indexes of the items that now have its checksum."""
    remaining: Iterator[Any]
    """The items after `Landmarks.done`."""

    def shift(self, old_index: int) -> int | None:
        """Return how many places a landmark has moved, or None if it is missing or ambiguous."""
        indexes = self.found_at[old_index]
        if old_index in indexes:
            return 0
        if len(indexes) == 1:
            return indexes[0] - old_index
        return None


def shift_of_unfinished(landmarks: Landmarks, scan: Scan) -> int:
    """Return how many places the range of unfinished items has moved. Raises like `CountedSource.resumed`."""
    start_shift = scan.shift(landmarks.done)
    if start_shift is None:
        start_shift = scan.shift(landmarks.done + 1)
    end_shift = scan.shift(landmarks.read)
    shift = end_shift if start_shift is None else start_shift

    # 1. Neither end is recognized, as with items that differ on each read. Only the length can show a change.
    if shift is None:
        check_length(landmarks, scan)
        return 0

    # 2. New items lie among the finished ones, and nothing says where.
    if _has_inserted_items(landmarks, scan, shift):
        raise restart_at(0)

    # 3. Only the end is recognized. If it has moved, repeat items rather than skip them.
    if start_shift is None:
        if shift == 0:
            return 0
        raise restart_at(landmarks.done + shift)

    # 4. The start is recognized. Unless the end has moved with it, items were inserted or removed inside the range.
    # The end may have moved beyond the items that were scanned. `resumed` looks for it again, at the new place.
    if end_shift is None and start_shift != 0:
        return start_shift
    if end_shift != start_shift:
        raise restart_at(landmarks.done + start_shift)
    return start_shift


def _has_inserted_items(landmarks: Landmarks, scan: Scan, shift: int) -> bool:
    """Return whether new items may lie before the first unfinished one, which has moved by `shift` places."""
    if shift >= 0:
        return shift > 0
    # A source that drops its finished items, as a directory does, should have nothing left before that item.
    drops_finished_items = landmarks.checksums[landmarks.done] is not None and not scan.found_at[landmarks.done]
    return drops_finished_items and landmarks.done + shift > 0


def check_length(landmarks: Landmarks, scan: Scan) -> None:
    """Raise like `CountedSource.resumed` if the source has fewer items than the previous feeder read."""
    if scan.length >= landmarks.read:
        return
    # A source may omit its finished items. If it is short enough for that, feed all that it still has.
    if 0 < scan.length <= landmarks.read - landmarks.done:
        raise restart_at(0)
    raise CannotTravel(
        f"The source has {scan.length} items now but had at least {landmarks.read}. "
        "Restore it, or feed the remaining items under another name"
    )


def are_counted_differently(position: Any, newest: Any) -> bool:
    """Return whether two positions cannot both come from one read of the source."""
    done = position or 0
    if newest == done:
        return getattr(position, "checksum", None) != getattr(newest, "checksum", None)
    return bool(newest < done)


def restart_at(items_done: int) -> SourceChanged:
    """Return the error that makes the feed continue after this many items."""
    return SourceChanged(CheckedPosition(max(0, items_done)))
