"""What a source of a feed gives, from the beginning and from any position at which another process may go on."""

import contextlib
import csv
import io
import itertools
import json
import os
import sqlite3
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from discovery.errors import CannotTravel
from politics import lines, rows
from politics.sharing.feeds.iterables import KEPT, as_source
from politics.sharing.feeds.rows import plain
from politics.sharing.feeds.sources import PATIENCE, Changed, Source, is_hopeless


class Query(list[int]):
    """One of Django, which can be iterated in both ways."""

    ordered = True

    async def __aiter__(self) -> AsyncIterator[int]:
        yield 1


def items(source: Any) -> list[Any]:
    """All items of a new feed."""
    source = as_source(source)
    return [found[0] for found in source.begin(source.start) if found]


@pytest.fixture
def log(tmp_path: Path) -> Path:
    """Five lines of yesterday, of different lengths and with different ends."""
    path = tmp_path / "access.log"
    path.write_bytes("\ufeffeins\nzwei \n\ndrei\r\nvi\xeb".encode() + b"r\xff")
    os.utime(path, (0, 0))
    return path


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """A table with the rows 1, 4, 7, ... 28."""
    path = tmp_path / "shop.db"
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE clicks (id INTEGER PRIMARY KEY, url TEXT)")
        db.executemany("INSERT INTO clicks VALUES (?, ?)", [(n, f"/{n}") for n in range(1, 30, 3)])
    return path


QUERY = "SELECT id, url FROM clicks WHERE id > ? ORDER BY id LIMIT ?"


def test_every_source_goes_on_at_each_of_its_positions(log: Path, shop: Path) -> None:
    """What comes after a position is what came after it the first time."""
    sources: list[Any] = [
        lines(log, per_item=1),
        rows(lambda: sqlite3.connect(shop), QUERY, window=3),
        rows(lambda: sqlite3.connect(shop), QUERY, window=3, per_item=4),
        rows(lambda: sqlite3.connect(shop), QUERY.replace("id", "url"), window=4, after=""),
        range(7),
        lambda: (str(number) for number in range(7)),
        iter(range(7)),
        {"a": 1, "b": 2},
        {"a": 1, "b": 2}.items(),
        Query([1, 2]),
        lambda: csv.DictReader(io.StringIO('id,text\n1,"two\nlines"\n2,one\n')),
    ]
    for source in map(as_source, sources):
        found = list(source.begin(source.start))
        assert found
        for number, each in enumerate(found, 1):
            assert each
            assert list(source.begin(each[1])) == found[number:]


def test_rows_are_dealt_one_by_one(shop: Path) -> None:
    """Whatever number of them is read at once; and `per_item` says how many go together."""
    for window in (1, 3, 100):
        found = items(rows(lambda: sqlite3.connect(shop), QUERY, window))
        assert found == [[(number, f"/{number}")] for number in range(1, 30, 3)]
    assert [len(item) for item in items(rows(lambda: sqlite3.connect(shop), QUERY, 3, per_item=4))] == [4, 4, 2]


def test_rows_with_the_same_key_stay_together(shop: Path) -> None:
    """Otherwise the rest of them would be lost where a window ends, or where another feeder goes on."""
    query = "SELECT 'day ' || (id / 9), id FROM clicks WHERE 'day ' || (id / 9) > ? ORDER BY 1, 2 LIMIT ?"
    for window in (3, 4, 5, 100):
        source = rows(lambda: sqlite3.connect(shop), query, window, after="")
        assert [[number for _, number in item] for item in items(source)] == [
            [1, 4, 7],
            [10, 13, 16],
            [19, 22, 25],
            [28],
        ]


def test_rows_stay_together_whose_keys_are_the_same_to_their_database(tmp_path: Path) -> None:
    """To MySQL, by default, these names are: after one of them it would leave out the others."""
    path, names = tmp_path / "shop.db", ["Jo", "Smith", "smith", "SMITH", "Zoe"]
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE people (name TEXT COLLATE NOCASE)")
        db.executemany("INSERT INTO people VALUES (?)", [(name,) for name in names])
    query = "SELECT name FROM people WHERE name > ? ORDER BY name, rowid LIMIT ?"
    for window in (3, 4, 100):
        found = items(rows(lambda: sqlite3.connect(path), query, window))
        assert [[name for (name,) in item] for item in found] == [["Jo"], ["Smith", "smith", "SMITH"], ["Zoe"]]


def test_texts_are_compared_as_mysql_does() -> None:
    """Whatever the language: capitals, accents, strokes and spaces at the end count for nothing there."""
    for one, other in ("a", "A "), ("é", "E"), ("Łódź", "lodz"), ("Ærø", "aero"), ("Straße", "STRASSE"):
        assert plain(one) == plain(other)
    assert plain("a") != plain("b")
    assert plain(b"a ") == b"a "


