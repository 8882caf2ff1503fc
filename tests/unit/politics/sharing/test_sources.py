"""Feed sources: reading from the start, and resuming from any position."""

import contextlib
import csv
import io
import itertools
import json
import os
import sqlite3
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from discovery.errors import CannotTravel
from politics import lines, rows
from politics.sharing.feeds.iterables import REPLAY_ITEMS, as_source
from politics.sharing.feeds.rows import collation_key
from politics.sharing.feeds.sources import PERMANENT_ERROR_SECONDS, Source, SourceChanged, is_permanent_error
from tests.support.awkward_errors import ApiError

pytestmark = pytest.mark.slow


class Query(list[int]):
    """Like a Django QuerySet, which is both iterable and async iterable."""

    ordered = True

    async def __aiter__(self) -> AsyncIterator[int]:
        yield 1


def items(source: Any) -> list[Any]:
    source = as_source(source)
    return [found[0] for found in source.begin(source.start) if found]


@pytest.fixture
def log(tmp_path: Path) -> Path:
    """An old file with five lines of varied lengths and endings."""
    path = tmp_path / "access.log"
    path.write_bytes("\ufeffeins\nzwei \n\ndrei\r\nvi\xeb".encode() + b"r\xff")
    os.utime(path, (0, 0))
    return path


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """A table with the IDs 1, 4, 7, ... 28."""
    path = tmp_path / "shop.db"
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE clicks (id INTEGER PRIMARY KEY, url TEXT)")
        db.executemany("INSERT INTO clicks VALUES (?, ?)", [(n, f"/{n}") for n in range(1, 30, 3)])
    return path


QUERY = "SELECT id, url FROM clicks WHERE id > ? ORDER BY id LIMIT ?"


