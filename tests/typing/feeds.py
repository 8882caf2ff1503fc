"""Feeds, in typical use. Type-checked, never run."""

import sqlite3
from collections.abc import Iterator
from typing import Any

from politics import feed, items, lines, rows
from politics.sharing.feeds.sources import Source


class Countdown(Source):
    def begin(self, position: Any) -> Iterator[tuple[Any, Any]]:
        for number in range(position or 10, 0, -1):
            yield number, number - 1


def numbers() -> Iterator[int]:
    yield from range(3)


total: list[int] = []
log = lines("access.log", 10, rescan=True, encoding="latin-1", errors="strict")
table = rows(lambda: sqlite3.connect("shop.db"), "SELECT …", window=5, vigilant=True, after="", per_item=1)
for source in (log, table, Countdown(), numbers, numbers(), [1, 2]):
    with feed(
        "numbers", source, reduce=total.append, progress=False, servers=["192.0.2.5:11211"], lease_ttl=2
    ) as offered:
        found = items(offered)
        for item in found:
            found.done([item])
        offered.wait()
for item in items("numbers", store="sqlite:///leases.db"):
    print(item)
items("numbers", stor="memory://")  # type: ignore[call-arg]
lines("access.log", per_item="many")  # type: ignore[arg-type]
