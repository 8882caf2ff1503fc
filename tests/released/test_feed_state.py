"""A feed resumes from its stored position, and keeps its dead letters."""

import json
import sqlite3
from pathlib import Path
from typing import Any

from election import look
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import feed, items, lines, rows
from politics.sharing.feeds.position import END_NOT_READ
from politics.sharing.feeds.state import FeedState
from tests.released import written_since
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
