"""Building memcached commands, and parsing complete, partial and invalid responses."""

from unittest.mock import patch

import pytest

from election.stores.connections.errors import StoreRefused
from election.stores.memcached.protocol import NO_CAS, CachedItem, gets, key, parse_items, parse_swap, swap

KEY, OURS = key("a"), b"1\r\nEND\r\n"
CELL = b"VALUE politics:a 7 8 23\r\n%b\r\n" % OURS
THEIRS = b"VALUE politics:a 0 1 24\r\nx\r\n"
OTHER = b"VALUE other 4294967295 0 9\r\n\r\n"

ITEMS = {
    b"END\r\n": {},
    CELL + b"END\r\n": {KEY: CachedItem(OURS, b"23", 7)},
    CELL + OTHER + b"END\r\n": {KEY: CachedItem(OURS, b"23", 7), b"other": CachedItem(b"", b"9", 2**32 - 1)},
}
SWAPS = {
    b"STORED\r\n" + CELL + b"END\r\n": b"23",
    b"STORED\r\n" + THEIRS + b"END\r\n": NO_CAS,
    b"STORED\r\nEND\r\n": NO_CAS,
    b"EXISTS\r\n" + THEIRS + b"END\r\n": None,
    b"NOT_STORED\r\n" + THEIRS + b"END\r\n": None,
    b"NOT_FOUND\r\nEND\r\n": None,
}


@pytest.mark.parametrize("answer", ITEMS)
def test_gets_response_is_parsed_only_when_complete(answer: bytes) -> None:
    assert [parse_items(answer[:end]) for end in range(len(answer))] == [None] * len(answer)
    assert parse_items(b"before" + answer + b"after", 6) == (ITEMS[answer], 6 + len(answer))


@pytest.mark.parametrize("answer", SWAPS)
def test_swap_response_is_parsed_only_when_complete(answer: bytes) -> None:
    assert [parse_swap(answer[:end], 0, KEY, OURS) for end in range(len(answer))] == [None] * len(answer)
    found = parse_swap(b"before" + answer + b"after", 6, KEY, OURS)
    assert found is not None
    assert (found[0], found[2]) == (SWAPS[answer], 6 + len(answer))


@pytest.mark.parametrize(
    ("answer", "keyword", "permanent"),
    [
        (b"VALUE politics:a 0 1 0\r\n1\r\nEND\r\n", "without -C", True),
        (b"CLIENT_ERROR unauthenticated\r\n", "password", True),
        (b"SERVER_ERROR object too large for cache\r\n", "larger -I", True),
        (b"SERVER_ERROR out of memory storing object\r\n", "out of memory", False),
        (b"ERROR Too many open connections\r\n", "Too many", False),
        (b"-ERR unknown command 'gets'\r\n", "not a memcached", True),
        (b"VALUE politics:a 0 99999999999 1\r\n", "not a memcached", True),
        (b"x" * 1000, "not a memcached", True),
    ],
)
def test_errors_are_classified_as_permanent_or_transient(answer: bytes, keyword: str, permanent: bool) -> None:
    for read in (lambda: parse_items(answer), lambda: parse_swap(b"STORED\r\n" + answer, 0, KEY, OURS)):
        with pytest.raises(ValueError, match=keyword) as caught:
            read()
        assert isinstance(caught.value, StoreRefused) is permanent


def test_items_are_parsed_once_although_they_arrive_in_chunks() -> None:
    response = THEIRS * 100 + b"END\r\n"
    with patch("election.stores.memcached.protocol.CachedItem", wraps=CachedItem) as new_item:
        for whole_items in (30, 60, 90):
            assert parse_items(response[: whole_items * len(THEIRS) + 5]) is None
        assert parse_items(response) is not None
    assert new_item.call_count == 100


def test_error_after_some_items_is_raised() -> None:
    with pytest.raises(ValueError, match="out of memory"):
        parse_items(THEIRS + b"SERVER_ERROR out of memory writing get response\r\n")


def test_swap_is_a_write_followed_by_gets() -> None:
    assert gets(KEY, b"other") == b"gets politics:a other\r\n"
    assert swap(KEY, b"xy", None) == b"add politics:a 0 2592000 2\r\nxy\r\ngets politics:a\r\n"
    written = b"cas politics:a 5 2592000 2 23\r\nxy\r\ngets politics:a other\r\n"
    assert swap(KEY, b"xy", b"23", b"other", flags=5) == written


@pytest.mark.parametrize("name", ["a", "a b/%", "漢" * 26, "é" * 39])
def test_keys_are_valid_and_distinct(name: str) -> None:
    found = key(name)
    assert len(found) <= 250
    assert found.isascii()
    assert b" " not in found
    assert found != key(name + "x")
