"""A compact, pure encoding of which numbered items are assigned and done.

Progress lives in the lease record, where space is tight. Because items are assigned in order, it needs only a low-water
mark below which all are done, the first item never assigned, and one bit for each item in between.
"""

import binascii
from base64 import b85decode, b85encode
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

WINDOW_ITEMS = 2048
"""The most items between the low-water mark and the last assignment. This many bits fit into a record."""
MAX_NUMBER = 2**53 - 1
MAX_LISTED_FREE = 4
"""The most free items listed in the metadata."""
ALL_FREE = -1
"""The marker that replaces a longer list when all unfinished items are free."""
_MAX_BITMAP_CHARS = 2 * WINDOW_ITEMS // 8
"""Base 85 needs fewer than two characters for each byte of the bitmap."""


@dataclass(frozen=True, slots=True)
class Progress:
    """Which numbered items are assigned and done.

    Attributes:
        mark: all items below it are done.
        assigned: the first item that was never assigned.
        done: a bitmap; bit `n` is set if item `mark + n` is done.
        free: unfinished items that no consumer holds, or only the leader's own.
    """

    mark: int = 0
    assigned: int = 0
    done: int = 0
    free: tuple[int, ...] = ()

    def encode(self) -> list[Any]:
        """Encode the progress for the record; `decode_progress` is the inverse.

        At most four free items are listed, unless all unfinished items are free. The next leader waits before assigning
        the unlisted ones.
        """
        bits = self.done.to_bytes((self.done.bit_length() + 7) // 8, "little")
        unfinished_count = self.assigned - self.count()
        needs_marker = len(self.free) > MAX_LISTED_FREE and len(self.free) == unfinished_count
        free = [ALL_FREE] if needs_marker else self.free[:MAX_LISTED_FREE]
        return [self.mark, self.assigned, b85encode(bits).decode(), *free]

    def count(self) -> int:
        """Return the number of items done."""
        return self.mark + self.done.bit_count()

    def since(self, mark: int) -> "Progress":
        """Return the same progress, expressed relative to an earlier mark."""
        gap = self.mark - mark
        gap_bits = (1 << gap) - 1  # all items between the two marks are done
        return replace(self, mark=mark, done=(self.done << gap) | gap_bits)

    def unfinished(self) -> list[int]:
        """Return the items that were assigned and are not done."""
        return [self.mark + n for n in range(self.assigned - self.mark) if not (self.done >> n) & 1]


def decode_progress(note: object) -> Progress | None:
    """Decode the result of `Progress.encode`. Return None if it is malformed."""
    if not isinstance(note, Sequence) or len(note) < 3:
        return None
    mark, assigned, text, *free = note
    if type(text) is not str or len(text) > _MAX_BITMAP_CHARS:
        return None
    if any(type(number) is not int for number in (mark, assigned, *free)):
        return None
    if not 0 <= mark <= assigned <= MAX_NUMBER:
        return None
    try:
        done = int.from_bytes(b85decode(text), "little")
    except ValueError, binascii.Error:
        return None
    window = assigned - mark
    if window > WINDOW_ITEMS or done.bit_length() > window:
        return None
    unfinished = Progress(mark, assigned, done).unfinished()
    if free == [ALL_FREE]:
        free = unfinished
    if not set(free).issubset(unfinished):
        return None
    return Progress(mark, assigned, done, tuple(free))