def test_every_source_resumes_at_each_of_its_positions(log: Path, shop: Path) -> None:
    sources: list[Any] = [
        lines(log, per_item=1, errors="backslashreplace"),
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


def test_rows_per_item_does_not_depend_on_the_window(shop: Path) -> None:
    for window in (1, 3, 100):
        found = items(rows(lambda: sqlite3.connect(shop), QUERY, window))
        assert found == [[(number, f"/{number}")] for number in range(1, 30, 3)]
    assert [len(item) for item in items(rows(lambda: sqlite3.connect(shop), QUERY, 3, per_item=4))] == [4, 4, 2]


def test_rows_with_the_same_key_stay_together(shop: Path) -> None:
    query = "SELECT 'day ' || (id / 9), id FROM clicks WHERE 'day ' || (id / 9) > ? ORDER BY 1, 2 LIMIT ?"
    for window in (3, 4, 5, 100):
        source = rows(lambda: sqlite3.connect(shop), query, window, after="")
        assert [[number for _, number in item] for item in items(source)] == [
            [1, 4, 7],
            [10, 13, 16],
            [19, 22, 25],
            [28],
        ]


def test_rows_with_keys_equal_under_the_collation_stay_together(tmp_path: Path) -> None:
    path, names = tmp_path / "shop.db", ["Jo", "Smith", "smith", "SMITH", "Zoe"]
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE people (name TEXT COLLATE NOCASE)")
        db.executemany("INSERT INTO people VALUES (?)", [(name,) for name in names])
    query = "SELECT name FROM people WHERE name > ? ORDER BY name, rowid LIMIT ?"
    for window in (3, 4, 100):
        found = items(rows(lambda: sqlite3.connect(path), query, window))
        assert [[name for (name,) in item] for item in found] == [["Jo"], ["Smith", "smith", "SMITH"], ["Zoe"]]


def test_keys_are_normalized_like_mysql_collations() -> None:
    for one, other in ("a", "A "), ("é", "E"), ("Łódź", "lodz"), ("Ærø", "aero"), ("Straße", "STRASSE"):
        assert collation_key(one) == collation_key(other)
    assert collation_key("a") != collation_key("b")
    assert collation_key(b"a ") == b"a "


def test_item_size_grows_with_the_rows_read(shop: Path) -> None:
    with contextlib.closing(sqlite3.connect(shop)) as db, db:
        db.executemany("INSERT INTO clicks VALUES (?, '/')", [(n,) for n in range(30, 4020)])
    found = items(rows(lambda: sqlite3.connect(shop), QUERY, window=3))
    assert [len(list(group)) for _, group in itertools.groupby(found, len)] == [1000, 500, 666, 1]
    assert [row[0] for item in found for row in item] == [*range(1, 30, 3), *range(30, 4020)]


def test_feed_started_by_an_older_version_keeps_one_window_per_item(shop: Path) -> None:
    source = as_source(rows(lambda: sqlite3.connect(shop), QUERY, window=8))
    first, second = source.begin(None)
    assert first
    assert second
    assert (len(first[0]), first[1], len(second[0])) == (8, 22, 2)
    assert list(source.begin(22)) == [second]


def test_text_keys_are_not_skipped_when_compared_as_numbers(shop: Path) -> None:
    """MySQL would skip the UUIDs that start with a letter or 0."""

    def above(key: str, last: int | str) -> bool:
        return key > last if isinstance(last, str) else key[0].isdecimal() and int(key[0]) > last

    def connect() -> sqlite3.Connection:
        connection = sqlite3.connect(shop)
        connection.create_function("above", 2, above)
        return connection

    query = "SELECT key FROM (SELECT char(47 + id, 97) AS key FROM clicks) WHERE above(key, ?) ORDER BY key LIMIT ?"
    assert items(rows(connect, query)) == [[(chr(47 + number) + "a",)] for number in range(1, 30, 3)]


def test_binary_keys_give_json_positions(tmp_path: Path) -> None:
    path, keys = tmp_path / "shop.db", [bytes([number]) * 16 for number in (1, 2, 200)]
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE clicks (id BLOB PRIMARY KEY, url TEXT)")
        db.executemany("INSERT INTO clicks VALUES (?, '/')", [(key,) for key in keys])
    source = rows(lambda: sqlite3.connect(path), QUERY, after=b"")
    found = list(source.begin(json.loads(json.dumps(source.start))))
    assert [each and each[0] for each in found] == [[(key, "/")] for key in keys]
    assert found[0]
    assert list(source.begin(json.loads(json.dumps(found[0][1])))) == found[1:]


def test_vigilant_source_finds_new_rows(shop: Path) -> None:
    found = rows(lambda: sqlite3.connect(shop), QUERY, vigilant=True).begin({"9": 25})
    assert next(found) == ([(28, "/28")], {"10": 28})
    assert next(found) is None
    with contextlib.closing(sqlite3.connect(shop)) as db, db:
        db.execute("INSERT INTO clicks VALUES (31, '/31')")
    assert next(found) == ([(31, "/31")], {"11": 31})


@pytest.mark.parametrize(
    ("query", "complaint"),
    [
        ("SELECT id, url FROM clicks WHERE id > ? ORDER BY id DESC LIMIT ?", "not ordered"),
        ("SELECT id, url FROM clicks WHERE id >= ? ORDER BY id LIMIT ?", "not ordered"),
        ("SELECT id / 10, url FROM clicks WHERE id / 10 > ? ORDER BY 1 LIMIT ?", "3 rows have 1"),
        ("SELECT NULL, url FROM clicks WHERE id > ? ORDER BY id LIMIT ?", "not None"),
    ],
)
def test_query_that_would_lose_or_repeat_rows_is_rejected(shop: Path, query: str, complaint: str) -> None:
    with pytest.raises(CannotTravel, match=complaint):
        items(rows(lambda: sqlite3.connect(shop), query, window=3))


KEYS: dict[str, Callable[[int], Any]] = {
    "text": lambda rank: f"key {rank:02}",
    "bytes": lambda rank: bytes([rank]),
    "date": lambda rank: date(2026, 1, 1) + timedelta(days=rank),
    "uuid": lambda rank: uuid.UUID(int=rank),
    "time in a repeated hour": lambda rank: (
        datetime(2026, 10, 25, tzinfo=UTC) + timedelta(minutes=10 * rank)
    ).astimezone(ZoneInfo("Europe/Berlin")),
    "text that Python sorts differently": lambda rank: f"key {rank * 7 % 31:02}",
    "uuid that Python sorts differently": lambda rank: uuid.UUID(int=rank * 7 % 31),
}
"""For each type of key, the key that the database sorts at a given rank."""


def ranked_rows(kind: str, order: str) -> Source:
    """Return a source of 30 rows. SQLite stores and compares their ranks, and the driver converts them to keys."""
    key_of = KEYS[kind]

    def identity(key: Any) -> Any:
        return key.timestamp() if isinstance(key, datetime) else key

    ranks = {identity(key_of(rank)): rank for rank in range(31)}

    class Cursor(sqlite3.Cursor):
        def execute(self, sql: str, values: Any = (), /) -> Any:
            return super().execute(sql, (ranks[identity(values[0])], values[1]))

        def fetchall(self) -> list[Any]:
            return [(key_of(rank), rank) for (rank,) in super().fetchall()]

    class Connection(sqlite3.Connection):
        def cursor(self, *_: Any) -> Any:  # type: ignore[override]
            return Cursor(self)

    table = "WITH RECURSIVE things(rank) AS (SELECT 1 UNION ALL SELECT rank + 1 FROM things WHERE rank < 30)"
    query = f"{table} SELECT rank FROM things WHERE rank > ? ORDER BY {order} LIMIT ?"
    return rows(lambda: sqlite3.connect(":memory:", factory=Connection), query, window=8, after=key_of(0))


@pytest.mark.parametrize("kind", KEYS)
def test_order_of_the_database_is_accepted(kind: str) -> None:
    assert [rank for item in items(ranked_rows(kind, "rank")) for _, rank in item] == [*range(1, 31)]


@pytest.mark.parametrize("kind", KEYS)
@pytest.mark.parametrize("order", ["rank DESC", "rank * 7 % 31", "rank * 11 % 31"])
def test_wrong_order_is_rejected_for_every_type_of_key(kind: str, order: str) -> None:
    with pytest.raises(CannotTravel, match="not ordered"):
        items(ranked_rows(kind, order))


@pytest.mark.parametrize("kind", [list, iter, lambda made: lambda: made], ids=["list", "generator", "function"])
@pytest.mark.parametrize(
    "now",
    ["bcdfhjlnp", "0123456789bdfhjlnp", "alnp", "anp", "0123456789np"],
    ids=["one", "more than were read", "in a directory", "in a directory, after more work", "many in a directory"],
)
def test_items_inserted_among_the_finished_ones_restart_the_feed(kind: Any, now: str) -> None:
    positions = [found[1] for found in as_source([*"bdfhjlnp"]).begin(None) if found]
    with pytest.raises(SourceChanged) as changed:
        next(as_source(kind([*now])).resumed(positions[4], positions[7]))
    assert changed.value.position == 0


def test_list_is_searched_to_its_end_for_the_previous_feeders_items() -> None:
    positions = [found[1] for found in as_source([*"abc"]).begin(None) if found]
    with pytest.raises(SourceChanged):
        next(as_source([*range(3 * REPLAY_ITEMS), *"abc"]).resumed(positions[0], positions[2]))


def test_generator_that_would_have_to_start_again_stops_the_feed() -> None:
    numbers = range(2 * REPLAY_ITEMS)
    *_, (_, position), _, (_, newest) = filter(None, as_source(numbers).begin(None))
    with pytest.raises(CannotTravel, match="function"):
        next(as_source(iter([-1, *numbers])).resumed(position, newest))


@pytest.mark.parametrize("lowest", [-(2**62), -5, 0, -0.5, "", "!"])
def test_rows_reads_the_lowest_keys(lowest: Any) -> None:
    query = f"SELECT id FROM (SELECT {lowest!r} AS id UNION SELECT 'x') WHERE id > ? ORDER BY id LIMIT ?"
    assert items(rows(lambda: sqlite3.connect(":memory:"), query)) == [[(lowest,)], [("x",)]]


def test_rows_works_with_a_driver_that_refuses_numbers_beyond_the_columns_type() -> None:
    class Cursor(sqlite3.Cursor):
        def execute(self, sql: str, values: Any = (), /) -> Any:
            if isinstance(values[0], int) and values[0] < -(2**31):
                raise sqlite3.DataError(f'value "{values[0]}" is out of range for type integer')
            return super().execute(sql, values)

    class Connection(sqlite3.Connection):
        def cursor(self, *_: Any) -> Any:  # type: ignore[override]
            return Cursor(self)

    query = "SELECT id FROM (SELECT -7 AS id) WHERE id > ? ORDER BY id LIMIT ?"
    assert items(rows(lambda: sqlite3.connect(":memory:", factory=Connection), query)) == [[(-7,)]]


def test_generator_replays_only_its_recent_items() -> None:
    source = as_source(iter(range(3 * REPLAY_ITEMS)))
    assert next(source.begin(2 * REPLAY_ITEMS)) == (2 * REPLAY_ITEMS, 2 * REPLAY_ITEMS + 1)
    assert next(source.begin(REPLAY_ITEMS + 1)) == (REPLAY_ITEMS + 1, REPLAY_ITEMS + 2)
    with pytest.raises(ValueError, match="rewind"):
        next(source.begin(REPLAY_ITEMS))


@pytest.mark.parametrize(
    ("now", "left"),
    [
        ("abcdefgh", "cdefgh"),
        ("bcdefgh", "cdefgh"),  # finished items were removed, like processed files
        ("0abcdefgh", 0),
        ("ABCDEFGH", "CDEFGH"),  # different values on each read, such as random numbers
        ("aBcdefgh", "cdefgh"),  # processing modified an item
        ("cdefgh", "cdefgh"),
        ("efgh", 0),
        ("ef", 0),
        ("cHIJKLMNO", 0),  # items were removed and others added
        ("abcefgh", 2),
        ("bcefgh", 1),
        ("abxcdefgh", 2),
    ],
)
def test_changed_source_resumes_at_the_same_item_or_raises(now: str, left: str | int) -> None:
    """An integer `left` is the position that `SourceChanged` must report."""
    for source in map(as_source, ([*now], iter(now))):
        found = [each[1] for each in as_source([*"abcdefg"]).begin(None) if each]
        if isinstance(left, str):
            assert [each and each[0] for each in source.resumed(found[1], found[6])] == [*left]
        else:
            with pytest.raises(SourceChanged) as changed:
                next(source.resumed(found[1], found[6]))
            assert changed.value.position == left
    for others in ([*"uvwxyz"], []):  # different items, or an unmounted directory
        with pytest.raises(CannotTravel, match="another name"):
            next(as_source(others).resumed(found[1], found[6]))


def interrupted(make: Callable[[], Any]) -> tuple[Any, Any]:
    """Return the positions of a feeder that has finished two items of a function, and read five."""
    positions = [each[1] for each in itertools.islice(as_source(make).begin(None), 5) if each]
    return positions[1], positions[4]


@pytest.mark.parametrize("kind", [list, iter])
@pytest.mark.parametrize("left", ["fghijklm", "jklm", "m"])
def test_function_that_has_lost_all_known_items_starts_again(kind: Any, left: str, own_log: Any) -> None:
    positions = interrupted(lambda: kind("abcdefghijklm"))
    source = as_source(lambda: kind(left), "files")
    for _ in range(2):
        with pytest.raises(SourceChanged) as changed:
            next(source.resumed(*positions))
        assert changed.value.position == 0
    assert own_log.text.count("beginning") == 1
    assert ("return a list" in own_log.text) == (kind is iter)


def test_files_that_are_removed_between_two_reads_are_not_skipped() -> None:
    files = [*range(100)]
    positions = interrupted(lambda: [*files])
    del files[:5]

    def listing() -> list[int]:
        del files[0]
        return [*files]

    with pytest.raises(SourceChanged):
        next(as_source(listing).resumed(*positions))


def test_empty_list_is_an_error_unless_the_workers_may_have_emptied_it() -> None:
    with pytest.raises(SourceChanged):
        next(as_source(list).resumed(*interrupted(lambda: [*"abcde"])))
    with pytest.raises(CannotTravel, match="another name"):
        next(as_source(list).resumed(*interrupted(lambda: [*"abcdefgh"])))


def test_empty_generator_is_an_error_unless_its_end_was_read() -> None:
    emptied = as_source(lambda: iter(""))
    with pytest.raises(CannotTravel, match="another name"):
        next(emptied.resumed(*interrupted(lambda: iter("abcdefgh"))))
    positions = [each[1] for each in as_source(lambda: iter("abcde")).begin(None) if each]
    with pytest.raises(SourceChanged):
        next(emptied.resumed(positions[1], positions[4]))


def test_empty_generator_gets_a_warning_if_the_record_has_no_length(own_log: Any) -> None:
    position, newest = interrupted(lambda: iter("abcdefgh"))
    newest.length = None
    with pytest.raises(SourceChanged):
        next(as_source(lambda: iter("")).resumed(position, newest))
    assert "empty" in own_log.text


@pytest.mark.parametrize(
    "make",
    [
        lambda started: [(number, started) for number in range(8)],
        lambda _started: ((number, uuid.uuid4()) for number in range(8)),
    ],
    ids=["same length", "each read differs"],
)
def test_items_that_only_look_different_resume_by_position(make: Callable[[str], Any], own_log: Any) -> None:
    resumed = as_source(lambda: make("10:05")).resumed(*interrupted(lambda: make("10:00")))
    assert [each[0][0] for each in resumed if each] == [2, 3, 4, 5, 6, 7]
    assert "resuming" in own_log.text


@pytest.mark.parametrize("first", [2, -1], ids=["shorter", "longer"])
def test_list_that_differs_on_each_read_starts_again_if_its_length_has_changed(first):
    positions = interrupted(lambda: [(number, uuid.uuid4()) for number in range(8)])
    with pytest.raises(SourceChanged) as changed:
        next(as_source(lambda: [(number, uuid.uuid4()) for number in range(first, 8)]).resumed(*positions))
    assert changed.value.position == 0


def test_failed_item_is_found_by_position_if_it_looks_different() -> None:
    position, newest = interrupted(lambda: ((number, "10:00") for number in range(8)))
    source = as_source(lambda: ((number, "10:05") for number in range(8)))
    assert source.found_again(position, 0, newest) == (2, "10:05")


@pytest.mark.parametrize("kind", [list, iter])
@pytest.mark.parametrize("finished_by_each_feeder", [(6, 0, 0), (5, 0, 1), (2, 3, 0, 2), (1, 1, 1, 1)])
def test_function_that_shrinks_resumes_through_any_number_of_feeders(kind: Any, finished_by_each_feeder: Any) -> None:
    files = [*"abcdefghij"]
    position, newest = as_source(files).start, None
    for count in (*finished_by_each_feeder, 0):
        found = [each for each in as_source(lambda: kind([*files])).resumed(position, newest) if each]
        assert [name for name, _ in found] == files
        position = found[count - 1][1] if count else position
        newest = found[-1][1]
        del files[:count]


@pytest.mark.parametrize("done", [5, 6])
def test_positions_that_were_counted_in_different_lists_restart_the_feed(done: int) -> None:
    files = [*"abcdefghij"]
    position = [each[1] for each in as_source(files).begin(None) if each][done - 1]
    newest = [each[1] for each in as_source(files[done:]).begin(None) if each][-1]
    with pytest.raises(SourceChanged) as changed:
        next(as_source(lambda: files[done:]).resumed(position, newest))
    assert changed.value.position == 0


@pytest.mark.parametrize("is_function", [False, True])
def test_failed_item_is_found_although_a_later_feeder_counted_in_a_shorter_list(is_function: bool) -> None:
    before_c = [each[1] for each in as_source([*"abcdef"]).begin(None) if each][1]
    left = [*"cef"]
    newest = [each[1] for each in as_source(left).begin(None) if each][-1]
    assert as_source((lambda: left) if is_function else left).found_again(before_c, 0, newest) == "c"


def test_failed_item_is_found_after_items_were_inserted_among_the_finished_ones() -> None:
    positions = [each[1] for each in as_source(lambda: [*"defghi"]).begin(None) if each]
    source = as_source(lambda: [*"abdefghi"])
    assert source.found_again(positions[-2], 0, positions[-1]) == "i"


def test_repaired_item_is_found_by_position() -> None:
    position, newest = interrupted(lambda: [*"abcdefgh"])
    assert as_source(lambda: [*"abCdefgh"]).found_again(position, 0, newest) == "C"


@pytest.mark.parametrize(
    ("before", "after"),
    [("axbxcd", "axbXcd"), ("axxbcd", "axXbcd"), ("axbcdx", "axbcdX"), ("axbxcd", "axbXcde")],
    ids=["middle", "adjacent", "last", "grown"],
)
def test_repaired_item_is_not_mistaken_for_an_equal_one(before: str, after: str) -> None:
    positions = [each[1] for each in as_source([*before]).begin(None) if each]
    position = positions[after.index("X") - 1]
    assert as_source([*after]).found_again(position, 0, positions[-1]) == "X"


def test_item_that_has_taken_the_place_of_a_removed_one_is_not_mistaken_for_it() -> None:
    positions = [each[1] for each in as_source([*"abxcd"]).begin(None) if each]
    with pytest.raises(LookupError):
        as_source([*"abcde"]).found_again(positions[1], 0, positions[-1])


def test_query_may_omit_finished_rows(shop: Path) -> None:
    source = rows(lambda: sqlite3.connect(shop), QUERY)
    found = [each for each in source.begin(source.start) if each]
    assert [*source.resumed(found[2][1], found[6][1])] == found[3:]
    with contextlib.closing(sqlite3.connect(shop)) as db, db:
        db.execute("DELETE FROM clicks WHERE id IN (1, 13)")
    assert [*source.resumed(found[4][1], found[6][1])] == found[5:]
    with pytest.raises(SourceChanged):
        next(source.resumed(found[2][1], found[6][1]))


def test_failed_iterator_keeps_failing_instead_of_ending() -> None:

    def numbers() -> Iterator[int]:
        yield 1
        raise KeyError("name")

    for failing in (numbers(), map(int, ["1", "two", "3"])):
        source = as_source(failing)
        for _ in range(2):
            found = source.begin(0)
            assert next(found) == (1, 1)
            with pytest.raises(CannotTravel, match=r"before item 1: .* pass feed"):
                next(found)


def test_custom_source_is_used_unchanged() -> None:

    class Own(Source):
        def begin(self, position: Any) -> Iterator[tuple[Any, Any] | None]:
            yield "item", "position"

    own = Own()
    assert as_source(own) is own


async def endless() -> AsyncIterator[int]:
    yield 1


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ("access.log", r"lines\('access.log'\)\?"),
        (Path("access.log"), "lines"),
        ({"a", "b"}, r"sorted\(…\)"),
        (type("DataFrame", (list,), {})(), "feed its rows"),
        (type("QuerySet", (Query,), {"ordered": False, "order_by": None})(), r"\.order_by"),
        (endless, "`def`"),
        (endless(), "`def`"),
        (7, "not 7"),
    ],
)
def test_unsuitable_source_is_rejected_with_advice(source: object, advice: str) -> None:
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
def test_source_errors_are_classified_as_permanent_or_transient(
    error: Exception, at_the_first_item: bool, later: bool, after_minutes: bool
) -> None:
    tried = (
        is_permanent_error(error, 0, 1.0),
        is_permanent_error(error, 9, 1.0),
        is_permanent_error(error, 9, PERMANENT_ERROR_SECONDS + 1),
    )
    assert tried == (at_the_first_item, later, after_minutes)


