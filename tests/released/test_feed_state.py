"""A feed resumes from its stored position, and keeps its dead letters."""

import contextlib
import json
import sqlite3
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from election import BadPolicy, look, open_register
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import feed, items, lines, rows
from politics.sharing.feeds.position import END_NOT_READ
from politics.sharing.feeds.state import FeedState
from tests.released import PREVIOUS, run_released, written_since
from tests.support.commands import politics
from tests.support.feeds import drained
from tests.support.samples import TTL, load_sample


@written_since("0.2.0")
def test_feed_resumes_at_the_first_unfinished_line(store: str, samples: Path) -> None:
    options: Any = {"store": store, "lease_ttl": TTL}
    with feed("clicks", lines(samples / "clicks.txt", 1), **options):
        found = [line for some in drained(items("clicks", **options)) for line in some]
    assert found == [f"click {number}" for number in range(8, 20)]


@written_since("0.3.0.dev0")
def test_dead_lettered_feed_item_can_be_retried(store):
    (found,) = json.loads(politics("feeds", "list", "numbers", "--json", "--store", store).out)
    assert (found["item"], found["state"], found["attempts"]) == (3, "aside", 1)
    assert "no such customer" in found["error"]
    assert politics("feeds", "retry", "numbers", "--store", store).status == 0
    with feed("numbers", lambda: range(5), store=store, lease_ttl=TTL) as offered:
        assert drained(items(offered)) == [3]


@written_since("0.3.0.dev0")
def test_feed_of_rows_resumes(store, samples):
    query = "SELECT id FROM orders WHERE id > ? ORDER BY id LIMIT ?"
    source = rows(lambda: sqlite3.connect(samples / "orders.db"), query, 2)
    with feed("orders", source, store=store, lease_ttl=TTL) as offered:
        assert [row[0] for batch in drained(items(offered)) for row in batch] == [5, 6, 7, 8, 9, 10]


@written_since("1.1.0")
def test_feed_keeps_its_length_and_resumes(release):
    register = load_sample(FaultyStore(SystemClock()), release, "feed_length")
    assert FeedState.of(look(register, "numbers")).newest.length == 10
    with feed("numbers", lambda: list(range(10)), store=register, lease_ttl=TTL) as batch:
        assert sorted(drained(items(batch))) == [4, 5, 6, 7, 8, 9]


@written_since("1.2.0")
def test_feed_whose_end_was_not_read_resumes(release):
    register = load_sample(FaultyStore(SystemClock()), release, "unread_end")
    assert FeedState.of(look(register, "numbers")).newest.length == END_NOT_READ
    with feed("numbers", lambda: iter(range(10)), store=register, lease_ttl=TTL) as batch:
        assert sorted(drained(items(batch))) == [4, 5, 6, 7, 8, 9]


@written_since("1.3.0")
def test_feed_with_unassigned_items_resumes(release):
    register = load_sample(FaultyStore(SystemClock()), release, "unassigned_items")
    assert FeedState.of(look(register, "numbers")).newest.is_unassigned
    with feed("numbers", lambda: list(range(1000)), store=register, lease_ttl=TTL) as batch:
        assert sorted(drained(items(batch))) == list(range(4, 1000))


RERUN = """
import sys
from politics import feed, items

with feed("imports", lambda: sys.argv[2:], store=sys.argv[1]) as batch:
    work = items(batch)
    for name in work:
        with work:
            print(name)
"""


def rerun_a_day_later(url: str, names: list[str]) -> list[str]:
    with contextlib.closing(open_register(url)) as register:
        cell = register.read("imports")
        record = look(register, "imports")
        assert register.swap("imports", replace(record, at_ms=record.at_ms - 86_400_000).encode(), cell.version)
    with feed("imports", names, store=url) as batch:
        return drained(items(batch))


def test_previous_release_reads_and_keeps_the_checksum_of_leftovers(tmp_path):
    url = f"sqlite:///{tmp_path}/leases.db"
    names = [".gitkeep", "a.csv"]
    with feed("imports", names.copy, store=url) as batch:
        work = items(batch)
        for name in work:
            with work:
                if name == "a.csv":
                    names.remove(name)
    assert run_released(PREVIOUS, RERUN, url, ".gitkeep", folder=tmp_path) == b""
    assert rerun_a_day_later(url, [".gitkeep"]) == []


def test_new_batch_is_refused_after_the_previous_release_has_finished_the_feed(tmp_path):
    url = f"sqlite:///{tmp_path}/leases.db"
    assert run_released(PREVIOUS, RERUN, url, "a.csv", "b.csv", folder=tmp_path).split() == [b"a.csv", b"b.csv"]
    assert rerun_a_day_later(url, ["a.csv", "b.csv"]) == []
    with pytest.raises(BadPolicy, match="own name"):
        rerun_a_day_later(url, ["c.csv"])
