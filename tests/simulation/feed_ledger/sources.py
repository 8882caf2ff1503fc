"""The sources of which `docs/feeds.md` says that they cannot skip items."""

import contextlib
import os
import sqlite3

from politics import lines, rows

QUERY = "SELECT id FROM orders WHERE id > ? ORDER BY id LIMIT ?"


class Orders:
    """The application's data, which every host sees."""

    def __init__(self, plan, clock, folder):
        self._plan = plan
        self._clock = clock
        self._numbers = [*range(len(plan.durations))]
        self._path = folder / "orders"
        if plan.source == "lines":
            self._path.write_text("".join(f"{number}\n" for number in self._numbers))
            os.utime(self._path, (0, 0))  # nobody is still writing it
        elif plan.source.endswith("rows"):
            self._execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
            self._execute("INSERT INTO orders VALUES " + ", ".join(f"({number})" for number in self._numbers))

    def source(self):
        """Return what a starting script passes to `feed`. Each item is a list that leads to its number."""
        match self._plan.source:
            case "list":
                return self._snapshot()
            case "generator":
                return iter(self._snapshot())
            case "lines":
                return lines(self._path, per_item=1)
            case "rows" | "shrinking rows":
                return rows(self._connect, QUERY, window=8)
            case "lazy directory":
                return lambda: iter(self._listing())
            case _:
                return self._listing

    def number_of(self, item):
        (value,) = item
        return value[0] if self._plan.source.endswith("rows") else int(value)

    def append(self, number):
        self._numbers.append(number)

    def finish(self, number):
        """Remove a finished item, if the source is one that shrinks."""
        if self._plan.source == "shrinking rows":
            self._execute(f"DELETE FROM orders WHERE id = {number}")
        elif self._plan.source.endswith("directory") and number in self._numbers:
            self._numbers.remove(number)

    def _snapshot(self):
        return [[number] for number in self._numbers]

    def _listing(self):
        """Return the items. Workers carry on meanwhile, so a slow listing is outdated when it returns."""
        listing = self._snapshot()
        self._clock.advance(self._plan.listing_seconds)
        return listing

    def _connect(self):
        return sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)

    def _execute(self, statement):
        with contextlib.closing(self._connect()) as connection:
            connection.execute("PRAGMA synchronous = OFF")
            connection.execute(statement)
