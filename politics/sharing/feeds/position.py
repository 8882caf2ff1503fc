"""A numeric source position with checksums of the adjacent items."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

# Metadata keys in the lease record. They are shared with older versions and must not change.
POSITION_KEY = "at"
"""The source position. In a feed's record, it precedes the first unfinished item."""
SIGN = "sign"
"""`SignedPosition.checksum`. Older versions ignore it and resume at the bare number."""
NEXT = "next"
"""`SignedPosition.next_checksum`."""


class SignedPosition(int):
    """A numeric position with a `checksum` of the data before it, which detects resuming in a different source."""

    sign: int | None
    following: int | None
    """The checksum of the following item, if it was read and the source compares it."""

    def __new__(cls, number: int, sign: int | None = None, following: int | None = None) -> Self:
        """Create a position. Without a checksum, nothing is verified."""
        made = super().__new__(cls, number)
        made.sign, made.following = sign, following
        return made

    @classmethod
    def read(cls, note: Mapping[str, Any]) -> Any:
        """Return the position stored in `note`: an instance of this class if it has checksums, else the raw value."""
        at, sign, following = note.get(POSITION_KEY), note.get(SIGN), note.get(NEXT)
        if type(at) is not int or type(sign or following) is not int:
            return at
        return cls(at, *(each if type(each) is int else None for each in (sign, following)))

    @staticmethod
    def note(position: Any) -> dict[str, Any]:
        """Encode a position of any type for a record; `decode` is the inverse."""
        signs = {SIGN: position.sign, NEXT: position.following} if isinstance(position, SignedPosition) else {}
        return {POSITION_KEY: position} | {key: sign for key, sign in signs.items() if sign is not None}
