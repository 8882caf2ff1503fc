"""How memcached's answers are read: whole or in pieces, one or several, right or wrong."""

import pytest

from election.stores.access import StoreRefused
from election.stores.memcached.protocol import NO_CAS, CachedItem, gets, items_in, key, swap, swapped_in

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
def test_items(answer: bytes) -> None:
    """They are read when the answer is complete and not before, and what follows it is left."""
    assert [items_in(answer[:end]) for end in range(len(answer))] == [None] * len(answer)
    assert items_in(b"before" + answer + b"after", 6) == (ITEMS[answer], 6 + len(answer))


@pytest.mark.parametrize("answer", SWAPS)
def test_a_swap(answer: bytes) -> None:
    """The server has written our data and has them still, has written them, or has not and never will."""
    assert [swapped_in(answer[:end], 0, KEY, OURS) for end in range(len(answer))] == [None] * len(answer)
    found = swapped_in(b"before" + answer + b"after", 6, KEY, OURS)
    assert found is not None
    assert (found[0], found[2]) == (SWAPS[answer], 6 + len(answer))


@pytest.mark.parametrize(
    ("answer", "why", "permanent"),
    [
        (b"VALUE politics:a 0 1 0\r\n1\r\nEND\r\n", "start it without -C", True),
        (b"CLIENT_ERROR unauthenticated\r\n", "wants a password", True),
        (b"SERVER_ERROR object too large for cache\r\n", "larger -I", True),
        (b"SERVER_ERROR out of memory storing object\r\n", "out of memory", False),
        (b"ERROR Too many open connections\r\n", "Too many", False),
        (b"-ERR unknown command 'gets'\r\n", "no memcached", True),
        (b"VALUE politics:a 0 99999999999 1\r\n", "no memcached", True),
        (b"x" * 1000, "no memcached", True),
    ],
)
def test_errors(answer: bytes, why: str, permanent: bool) -> None:
    """Each says what to do; only some become better by waiting."""
    for read in (lambda: items_in(answer), lambda: swapped_in(b"STORED\r\n" + answer, 0, KEY, OURS)):
        with pytest.raises(ValueError, match=why) as caught:
            read()
        assert isinstance(caught.value, StoreRefused) is permanent


def test_commands() -> None:
    """A swap is a write and a question."""
    assert gets(KEY, b"other") == b"gets politics:a other\r\n"
    assert swap(KEY, b"xy", None) == b"add politics:a 0 2592000 2\r\nxy\r\ngets politics:a\r\n"
    written = b"cas politics:a 5 2592000 2 23\r\nxy\r\ngets politics:a other\r\n"
    assert swap(KEY, b"xy", b"23", b"other", flags=5) == written


@pytest.mark.parametrize("name", ["a", "a b/%", "漢" * 26, "é" * 39])
def test_keys(name: str) -> None:
    """Each is one word of at most 250 bytes, and has no other name's place."""
    found = key(name)
    assert len(found) <= 250
    assert found.isascii()
    assert b" " not in found
    assert found != key(name + "x")