def test_invalid_source_arguments_are_rejected(log: Path) -> None:
    with pytest.raises(FileNotFoundError):
        lines(log.with_name("acess.log"))
    with pytest.raises(ValueError, match=r"per_item .* not 0"):
        lines(log, 0)
    with pytest.raises(LookupError, match="unknown encoding: utf-88"):
        lines(log, encoding="utf-88")
    with pytest.raises(ValueError, match=r"window .* not True"):
        rows(lambda: None, QUERY, window=True)
    with pytest.raises(ValueError, match="vigilant"):
        rows(lambda: None, QUERY, vigilant=True, per_item=2)
    with contextlib.closing(sqlite3.connect(":memory:")) as db, pytest.raises(ValueError, match="returns a connection"):
        rows(db, QUERY)  # callable, but not a factory
    with pytest.raises(ValueError, match=r"not 'shop\.db'"):
        rows("shop.db", QUERY)  # type: ignore[arg-type]


@pytest.mark.parametrize("limit", ["LIMIT ?", "limit %s", "FETCH FIRST :2 ROWS ONLY", "AND ROWNUM <= :2"])
def test_query_without_order_by_is_rejected(limit):
    """Rows can be in order within every window and still be skipped, so the feed itself may not notice."""
    with pytest.raises(ValueError, match="ORDER BY"):
        rows(lambda: None, f"SELECT id FROM orders WHERE id > ? {limit}")


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM orders WHERE id > ? order\n  by id LIMIT ?",
        b"SELECT id FROM orders WHERE id > %s\nORDER BY id LIMIT %s",
        "SELECT id, credit_limit FROM next_orders(%s, %s)",
        "CALL next_orders(:after, :limit)",
    ],
)
def test_query_that_is_ordered_or_calls_a_function_is_accepted(query, own_log):
    assert isinstance(rows(lambda: None, query), Source)
    assert not own_log.text


def test_source_error_whose_getattr_raises_is_classified() -> None:
    assert not is_permanent_error(ApiError(), 0, 1.0)
