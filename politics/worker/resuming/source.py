"""Reads a resumable job's source to its end, which a lazy source may not expect."""

import itertools
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from typing import Any

from election import BadPolicy
from politics.worker.resuming.keys import KeyedItem, entry_for, sort_by_key

_GROUP = type(next(itertools.groupby("a"))[1])
"""The type of the groups of `groupby`. Reading the next group empties the last."""

type Key = Callable[[Any], object] | None


def read_entries(items: Iterable[object] | None, key: Key) -> list[KeyedItem]:
    """Return a source's items, sorted by key.

    Raises:
        BadPolicy: there are none, a key is unsuitable, or the source has changed an item while it was being read.
    """
    if items is None:
        raise BadPolicy("The source of a resumable job has returned None. Return its items")
    if isinstance(items, Iterator):
        items = map(_with_whole_groups, items)
    return _checked([entry_for(item, key) for item in items])


async def read_entries_async(items: Any, key: Key) -> list[KeyedItem]:
    """Like `read_entries`, but also for an async iterable."""
    if not isinstance(items, AsyncIterable):
        return read_entries(items, key)
    return _checked([entry_for(_with_whole_groups(item), key) async for item in items])


def _with_whole_groups(item: Any) -> object:
    """Return an item with each group of `groupby` in it as a list."""
    if not _has_group(item):
        return item
    if isinstance(item, dict):
        return {name: _with_whole_groups(value) for name, value in item.items()}
    if isinstance(item, tuple):
        build = getattr(item, "_make", tuple)  # a named tuple keeps its type
        return build(map(_with_whole_groups, item))
    return list(item)


def _has_group(item: object) -> bool:
    if type(item) is dict:
        return _GROUP in map(type, item.values())
    return type(item) is _GROUP or (isinstance(item, tuple) and any(map(_has_group, item)))


def _checked(entries: list[KeyedItem]) -> list[KeyedItem]:
    """Return the entries sorted by key, unless one object is among them with two keys."""
    first_keys: dict[int, object] = {}
    if any(first_keys.setdefault(id(item), key) != key for key, item in entries):
        raise BadPolicy(
            "The source of a resumable job has changed one object and returned it again. All items are read before "
            "the first is done, so return a new object for each, as in [copy.copy(row) for row in rows]"
        )
    return sort_by_key(entries)
