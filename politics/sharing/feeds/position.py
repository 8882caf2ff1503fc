"""A position in a source that says what comes before it. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

# Keys in the metadata of a record.
POSITION_KEY = "at"
"""The position of the source: in the record of a feed that at the first item that is not done."""
SIGN = "sign"
"""The `sign` of that position, if it is a `SignedPosition`. Versions that do not know it go on at the bare number."""

NEXT = "next"
"""Its `following`, if there is one."""


class SignedPosition(int):
    """A position that is a number, with a `sign` of what comes before it, so that nobody goes on in another source."""

    sign: int | None
    following: int | None
    """The sign of the item after it, if it was read and its source compares it."""

    def __new__(cls, number: int, sign: int | None = None, following: int | None = None) -> Self:
        """Make one. Without a sign nothing is compared."""
        made = super().__new__(cls, number)
        made.sign, made.following = sign, following
        return made

    @classmethod
    def read(cls, note: Mapping[str, Any]) -> Any:
        """Return the position that is in a note, which may be none of these."""
        at, sign, following = note.get(POSITION_KEY), note.get(SIGN), note.get(NEXT)
        if type(at) is not int or type(sign or following) is not int:
            return at
        return cls(at, *(each if type(each) is int else None for each in (sign, following)))

    @staticmethod
    def note(position: Any) -> dict[str, Any]:
        """Return what to write of a position, of whatever kind; `read` reads it."""
        signs = {SIGN: position.sign, NEXT: position.following} if isinstance(position, SignedPosition) else {}
        return {POSITION_KEY: position} | {key: sign for key, sign in signs.items() if sign is not None}
