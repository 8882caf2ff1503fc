"""A process finds its feed finished: it raises if its own source has a new batch, and otherwise ends quietly."""

import contextlib
import csv
import gzip
import itertools
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from election import BadPolicy, look
from election.stores.memory import MemoryRegister
from politics import FeedIncomplete, feed, items, lines, rows
from politics.sharing.feeds.sources import Source
from tests.support.feeds import drained
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.slow


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in").mkdir()
    return MemoryRegister()


def finish(store, source):
    with feed("orders", source, store=store) as batch:
        return drained(items(batch))


def age(store, minutes):
    cell = store.read("orders")
    record = look(store, "orders")
    assert store.swap("orders", replace(record, at_ms=record.at_ms - 60_000 * minutes).encode(), cell.version)


def directory():
    return sorted(Path("in").iterdir())


def as_directory(names, _stack):
    for path in directory():
        path.unlink()
    for name in names:
        Path("in", name).touch()
    return directory


def as_text(names):
    return "".join(f"{name}\n" for name in names)


def as_lines(names, _stack):
    Path("orders.txt").write_text(as_text(names))
    return lines("orders.txt", 2)


def as_compressed_lines(names, _stack):
    Path("orders.gz").write_bytes(gzip.compress(as_text(names).encode()))
    return lines("orders.gz", 2)


def as_csv(names, stack):
    Path("orders.csv").write_text(as_text(["order", *names]))
    return lambda: csv.DictReader(stack.enter_context(open("orders.csv", newline="")))


def as_open_file(names, stack):
    Path("orders.txt").write_text(as_text(names))
    return stack.enter_context(open("orders.txt"))


def as_rows(names, _stack):
    with contextlib.closing(sqlite3.connect("shop.db")) as connection, connection:
        connection.executescript("DROP TABLE IF EXISTS orders; CREATE TABLE orders (id TEXT)")
        connection.executemany("INSERT INTO orders VALUES (?)", names)
    return rows(lambda: sqlite3.connect("shop.db"), "SELECT id FROM orders WHERE id > ? ORDER BY id LIMIT ?")


def as_cursor(names, stack):
    as_rows(names, stack)
    connection = stack.enter_context(contextlib.closing(sqlite3.connect("shop.db", check_same_thread=False)))
    return lambda: connection.execute("SELECT id FROM orders ORDER BY id")


def as_list(names, _stack):
    return [*names]


def as_dictionary(names, _stack):
    return dict.fromkeys(names).items()


@pytest.fixture(
    params=[
        as_list, as_dictionary, as_directory, as_lines, as_compressed_lines, as_csv, as_open_file, as_rows, as_cursor
    ]
)  # fmt: skip
def source_of(request):
    """Returns a source with an item or a line for each letter of a string."""
    with contextlib.ExitStack() as stack:
        yield lambda names: request.param(names, stack)


def test_only_a_new_batch_is_refused_an_hour_later(store, source_of):
    assert finish(store, source_of("abc"))
    age(store, minutes=59)
    assert finish(store, source_of("xy")) == []
    age(store, minutes=2)
    for harmless in ("abc", "abcd", ""):
        assert finish(store, source_of(harmless)) == []
    for new in ("xy", "xyz", "wxyz"):
        with pytest.raises(BadPolicy, match="own name"):
            finish(store, source_of(new))


@pytest.mark.parametrize("kept", ["", "_"], ids=["empty", "one file stays"])
def test_files_with_yesterdays_names_are_a_new_batch_in_a_drained_directory(store, kept):
    with feed("orders", as_directory(kept + "ac", None), store=store) as batch:
        work = items(batch)
        for path in work:
            with work:
                if path.name != kept:
                    path.unlink()
    age(store, minutes=61)
    assert finish(store, directory) == []
    for names in ("ac", "abc"):
        with pytest.raises(BadPolicy, match="own name"):
            finish(store, as_directory(kept + names, None))


def test_file_whose_last_line_has_grown_is_no_new_batch(store):
    Path("orders.gz").write_bytes(gzip.compress(b"a\nb"))
    finish(store, lines("orders.gz"))
    age(store, minutes=61)
    Path("orders.gz").write_bytes(gzip.compress(b"a\nbc\nd\n"))
    assert finish(store, lines("orders.gz")) == []