def test_many_rows_are_dealt_together(shop: Path) -> None:
    """A thousandth of those before them, up to `window`."""
    with contextlib.closing(sqlite3.connect(shop)) as db, db:
        db.executemany("INSERT INTO clicks VALUES (?, '/')", [(n,) for n in range(30, 4020)])
    found = items(rows(lambda: sqlite3.connect(shop), QUERY, window=3))
    assert [len(list(group)) for _, group in itertools.groupby(found, len)] == [1000, 500, 666, 1]
    assert [row[0] for item in found for row in item] == [*range(1, 30, 3), *range(30, 4020)]


def test_a_feed_of_an_earlier_version_goes_on_by_windows(shop: Path) -> None:
    """Its items are numbered so. Such a feed begins at None, and its positions are bare keys."""
    source = as_source(rows(lambda: sqlite3.connect(shop), QUERY, window=8))
    first, second = source.begin(None)
    assert first
    assert second
    assert (len(first[0]), first[1], len(second[0])) == (8, 22, 2)
    assert list(source.begin(22)) == [second]


def test_no_text_is_left_out_by_a_database_that_takes_it_for_a_number(shop: Path) -> None:
    """As MySQL does with UUIDs, of which it would leave out those that begin with a letter or 0."""

    def above(key: str, last: int | str) -> bool:
        return key > last if isinstance(last, str) else key[0].isdecimal() and int(key[0]) > last

    def connect() -> sqlite3.Connection:
        connection = sqlite3.connect(shop)
        connection.create_function("above", 2, above)
        return connection

    query = "SELECT key FROM (SELECT char(47 + id, 97) AS key FROM clicks) WHERE above(key, ?) ORDER BY key LIMIT ?"
    assert items(rows(connect, query)) == [[(chr(47 + number) + "a",)] for number in range(1, 30, 3)]


def test_rows_can_be_ordered_by_binary_keys(tmp_path: Path) -> None:
    """As UUIDs often are. The position goes into the record, so it is JSON all the same."""
    path, keys = tmp_path / "shop.db", [bytes([number]) * 16 for number in (1, 2, 200)]
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE clicks (id BLOB PRIMARY KEY, url TEXT)")
        db.executemany("INSERT INTO clicks VALUES (?, '/')", [(key,) for key in keys])
    source = rows(lambda: sqlite3.connect(path), QUERY, after=b"")
    found = list(source.begin(json.loads(json.dumps(source.start))))
    assert [each and each[0] for each in found] == [[(key, "/")] for key in keys]
    assert found[0]
    assert list(source.begin(json.loads(json.dumps(found[0][1])))) == found[1:]


def test_new_rows_are_found(shop: Path) -> None:
    """With `vigilant` the end of the table is not the end of the feed. Now and then whoever waits can end."""
    found = rows(lambda: sqlite3.connect(shop), QUERY, vigilant=True).begin({"9": 25})
    assert next(found) == ([(28, "/28")], {"10": 28})
    assert next(found) is None
    with contextlib.closing(sqlite3.connect(shop)) as db, db:
        db.execute("INSERT INTO clicks VALUES (31, '/31')")
    assert next(found) == ([(31, "/31")], {"11": 31})


@pytest.mark.parametrize(
    ("query", "complaint"),
    [
        ("SELECT id, url FROM clicks WHERE id > ? ORDER BY id DESC LIMIT ?", "does not order the rows"),
        ("SELECT id, url FROM clicks WHERE id >= ? ORDER BY id LIMIT ?", "does not order the rows"),
        ("SELECT id / 10, url FROM clicks WHERE id / 10 > ? ORDER BY 1 LIMIT ?", "more than 3 rows have 1"),
        ("SELECT NULL, url FROM clicks WHERE id > ? ORDER BY id LIMIT ?", "must be a number or text, not None"),
    ],
)
def test_a_query_that_would_lose_or_repeat_rows_is_refused(shop: Path, query: str, complaint: str) -> None:
    """The message says how to write it."""
    with pytest.raises(CannotTravel, match=complaint):
        items(rows(lambda: sqlite3.connect(shop), query, window=3))


def test_a_generator_gives_its_last_items_again() -> None:
    """So a process that loses its lease and is elected again goes on; what is too old it names."""
    source = as_source(iter(range(3 * KEPT)))
    assert next(source.begin(2 * KEPT)) == (2 * KEPT, 2 * KEPT + 1)
    assert next(source.begin(KEPT + 1)) == (KEPT + 1, KEPT + 2)
    with pytest.raises(ValueError, match="give feed\\(\\) the function that makes it"):
        next(source.begin(KEPT))


