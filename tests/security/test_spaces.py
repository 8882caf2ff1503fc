"""Malicious tuples and templates fail only their own requests."""

import decimal
import re
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from discovery.errors import BadTemplate
from discovery.remote import Address, Client
from discovery.rings import RemoteSpace, RingServer
from discovery.safe_regex import BUDGET_SECONDS, ForeignPattern
from discovery.tuples.space import TupleSpace
from tests.security.budget import cpu
from tests.support.waiting import DEADLINE, until

BACKTRACKING_PATTERNS = [
    re.compile("(a|a)*$"),
    re.compile("(?=(a+)+$)"),
    re.compile(r"^(\w+\s?)*$"),
    re.compile(b"(a|a)*$"),
]


def ring(server: RingServer, client: Client) -> RemoteSpace:
    return RemoteSpace(client, Address("ring", "127.0.0.1", server.port))


@pytest.mark.parametrize("pattern", BACKTRACKING_PATTERNS, ids=repr)
def test_backtracking_pattern_fails_only_its_own_request(pattern: re.Pattern[Any]) -> None:
    text: Any = "a" * 20_000 + "!"
    if isinstance(pattern.pattern, bytes):
        text = text.encode()
    with (
        RingServer(port=0, host="127.0.0.1", announce=False) as server,
        Client() as client,
        cpu(20 * BUDGET_SECONDS + 2.0),
    ):
        space = ring(server, client)
        waiting = space.taking((pattern, "later"), DEADLINE)
        space.write((text, "now"))
        with pytest.raises(BadTemplate, match="too long"):
            space.read((pattern, "now"), 0)
        space.write((text, "later"))
        with pytest.raises(BadTemplate, match="too long"):
            waiting.result()
        assert space.take((None, "later"), DEADLINE)[1] == "later"


def test_slow_search_releases_the_gil() -> None:
    counted, stop = [0], threading.Event()

    def count() -> None:
        while not stop.wait(0.001):
            counted[0] += 1

    thread = threading.Thread(target=count)
    thread.start()

    def counted_meanwhile() -> int:
        before = counted[0]
        with pytest.raises(BadTemplate, match="too long"):
            ForeignPattern("(a|a)*$", 0).matches("a" * 40 + "!")
        return counted[0] - before

    until(lambda: counted_meanwhile() >= 2, "two steps of the thread during one search")
    stop.set()
    thread.join(DEADLINE)


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (re.compile("^job-[0-9]{3}$"), "job-017"),
        (re.compile("job", re.IGNORECASE), "a JOB"),
        (re.compile("^b.c$", re.MULTILINE | re.DOTALL), "a\nb\nc\nd"),
        (re.compile("a b # c", re.VERBOSE), "ab"),
        (re.compile(r"\w", re.ASCII), "éa"),
        (re.compile(r"^\w$"), "é"),
        (re.compile(r"(\w)\1"), "hello"),
        (re.compile(r"(?<=a)b(?!c)"), "abd"),
        (re.compile(rb"a\x00"), b"a\x00"),
        (re.compile(r"\{x\}"), "{x}"),
    ],
)  # fmt: skip
def test_foreign_pattern_matches_like_re(pattern: re.Pattern[Any], text: Any) -> None:
    foreign = ForeignPattern(pattern.pattern, pattern.flags)
    other = text.encode() if isinstance(text, str) else text.decode()
    for value in (text, text[:-1], text * 2, other, 1, None):
        assert foreign.matches(value) == (isinstance(value, type(text)) and pattern.search(value) is not None)


@pytest.mark.parametrize("text", ["a{e}", "(?:abc){e<=2}", "[[:alpha:]]", "("])
def test_ambiguous_or_invalid_pattern_is_rejected(text: str) -> None:
    with pytest.raises(Exception, match=r"backslash|missing"):
        ForeignPattern(text, 0).matches("abc")


def test_fast_pattern_never_exhausts_its_budget() -> None:
    foreign = ForeignPattern("x$", 0)
    with cpu(10.0):
        assert not any(foreign.matches("text") for _ in range(50_000))


class Raises:
    """Raises when compared or hashed."""

    def __eq__(self, other: object) -> bool:
        raise ArithmeticError

    def __hash__(self) -> int:
        raise ArithmeticError

    def __repr__(self) -> str:
        return "Raises()"


@pytest.mark.parametrize("poison", [decimal.Decimal("sNaN"), Raises(), (1, decimal.Decimal("sNaN"))], ids=repr)
@pytest.mark.parametrize("literal", [decimal.Decimal(1), 1, (1, decimal.Decimal(1)), [1]], ids=repr)
def test_raising_comparison_does_not_match(poison: Any, literal: Any) -> None:
    with TupleSpace() as space:
        space.write(("job", poison))
        space.write(("job", literal))
        assert space.read_all(("job", literal)) == [("job", literal)]
        waiting = space.taking(("later", literal), DEADLINE)
        events = space.notify("write", ("later", literal))
        space.write(("later", poison))
        space.write(("later", literal))
        assert waiting.result() == ("later", literal)
        assert events.get(DEADLINE).tuple == ("later", literal)
        assert space.take(("job", None), 0)[1] is poison


def put(taken: Any) -> None:
    pass


@pytest.mark.parametrize("take", [TupleSpace.take, lambda *args: TupleSpace.move(args[0], put, *args[1:])])
def test_ctrl_c_leaves_no_orphaned_taker(take: Callable[..., Any]) -> None:
    """Interrupts each line in turn, up to the wait, except in `__enter__` and `__exit__`."""
    places: list[tuple[str, int]] = []
    waiting = False
    while not waiting:
        with TupleSpace(background=False) as space:
            name, line, waiting = interrupted(take, space, places)
            places.append((name, line))
            space.write(("job",))
            assert space.read_all(("job",)) == [("job",)], places[-1]
            assert len(space._state.takers) == 0
    assert len(places) > 15


def test_ctrl_c_in_take_all_takes_nothing() -> None:
    places: list[tuple[str, int]] = []
    confirming = False
    while not confirming:
        with TupleSpace(background=False) as space:
            space.write_all([("job",)] * 3)
            take_all = lambda space, template, _: space.take_all(template)  # noqa: E731
            name, line, confirming = interrupted(take_all, space, places, "confirm")
            places.append((name, line))
            assert space.take_all(("job",)) == [("job",)] * 3, places[-1]
    assert len(places) > 10


def interrupted(
    take: Callable[..., Any], space: TupleSpace, known: list[tuple[str, int]], last: str = "wait"
) -> tuple[str, int, bool]:
    """Interrupt `take` at the first line not in `known`. Return the file, the line, and whether it is in `last`."""
    reached: list[tuple[str, int, bool]] = []

    def trace(frame: FrameType, event: str, arg: object) -> Any:
        name, method = Path(frame.f_code.co_filename).name, frame.f_code.co_name
        if name not in ("space.py", "requests.py", "state.py") or method in ("__enter__", "__exit__"):
            return None
        if event == "line" and not reached and (name, frame.f_lineno) not in known:
            reached.append((name, frame.f_lineno, method == last))
            raise KeyboardInterrupt
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        with pytest.raises(KeyboardInterrupt):
            take(space, ("job",), DEADLINE)
    finally:
        sys.settrace(before)
    return reached[0]