def test_every_loop_and_wait_refuse_a_new_batch_in_an_open_file(store):
    finish(store, ["a"])
    age(store, minutes=61)
    with contextlib.ExitStack() as stack:
        batch = stack.enter_context(feed("orders", as_open_file("xy", stack), store=store))
        for end in (lambda: drained(items(batch)), lambda: drained(items(batch)), batch.wait):
            with pytest.raises(BadPolicy):
                end()


def test_what_the_feed_left_in_its_directory_is_no_new_batch(store):
    with feed("orders", as_directory([".gitkeep", "a.csv", "b.csv"], None), store=store) as batch:
        work = items(batch)
        for path in work:
            with work:
                if path.suffix == ".csv":
                    path.unlink()
    age(store, minutes=61)
    assert finish(store, directory) == []
    Path("in/c.csv").touch()
    with pytest.raises(BadPolicy):
        finish(store, directory)


def test_feed_succeeds_although_its_source_exits_once_it_is_drained(store):
    as_directory("ab", None)
    with feed("orders", lambda: directory() or sys.exit("no input"), store=store) as batch:
        work = items(batch)
        for path in work:
            with work:
                path.unlink()
        batch.wait()
    assert directory() == []


@pytest.mark.parametrize("first", ["a", ""])
@pytest.mark.parametrize("wrap", [iter, enumerate, itertools.chain], ids=["generator", "enumerate", "chain"])
@pytest.mark.parametrize("is_function", [False, True])
def test_generator_is_refused_an_hour_later_without_being_read(store, first, wrap, is_function):
    def take():
        while spool:
            yield spool.pop()

    finish(store, [*first])
    spool = [*"xyz"]
    source = (lambda: wrap(take())) if is_function else wrap(take())
    age(store, minutes=59)
    assert finish(store, source) == []
    age(store, minutes=2)
    with pytest.raises(BadPolicy, match="own name"):
        finish(store, source)
    assert spool == [*"xyz"]


class Letters(Source):
    def begin(self, position):
        yield from [("x", 1), ("y", 2)][position:]


class Inbox:
    def __iter__(self):
        yield from "xy"


def unreachable():
    raise ConnectionError("the database is down")


@pytest.mark.parametrize("source", [Letters(), Inbox(), unreachable], ids=["custom", "iterable", "failing"])
def test_source_that_cannot_be_compared_does_not_pass_for_the_finished_one(store, source):
    finish(store, ["a"])
    age(store, minutes=61)
    with pytest.raises(BadPolicy, match="may have new items"):
        finish(store, source)


@pytest.mark.parametrize("make", [as_lines, as_rows])
def test_deleted_input_of_a_finished_feed_is_no_new_batch(store, make):
    source = make("ab", None)
    finish(store, source)
    age(store, minutes=61)
    for name in ("orders.txt", "shop.db"):
        Path(name).unlink(missing_ok=True)
    assert finish(store, source) == []


def test_repaired_source_of_a_feed_with_dead_letters_is_no_new_batch(store):
    with feed("orders", ["a", "bad"], attempts=1, store=store) as batch, pytest.raises(FeedIncomplete):
        fail_bad_items(items(batch))
    age(store, minutes=61)
    with pytest.raises(FeedIncomplete):
        finish(store, ["a", "good"])


def fail_bad_items(work):
    for item in work:
        with work:
            assert item != "bad"


@pytest.mark.parametrize("names", ["xy", ""])
def test_standby_raises_if_it_has_the_items_that_the_feeder_lacked(store, source_of, names):
    is_listing, may_finish = threading.Event(), threading.Event()

    def unmounted():
        is_listing.set()
        may_finish.wait(DEADLINE)
        return []

    with ThreadPoolExecutor() as pool, feed("orders", unmounted, store=store) as first:
        assert is_listing.wait(DEADLINE)
        with feed("orders", source_of(names), store=store) as second:
            ends = [pool.submit(drained, items(second)), pool.submit(second.wait)]
            until(lambda: first.coordinator(DEADLINE).status()["hands"], "the standby's loop")
            may_finish.set()
            assert drained(items(first)) == []
            errors = [end.exception(DEADLINE) for end in ends]
    if names:
        assert all(isinstance(error, BadPolicy) and "mounted" in str(error) for error in errors)
    else:
        assert errors == [None, None]


def test_feeder_of_an_empty_batch_ignores_items_that_arrive_later(store):
    listings = iter([[], ["late"], ["late"]])
    with feed("orders", lambda: next(listings), store=store) as batch:
        assert drained(items(batch)) == []
        batch.wait()
