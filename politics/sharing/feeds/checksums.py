"""Checksums by which a new feeder recognizes an item. They are stored, and must be the same in every process."""

import zlib
from collections.abc import Collection, Iterator
from typing import Any

from discovery.errors import CannotTravel
from election.runtime.sizes import is_larger_than, parts_of
from politics.sharing.feeds.encoding import MAX_ITEM_BYTES, pack


def checksum_after(position: Any, skip: int) -> int | None:
    """Return the checksum of the item that lies `skip` items after a position, or None if the position lacks it."""
    return None if skip else getattr(position, "next_checksum", None)


def item_checksum(item: Any) -> int:
    """Return the checksum of an item."""
    return zlib.crc32(item_text(item).encode())


def item_text(item: Any) -> str:
    """Return the text that identifies an item: its `ascii`, or if that raises, its serialized form.

    It may be empty for an item that cannot be sent. The feeder reports such an item when it tries to serialize it.
    """
    try:
        if is_larger_than(item, MAX_ITEM_BYTES):
            return ""
        return _ascii_with_sorted_sets(item)
    except Exception:  # noqa: BLE001 - `ascii` runs the application's code
        try:
            return pack(item)
        except CannotTravel:
            return ""


def _ascii_with_sorted_sets(value: Any) -> str:
    """Return `ascii(value)`, with the members of each set sorted. Their own order differs from process to process."""
    text = ascii(value)
    if "{" not in text:
        return text
    pieces = []
    end = 0
    for members in _outermost_sets(value):
        printed = "{" + ", ".join(map(ascii, members)) + "}"
        start = text.find(printed, end)
        if start >= 0:  # a class's `repr` may leave a field out
            # Shorter members come first, so that small numbers stay in the order in which Python prints them.
            ordered = sorted(map(_ascii_with_sorted_sets, members), key=lambda member: (len(member), member))
            pieces += [text[end:start], "{", ", ".join(ordered), "}"]
            end = start + len(printed)
    return "".join([*pieces, text[end:]])


def _outermost_sets(value: Any) -> Iterator[Collection[Any]]:
    """Yield the non-empty sets that are not inside another set, in the order of the value's `repr`."""
    pending = [value]
    while pending:
        part = pending.pop()
        if not isinstance(part, set | frozenset):
            pending += reversed([*parts_of(part)])
        elif part:
            yield part
