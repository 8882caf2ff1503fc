"""Indexes that look up tuples by template, and templates by tuple, without a scan.

Both return candidates, oldest first. These are a superset of the matches, so the caller must check each one.

Buckets are `OrderedDict`s, because finding the first item of a plain dict means skipping over all deleted slots.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from operator import attrgetter
from typing import Any, Generic, Protocol, TypeVar

from discovery.tuples.template import SCALAR_TYPES, Shape, Stored, Template, hashable, shape


class HasTuple(Protocol):
    @property
    def number(self) -> int: ...
    @property
    def stored(self) -> Stored: ...


class HasTemplate(Protocol):
    @property
    def number(self) -> int: ...
    @property
    def template(self) -> Template: ...


T = TypeVar("T", bound=HasTuple)
W = TypeVar("W", bound=HasTemplate)
_UNHASHABLE = object()  # the bucket key for all unhashable values
_number = attrgetter("number")


class _Table(Generic[T]):
    """The tuples of one shape, indexed by each field that a template has queried with a literal.

    A value with a single tuple maps directly to that tuple. Most indexed values are unique, and a dictionary for each
    would cost 400 bytes.
    """

    def __init__(self) -> None:
        self.all: OrderedDict[int, T] = OrderedDict()  # by number
        self.fields: dict[Any, dict[Any, T | OrderedDict[int, T]]] = {}  # field -> value -> one item, or a bucket

    def insert(self, values: dict[Any, T | OrderedDict[int, T]], field: Any, item: T) -> None:
        value = item.stored[field]
        key = value if type(value) in SCALAR_TYPES or hashable(value) else _UNHASHABLE
        found = values.setdefault(key, item)  # the first item with this value is stored without a bucket
        if isinstance(found, OrderedDict):
            found[item.number] = item
        elif found is not item:  # this is the second, so put both into a bucket
            values[key] = OrderedDict(((found.number, found), (item.number, item)))

    def discard(self, field: Any, item: T) -> None:
        values = self.fields[field]
        value = item.stored[field]
        key = value if type(value) in SCALAR_TYPES or hashable(value) else _UNHASHABLE
        found = values[key]
        if found is item:  # it is stored without a bucket
            del values[key]
        elif isinstance(found, OrderedDict):
            del found[item.number]
            if not found:
                del values[key]

    def by_value(self, field: Any, value: Any) -> list[Collection[T]]:
        if field not in self.fields:
            # Built in one go, under the space's lock. With a partial index, every search would still need a full scan.
            index = dict[Any, T | OrderedDict[int, T]]()
            for item in self.all.values():
                self.insert(index, field, item)
            self.fields[field] = index  # assigned last, so Ctrl-C cannot leave a partial index
        values = self.fields[field]
        # An unhashable value can equal a hashable one: {1} == frozenset({1}).
        found: list[Collection[T]] = []
        for bucket in (values.get(value), values.get(_UNHASHABLE)):
            if bucket is None:
                continue
            items = bucket.values() if isinstance(bucket, OrderedDict) else (bucket,)
            found.append(items)
        return found


class TupleIndex(Generic[T]):
    """Finds tuples by template. A field is indexed the first time a template queries it with a literal."""

    def __init__(self) -> None:
        self._tables: dict[Shape, _Table[T]] = {}

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(table.all.values() for table in self._tables.values())

    def __len__(self) -> int:
        return sum(len(table.all) for table in self._tables.values())

    def add(self, item: T) -> None:
        """Add an item. Its `number` must exceed every earlier number."""
        item_shape = shape(item.stored)
        table = self._tables.get(item_shape)
        if table is None:
            table = self._tables[item_shape] = _Table()
        table.all[item.number] = item
        for field, values in table.fields.items():
            table.insert(values, field, item)

    def remove(self, item: T) -> None:
        item_shape = shape(item.stored)
        table = self._tables[item_shape]
        del table.all[item.number]
        for field in table.fields:
            table.discard(field, item)
        if not table.all:
            del self._tables[item_shape]

    def candidates(self, template: Template) -> Iterable[T]:
        """Return the items that may match: those with the template's rarest literal, or else all of its shape."""
        table = self._tables.get(template.shape)
        if table is None:
            return ()
        best: list[Collection[T]] = [table.all.values()]
        fewest = len(table.all)
        for field, value in template.literals:
            buckets = table.by_value(field, value)
            size = sum(map(len, buckets))
            if size < fewest:
                best = buckets
                fewest = size
        return _merged(best)


class TemplateIndex(Generic[W]):
    """Finds the waiting requests or listeners that may match a new tuple. Each is indexed by its first literal."""

    def __init__(self) -> None:
        # shape -> field -> value -> number -> item. A template with no literal has None as its field and its value.
        self._tables: dict[Shape, dict[Any, dict[Any, OrderedDict[int, W]]]] = {}
        self.size = 0  # an attribute, since each write reads it

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[W]:
        for table in self._tables.values():
            for values in table.values():
                for bucket in values.values():
                    yield from bucket.values()

    def add(self, item: W) -> None:
        field, value = _first_literal(item.template)
        table = self._tables.setdefault(item.template.shape, {})
        values = table.setdefault(field, {})
        bucket = values.setdefault(value, OrderedDict())
        bucket[item.number] = item
        self.size += 1

    def remove(self, item: W) -> None:
        field, value = _first_literal(item.template)
        table = self._tables[item.template.shape]
        del table[field][value][item.number]
        self.size -= 1
        if not table[field][value]:
            del table[field][value]
        if not table[field]:
            del table[field]
        if not table:
            del self._tables[item.template.shape]

    def candidates(self, stored: Stored) -> Iterable[W]:
        """Return the items whose template may match, in the order in which they were added."""
        buckets: list[Iterable[W]] = []
        for field, values in self._tables.get(shape(stored), {}).items():
            value = None if field is None else stored[field]
            if not hashable(value):  # it cannot be looked up, and may equal any literal
                buckets += [bucket.values() for bucket in values.values()]
            elif value in values:
                buckets.append(values[value].values())
        return _merged(buckets)


def _first_literal(template: Template) -> tuple[Any, Any]:
    return template.literals[0] if template.literals else (None, None)


def _merged(buckets: list[Any]) -> Iterable[Any]:
    if len(buckets) < 2:
        return buckets[0] if buckets else ()
    return heapq.merge(*buckets, key=_number)
