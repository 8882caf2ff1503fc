"""Indexes that look up tuples by template, and templates by tuple, without a scan.

Both return candidates, oldest first. These are a superset of the matches, so the caller must check each one.

Buckets are `OrderedDict`s, because finding the first item of a plain dict means skipping over all deleted slots.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain
from operator import attrgetter, itemgetter
from typing import Any, Protocol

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


_UNHASHABLE = object()  # the bucket key for all unhashable values
_number = attrgetter("number")


FieldNames = tuple[Any, ...]
"""Positions in a sequence, or keys of a mapping, in sorted order."""

MAX_COMBINED_INDEXES = 16
"""Per shape. Each index costs memory for every tuple, and a ring's clients could ask for any combination of fields."""
FEW_CANDIDATES = 8
"""So few tuples are checked one by one, instead of building another index."""


class _Index[T: HasTuple]:
    """Tuples by their values in some fields.

    A value with a single tuple maps directly to that tuple. Most indexed values are unique, and a dictionary for each
    would cost 400 bytes.
    """

    def __init__(self, fields: FieldNames, items: Iterable[T]) -> None:
        self._value_of: Callable[[Any], Any] = itemgetter(*fields)  # for several fields, it returns a tuple
        self._values: dict[Any, T | OrderedDict[int, T]] = {}
        for item in items:
            self.insert(item)

    def insert(self, item: T) -> None:
        value = self._value_of(item.stored)
        key = value if type(value) in SCALAR_TYPES or hashable(value) else _UNHASHABLE
        found = self._values.setdefault(key, item)  # the first item with this value is stored without a bucket
        if isinstance(found, OrderedDict):
            found[item.number] = item
        elif found is not item:  # this is the second, so put both into a bucket
            self._values[key] = OrderedDict(((found.number, found), (item.number, item)))

    def discard(self, item: T) -> None:
        value = self._value_of(item.stored)
        key = value if type(value) in SCALAR_TYPES or hashable(value) else _UNHASHABLE
        found = self._values[key]
        if found is item:  # it is stored without a bucket
            del self._values[key]
        elif isinstance(found, OrderedDict):
            del found[item.number]
            if not found:
                del self._values[key]

    def buckets(self, pattern: Stored) -> list[Collection[T]]:
        """Return the items that may equal a template's pattern in these fields."""
        # An unhashable value can equal a hashable one: {1} == frozenset({1}).
        found: list[Collection[T]] = []
        for bucket in (self._values.get(self._value_of(pattern)), self._values.get(_UNHASHABLE)):
            if bucket is None:
                continue
            items = bucket.values() if isinstance(bucket, OrderedDict) else (bucket,)
            found.append(items)
        return found


class _Table[T: HasTuple]:
    """The tuples of one shape, with an index for each field or combination of fields that templates have needed."""

    def __init__(self) -> None:
        self.all: OrderedDict[int, T] = OrderedDict()  # by number
        self.indexes: dict[FieldNames, _Index[T]] = {}

    def index(self, fields: FieldNames) -> _Index[T]:
        if fields not in self.indexes:
            # Built in one go, under the space's lock. With a partial index, every search would still need a full scan.
            self.indexes[fields] = _Index(fields, self.all.values())
        return self.indexes[fields]

    def can_combine(self, fields: FieldNames) -> bool:
        """Return whether these fields have a combined index, or there is room for one."""
        return fields in self.indexes or sum(len(other) > 1 for other in self.indexes) < MAX_COMBINED_INDEXES


class TupleIndex[T: HasTuple]:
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
        for index in table.indexes.values():
            index.insert(item)

    def remove(self, item: T) -> None:
        item_shape = shape(item.stored)
        table = self._tables[item_shape]
        del table.all[item.number]
        for index in table.indexes.values():
            index.discard(item)
        if not table.all:
            del self._tables[item_shape]

    def candidates(self, template: Template) -> Iterable[T]:
        """Return the items that may match: those with the template's literals, or else all of its shape."""
        table = self._tables.get(template.shape)
        if table is None:
            return ()
        best: list[Collection[T]] = [table.all.values()]
        fewest = len(table.all)
        for field, _value in template.literals:
            buckets = table.index((field,)).buckets(template.pattern)
            size = sum(map(len, buckets))
            if size < fewest:
                best = buckets
                fewest = size
        is_worth_combining = fewest > FEW_CANDIDATES and len(template.literals) > 1
        if is_worth_combining and table.can_combine(fields := _literal_fields(template)):
            buckets = table.index(fields).buckets(template.pattern)
            if sum(map(len, buckets)) < fewest:  # it may be larger, if many tuples have an unhashable field
                best = buckets
        return _merged(best)


class TemplateIndex[W: HasTemplate]:
    """Finds the waiting requests or listeners that may match a new tuple. Each is indexed by all its literals."""

    def __init__(self) -> None:
        # shape -> literal fields -> their values -> number -> item
        self._tables: dict[Shape, dict[FieldNames, dict[Any, OrderedDict[int, W]]]] = {}
        self.size = 0  # an attribute, since each write reads it

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[W]:
        for table in self._tables.values():
            for values in table.values():
                for bucket in values.values():
                    yield from bucket.values()

    def add(self, item: W) -> None:
        fields = _literal_fields(item.template)
        value = _values_in(fields, item.template.pattern)
        table = self._tables.setdefault(item.template.shape, {})
        values = table.setdefault(fields, {})
        bucket = values.setdefault(value, OrderedDict())
        bucket[item.number] = item
        self.size += 1

    def remove(self, item: W) -> None:
        fields = _literal_fields(item.template)
        value = _values_in(fields, item.template.pattern)
        table = self._tables[item.template.shape]
        del table[fields][value][item.number]
        self.size -= 1
        if not table[fields][value]:
            del table[fields][value]
        if not table[fields]:
            del table[fields]
        if not table:
            del self._tables[item.template.shape]

    def candidates(self, stored: Stored) -> Iterable[W]:
        """Return the items whose template may match, in the order in which they were added."""
        buckets: list[Iterable[W]] = []
        for fields, values in self._tables.get(shape(stored), {}).items():
            value = _values_in(fields, stored)
            if not hashable(value):  # it cannot be looked up, and may equal any literal
                buckets += [bucket.values() for bucket in values.values()]
            elif value in values:
                buckets.append(values[value].values())
        return _merged(buckets)


def _literal_fields(template: Template) -> FieldNames:
    return tuple(sorted([field for field, _value in template.literals]))


def _values_in(fields: FieldNames, stored: Stored) -> tuple[Any, ...]:
    return tuple(map(stored.__getitem__, fields))


def _merged(buckets: list[Any]) -> Iterable[Any]:
    if len(buckets) < 2:
        return buckets[0] if buckets else ()
    return heapq.merge(*buckets, key=_number)
