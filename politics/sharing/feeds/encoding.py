"""Serialization of feed items and results."""

from __future__ import annotations

import json
from typing import Any

from discovery.errors import CannotTravel
from discovery.remote.encoding import by_text, describe

MAX_ITEM = 4_000_000
"""The size limit of one item or result."""


def pack(value: Any) -> str:
    """Serialize an item or a result.

    Raises:
        CannotTravel: the value is too large, or is neither plain data nor a dataclass.
    """
    data = by_text.dumps(value)
    if len(data) > MAX_ITEM:
        raise CannotTravel(f"{describe(value)} takes {len(data):,} bytes; the limit is {MAX_ITEM:,}")
    return data.decode()


class Joined(str):
    """A list of lines as one newline-separated string, which a loop in the feeder's process can simply split."""

    __slots__ = ()


def keep(item: Any) -> tuple[str, int]:
    """Return the form in which a feeder buffers an item, and its approximate size in bytes.

    That form is the serialized item, except that `Joined` is kept as it is.

    Raises:
        CannotTravel: see `pack`.
    """
    kept = item if type(item) is Joined else pack(item)
    return kept, len(kept)


def packed(kept: str) -> str:
    """Convert a buffered item to its serialized form."""
    if type(kept) is not Joined:
        return kept
    if "\\" in kept:
        return pack(kept.split("\n"))
    return '["' + json.dumps(kept)[1:-1].replace("\\n", '","') + '"]'  # same result, three times faster


def opened(kept: str) -> Any:
    """Convert a buffered item to a fresh copy of the original."""
    return kept.split("\n") if type(kept) is Joined else unpack(kept)


def unpack(text: str) -> Any:
    """Reverse `pack`. Raises `BadMessage` if the text is malformed."""
    return by_text.loads(text.encode())