@pytest.mark.parametrize(
    ("now", "left"),
    [
        ("abcdefgh", "cdefgh"),
        ("bcdefgh", "cdefgh"),  # what is done was removed, as files that are moved away
        ("0abcdefgh", "cdefgh"),
        ("ABCDEFGH", "CDEFGH"),  # other values each time, such as random numbers
        ("aBcdefgh", "cdefgh"),  # a row has changed with the work
        ("cdefgh", "cdefgh"),
        ("efgh", 0),
        ("ef", 0),
        ("cHIJKLMNO", 0),  # and others came
        ("abcefgh", 2),
        ("bcefgh", 1),
        ("abxcdefgh", 2),
    ],
)
def test_a_source_that_has_changed_goes_on_at_the_same_item(now: str, left: str | int) -> None:
    """If nobody can know which one that is, it says after how many all others come that are not done."""
    for source in map(as_source, ([*now], iter(now))):
        found = [each[1] for each in as_source([*"abcdefg"]).begin(None) if each]
        if isinstance(left, str):
            assert [each and each[0] for each in source.resumed(found[1], found[6])] == [*left]
        else:
            with pytest.raises(Changed) as changed:
                next(source.resumed(found[1], found[6]))
            assert changed.value.position == left
    for others in ([*"uvwxyz"], []):  # or a folder that is not mounted
        with pytest.raises(CannotTravel, match="feed what is left to do under another name"):
            next(as_source(others).resumed(found[1], found[6]))


def test_a_query_may_leave_out_what_is_done(shop: Path) -> None:
    """Then others have the numbers of rows that are done, or that somebody has."""
    source = rows(lambda: sqlite3.connect(shop), QUERY)
    found = [each for each in source.begin(source.start) if each]
    assert [*source.resumed(found[2][1], found[6][1])] == found[3:]
    with contextlib.closing(sqlite3.connect(shop)) as db, db:
        db.execute("DELETE FROM clicks WHERE id IN (1, 13)")
    assert [*source.resumed(found[4][1], found[6][1])] == found[5:]
    with pytest.raises(Changed):
        next(source.resumed(found[2][1], found[6][1]))


def test_a_generator_that_has_failed_has_not_ended() -> None:
    """Python would say so when it is asked again, and `map` would leave out an item."""

    def numbers() -> Iterator[int]:
        yield 1
        raise KeyError("name")

    for failing in (numbers(), map(int, ["1", "two", "3"])):
        source = as_source(failing)
        for _ in range(2):
            found = source.begin(0)
            assert next(found) == (1, 1)
            with pytest.raises(CannotTravel, match=r"fails before item 1: .* give feed"):
                next(found)


def test_a_source_of_ones_own() -> None:
    """A subclass of `Source` is used as it is."""

    class Own(Source):
        def begin(self, position: Any) -> Iterator[tuple[Any, Any] | None]:
            yield "item", "position"

    own = Own()
    assert as_source(own) is own


async def endless() -> AsyncIterator[int]:
    """An async generator."""
    yield 1


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ("access.log", r"did you mean lines\('access.log'\)\?"),
        (Path("access.log"), "did you mean lines"),
        ({"a", "b"}, r"use sorted\(…\)"),
        (type("DataFrame", (list,), {})(), "feed its rows"),
        (type("QuerySet", (Query,), {"ordered": False, "order_by": None})(), r"add \.order_by"),
        (endless, "write `def`"),
        (endless(), "write `def`"),
        (7, "an iterable, or a function that returns one, not 7"),
    ],
)
def test_what_would_feed_something_else_is_refused(source: object, advice: str) -> None:
    """The message says what was probably meant."""
    with pytest.raises(TypeError, match=advice):
        as_source(source)


@pytest.mark.parametrize(
    ("error", "at_the_first_item", "later", "after_minutes"),
    [
        (TypeError(), True, False, True),
        (UnicodeDecodeError("utf-8", b"\xfc", 0, 1, ""), True, True, True),
        (json.JSONDecodeError("", "<html>", 0), False, False, True),
        (FileNotFoundError(), False, False, True),
        (ConnectionResetError(), False, False, False),
    ],
)
def test_which_errors_of_a_source_are_mistakes(
    error: Exception, at_the_first_item: bool, later: bool, after_minutes: bool
) -> None:
    """It does not help to try these again."""
    tried = is_hopeless(error, 0, 1.0), is_hopeless(error, 9, 1.0), is_hopeless(error, 9, PATIENCE + 1)
    assert tried == (at_the_first_item, later, after_minutes)


def test_settings_that_cannot_work_are_refused(log: Path) -> None:
    """At once, where the source is made."""
    with pytest.raises(FileNotFoundError):
        lines(log.with_name("acess.log"))
    with pytest.raises(ValueError, match="per_item must be a number from 1 on, not 0"):
        lines(log, 0)
    with pytest.raises(LookupError, match="unknown encoding: utf-88"):
        lines(log, encoding="utf-88")
    with pytest.raises(ValueError, match="window must be a number from 1 on, not True"):
        rows(lambda: None, QUERY, window=True)
    with pytest.raises(ValueError, match="with vigilant an item has one row"):
        rows(lambda: None, QUERY, vigilant=True, per_item=2)
    with contextlib.closing(sqlite3.connect(":memory:")) as db, pytest.raises(ValueError, match="returns a connection"):
        rows(db, QUERY)  # it can be called, but is no function
    with pytest.raises(ValueError, match=r"a function that returns a connection, not 'shop\.db'"):
        rows("shop.db", QUERY)  # type: ignore[arg-type]
