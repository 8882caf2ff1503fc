"""Serialization of feed items and results."""

import json
from typing import Any

from discovery.errors import CannotTravel
from discovery.remote.encoding import by_text, describe

MAX_ITEM_BYTES = 4_000_000
"""The size limit of one item or result."""


class FeedStopped(CannotTravel, ValueError):
    """Raised when a source cannot continue until the user has fixed it. It ends all loops, and is not retried."""


def pack(value: Any) -> str:
    """Serialize an item or a result.

    Raises:
        CannotTravel: the value is too large, or is neither plain data nor a dataclass.
    """
    data = by_text.dumps(value, limit=MAX_ITEM_BYTES)
    if len(data) > MAX_ITEM_BYTES:
        raise CannotTravel(f"{describe(value)} takes {len(data):,} bytes; the limit is {MAX_ITEM_BYTES:,}")
    return data.decode()


class JoinedLines(str):
    """A list of lines as one newline-separated string, which a loop in the feeder's process can simply split."""

    __slots__ = ()


def to_buffered(item: Any) -> tuple[str, int]:
    """Return the form in which a feeder buffers an item, and its approximate size in bytes.

    That form is the serialized item, except that `JoinedLines` is kept as it is.

    Raises:
        CannotTravel: see `pack`.
    """
    buffered = item if type(item) is JoinedLines else pack(item)
    return buffered, len(buffered)


def pack_buffered(buffered: str) -> str:
    """Convert a buffered item to its serialized form."""
    if type(buffered) is not JoinedLines:
        return buffered
    if "\\" in buffered:
        # In JSON, a line's own backslash followed by "n" contains the escape for a newline, at which we cut below.
        return pack(buffered.split("\n"))
    # Three times faster, with the same result: encode all lines as one JSON string, and cut it at each newline.
    json_strings = json.dumps(buffered).replace("\\n", '","')
    return f"[{json_strings}]"


def from_buffered(buffered: str) -> Any:
    """Convert a buffered item to a fresh copy of the original."""
    return buffered.split("\n") if type(buffered) is JoinedLines else unpack(buffered)


def unpack(text: str) -> Any:
    """Reverse `pack`. Raises `BadMessage` if the text is malformed."""
    return by_text.loads(text.encode())
