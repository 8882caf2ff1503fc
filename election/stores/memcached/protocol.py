"""memcached's ordinary commands for cells, and how its answers are read. Pure.

Every memcached since 1.4 and every proxy knows `gets`, `add` and `cas`. None of them says which CAS id an item has
just got. So each swap asks for the item as well, in the same write. If the server has stored our data and still has
them, the id that it names is that of our write, as long as no two writes have the same data.

Each reader takes what a connection has `received` and where the answer begins. It returns None while the answer is not
complete, and otherwise also where the answer ends. So it serves a socket that blocks, and one that does not.
"""

import functools
import hashlib
import re
from typing import NamedTuple
from urllib.parse import quote

from election.stores.access import AT_CONNECTION_LIMIT, LIMIT_RESPONSE, StoreRefused

EXPIRY = 30 * 24 * 3600
"""Seconds after which an item may go. This is only to clean up: no lease ends by it, since memcached counts seconds."""
LONGEST_KEY = 250
NO_CAS = b"0"
"""A CAS id that no item has."""


class CachedItem(NamedTuple):
    """What the server keeps for a key: the data, their CAS id, and a number of 32 bits that the writer has chosen."""

    data: bytes
    cas: bytes
    flags: int


Items = dict[bytes, CachedItem]
"""The items that the server has, by their keys."""

_PLAIN = re.compile(r"[A-Za-z0-9_.~-]+").fullmatch


@functools.lru_cache(maxsize=16384)
def key(name: str, prefix: bytes = b"politics:") -> bytes:
    """Return memcached's key for a cell. If it would be too long, it has a hash of the name instead."""
    # `quote` leaves a plain name as it is, and takes five times as long as this check.
    found = prefix + (name if _PLAIN(name) else quote(name, safe="")).encode()
    return found if len(found) <= LONGEST_KEY else prefix + b"#" + hashlib.sha256(found).hexdigest().encode()


def gets(*keys: bytes) -> bytes:
    """Return the command that asks for these items. `items_in` reads the answer."""
    return b"gets %b\r\n" % b" ".join(keys)


def swap(key: bytes, data: bytes, cas: bytes | None, *others: bytes, flags: int = 0) -> bytes:
    """Return the commands that write `data` if the item has this CAS id (None: if there is no item).

    They also ask for the item, and for the `others`, after the write. `swapped_in` reads the answer.
    """
    asked = b" ".join((key, *others))
    if cas is None:
        return b"add %b %d %d %d\r\n%b\r\ngets %b\r\n" % (key, flags, EXPIRY, len(data), data, asked)
    return b"cas %b %d %d %d %b\r\n%b\r\ngets %b\r\n" % (key, flags, EXPIRY, len(data), cas, data, asked)


_HEAD = re.compile(rb"VALUE ([!-~]{1,250}) (\d{1,10}) (\d{1,9}) (\d{1,20})\r\n").match
_LONGEST_LINE = 400
_STORED = {b"STORED\r\n": True, b"EXISTS\r\n": False, b"NOT_FOUND\r\n": False, b"NOT_STORED\r\n": False}


def items_in(received: bytes, begin: int = 0) -> tuple[Items, int] | None:
    """Return the items in an answer to `gets`, and where it ends; None if it is not complete.

    Raises:
        StoreRefused: no memcached answers so, or it was started without CAS ids, or wants a password.
        ValueError: the server could not do what it was asked.
    """
    items = dict[bytes, CachedItem]()
    while not received.startswith(b"END\r\n", begin):
        head = _HEAD(received, begin)
        if head is None:
            if line := _line_in(received, begin):
                raise unexpected(line)
            return None
        key, flags, size, cas = head.groups()
        if cas == NO_CAS:
            raise StoreRefused("it was started with -C, so it cannot compare versions: start it without -C")
        data, end = head.end(), head.end() + int(size)
        if len(received) < end + 2:
            return None
        items[key] = CachedItem(received[data:end], cas, int(flags))
        begin = end + 2
    return items, begin + 5


def format_item_response(key: bytes, item: CachedItem) -> bytes:
    """Return what the server answers for one item."""
    return b"VALUE %b %d %d %b\r\n%b\r\n" % (key, item.flags, len(item.data), item.cas, item.data)


def swapped_in(received: bytes, begin: int, key: bytes, data: bytes) -> tuple[bytes | None, Items, int] | None:
    """Return what became of a `swap`, the items after it, and where the answer ends; None if it is not complete.

    What became of it is the CAS id of our write. It is None if `data` was not written and never will be, and `NO_CAS`
    if it was written, and somebody has written after us.

    Raises:
        StoreRefused, ValueError: as for `items_in`. Then nobody knows what became of the swap.
    """
    line = _line_in(received, begin)
    if line and line not in _STORED:
        raise unexpected(line)
    found = items_in(received, begin + len(line)) if line else None
    if found is None:
        return None
    items, end = found
    if not _STORED[line]:
        return None, items, end
    item = items.get(key)
    return item.cas if item and item.data == data else NO_CAS, items, end


def _line_in(received: bytes, begin: int) -> bytes:
    """Return the line that begins there; nothing if it is not complete."""
    end = received.find(b"\r\n", begin, begin + _LONGEST_LINE) + 2
    if end < 2 and len(received) - begin >= _LONGEST_LINE:
        raise unexpected(received[begin:])
    return received[begin:end] if end >= 2 else b""


def unexpected(line: bytes) -> ValueError:
    """Return the error for a line that answers nothing that we ask."""
    if line.startswith(b"CLIENT_ERROR unauthenticated"):
        return StoreRefused("it wants a password: memcached://user:password@host")
    if line.startswith(b"SERVER_ERROR object too large"):
        return StoreRefused("it takes no item of this size: start it with a larger -I")
    if line.startswith(b"SERVER_ERROR out of memory"):
        return ValueError("it is out of memory: give it more, with -m")
    if line.startswith(LIMIT_RESPONSE):
        return ValueError(AT_CONNECTION_LIMIT)
    if line.startswith(b"SERVER_ERROR "):
        return ValueError(f"it says {line[:60].rstrip()!r}")
    return StoreRefused(f"no memcached would answer {line[:60]!r}")
