"""Anything that can be iterated, as a source of a feed. Its items are counted, and compared after a failover."""

from __future__ import annotations

import abc
import inspect
import itertools
import os
import threading
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from discovery.errors import CannotTravel
from politics.sharing.feeds.attempts import told
from politics.sharing.feeds.position import SignedPosition
from politics.sharing.feeds.sources import Changed, Found, Source, first_of
from politics.sharing.progress import WINDOW

KEPT = 2 * WINDOW
"""How many of the last items of a generator we keep."""


def as_source(source: Any) -> Source:
    """Return what was given to `feed` as a `Source`.

    Raises:
        TypeError: this is no source, or another process would not get the same items from it.
    """
    if isinstance(source, Source):
        return source
    if isinstance(source, str | bytes | os.PathLike):
        raise TypeError(f"{source!r} is no source of items: did you mean lines({source!r})?")
    if isinstance(source, set | frozenset):
        raise TypeError("a set has another order in each process, so nobody could go on in it: use sorted(…)")
    if hasattr(source, "order_by") and getattr(source, "ordered", True) is False:  # Django says this of a query
        raise TypeError("a query without an order may give each process another one: add .order_by('pk')")
    if type(source).__name__ == "DataFrame":
        form = "iter_rows(named=True)" if hasattr(source, "iter_rows") else "to_dict('records')"
        raise TypeError(f"the items of a DataFrame are its columns: feed its rows, as df.{form}")
    if inspect.isasyncgenfunction(source) or (hasattr(source, "__aiter__") and not isinstance(source, Iterable)):
        raise TypeError("an async generator cannot feed: write `def` in place of `async def`")
    if isinstance(source, Iterator):
        return Once(source)
    if isinstance(source, Iterable):
        return Repeatable(lambda: source)
    if callable(source):
        return Repeatable(source)
    raise TypeError(f"a source is an iterable, or a function that returns one, not {source!r}")


class Counted(Source):
    """Items that are counted. A position is the number of items before it, with `sign_of` those around it."""

    __slots__ = ()
    oldest = 0
    """The first item that `items` can give."""
    repeats = True
    """Whether it always can."""

    @property
    def start(self) -> Any:
        """See `Source.start`."""
        return SignedPosition(0)

    @abc.abstractmethod
    def items(self, first: int) -> Iterator[Any]:
        """Yield the items from this number on."""

    def begin(self, position: Any) -> Found:
        """See `Source.begin`."""
        return _signed(self.items(position or 0), position)

    def resumed(self, position: Any, newest: Any) -> Found:
        """See `Source.resumed`.

        Items may be other ones each time, such as random numbers. But where one is that was read before says how many
        were added or removed before it.

        Raises:
            Changed: items were added or removed among those that may not be done.
            CannotTravel: this is another source.
        """
        if newest is None:
            yield from self.begin(position)
            return
        count, size = int(position or 0), int(newest)
        signs = {count + 1: getattr(position, "following", None), count: getattr(position, "sign", None)}
        signs[size] = getattr(newest, "sign", None)
        first = min(count, self.oldest)
        items, again, there = self.items(first), list[Any](), first
        if self.repeats:  # to look for items that are mostly in their places would take a hundred times as long
            for there, item in enumerate(itertools.islice(items, size), 1):
                if there > count:
                    again.append(item)
                if there in signs and signs[there] not in (None, sign_of(item)):
                    break
            else:
                if there == size:
                    yield from _signed(itertools.chain(again, items), position)
                    return
            items, again, there = self.items(first), [], first
        places: dict[int, list[int]] = {sign: [] for sign in signs.values() if sign is not None}
        for there, item in enumerate(itertools.islice(items, size - first), first + 1):
            if there > count:
                again.append(item)
            if (sign := sign_of(item)) in places:
                places[sign].append(there)

        def move(of: int) -> int | None:
            found = places.get(signs[of] or 0, [])
            return 0 if of in found else found[0] - of if len(found) == 1 else None

        done, last = move(count), move(size)
        done = move(count + 1) if done is None else done
        if done is last is None and there < size:
            if 0 < there <= size - count:
                raise Changed(SignedPosition(0))  # as many are missing as are done, or more
            raise CannotTravel(
                f"the source has {there} items now, and had {size} or more: feed what is left to do under another name"
            )
        if done and last in (None, done):
            moved = SignedPosition(count + done, signs[count], signs[count + 1])
            yield from self.resumed(moved, SignedPosition(size + done, signs[size]))
        elif done or last or (done == 0 and last is None):
            raise Changed(SignedPosition(max(0, count + (min(0, last or 0) if done is None else done))))
        else:
            yield from _signed(itertools.chain(again, items), position)

    def found_again(self, position: Any, skip: int, newest: Any) -> Any:
        """See `Source.found_again`. If items were removed we look for the same one, wherever it is."""
        try:
            return first_of(itertools.islice(filter(None, self.resumed(position, newest)), skip, None))
        except Changed:
            sign = None if skip else getattr(position, "following", None)
            return first_of((item, None) for item in self.items(0) if sign_of(item) == sign)


def _signed(items: Iterable[Any], position: Any) -> Found:
    """Yield items that come after a position, each with the position after it."""
    before = position if isinstance(position, SignedPosition) else None
    for number, item in enumerate(items, (position or 0) + 1):
        after = SignedPosition(number, sign_of(item))
        if before is not None:
            before.following = after.sign
        yield item, after
        before = after


def sign_of(item: Any) -> int:
    """Return a number that tells an item from others, in every process."""
    return zlib.crc32(ascii(item).encode())


@dataclass(frozen=True, slots=True)
class Repeatable(Counted):
    """The items of an iterable that can be iterated again."""

    make: Callable[[], Iterable[Any]]

    def items(self, first: int) -> Iterator[Any]:
        """See `Counted.items`."""
        return itertools.islice(self.make(), first, None)


class Once(Counted):
    """The items of a generator, which can be iterated once. We keep the last ones, in case this process feeds again."""

    repeats = False

    def __init__(self, items: Iterator[Any]) -> None:
        self._items, self._read = items, 0
        self._reading = threading.Lock()  # held while a thread waits for an item, maybe since an earlier term
        self._last: deque[Any] = deque(maxlen=KEPT)
        self._error: BaseException | None = None  # after it the iterator would end, or leave out an item

    @property
    def oldest(self) -> int:  # type: ignore[override]
        """See `Counted.oldest`."""
        return self._read - len(self._last)

    def items(self, first: int) -> Iterator[Any]:
        """See `Counted.items`.

        Raises:
            ValueError: we do not keep this item any more.
            CannotTravel: the iterator has failed.
        """
        if first < self.oldest:
            raise ValueError(f"a generator cannot begin again, at item {first}: give feed() the function that makes it")
        number = min(first, self._read)
        while True:
            with self._reading:
                if number == self._read:
                    if self._error:
                        raise self._error
                    try:
                        self._last.append(next(self._items))
                    except StopIteration:
                        return
                    except Exception as exc:
                        advice = "It cannot go on: give feed() the function that makes it, which is tried again"
                        self._error = CannotTravel(f"the source fails before item {number}: {told(exc)}. {advice}")
                        raise self._error from exc
                    except BaseException as exc:
                        self._error = exc
                        raise
                    self._read += 1
            number += 1
            if number > first:
                yield self._last[number - self._read - 1]
