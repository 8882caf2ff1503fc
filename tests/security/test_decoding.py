"""Decoding untrusted input takes linear time and has no side effects."""

import contextlib
import decimal
import itertools
import json
import re
import socket
import traceback
import uuid
from collections.abc import Callable
from typing import Any

import pytest

from discovery.errors import BadMessage, BadTemplate, CannotTravel, ConnectionLost, RemoteError
from discovery.remote import Address, Client, Server, encoding
from discovery.remote.encoding import _UNPACK, Codec
from discovery.remote.encoding.budget import MAX_LISTS
from discovery.remote.protocol import Kind
from discovery.remote.proxy import Proxy
from discovery.safe_regex import ForeignPattern
from tests.security.budget import cpu
from tests.security.untrusted import OPTIONAL_KEY, untrusted_connection
from tests.support.waiting import DEADLINE

PRIME = 2**61 - 1  # Python hashes numbers modulo this prime


def plain_codec() -> Codec:
    return Codec(lambda value: None, str)


def round_trip(value: Any) -> Any:
    return plain_codec().loads(plain_codec().dumps(value))


def tagged(tag: str, *body: str) -> str:
    """Return the wire form of a tagged value."""
    listed = ",".join(body)
    return f'{{"{tag}":{listed if tag in ("i", "r", "decimal", "uuid") else f"[{listed}]"}}}'


def colliding_ints(count: int, first: int = 0) -> list[str]:
    """Return `count` encoded integers with the same hash."""
    return [tagged("i", f'"{number * PRIME:#x}"') for number in range(first, first + count)]


def nested(count: int, depth: int) -> list[str]:
    """Return `count` encoded frozensets with the same hash, nested `depth` deep."""
    if depth == 0:
        return colliding_ints(count)
    inner = nested(count, depth - 1)
    return [tagged("f", *inner[:n], *inner[n + 1 :]) for n in range(count)]


def colliding_decimals(count: int, digits: int) -> list[str]:
    """Return encoded integers and decimals of `digits` digits, all with the same hash."""
    tens = 10**digits // PRIME * PRIME
    numbers = [tens + number * PRIME for number in range(count)]
    return [tagged("i", f'"{n:#x}"') if n % 2 else tagged("decimal", f'"{n}"') for n in numbers]


COLLISIONS: dict[str, Callable[[], list[str]]] = {
    "nested": lambda: nested(100, 2),
    "nested deeper": lambda: nested(12, 4),
    "pairs, deep": lambda: nested(3, 8),
    "flat": lambda: colliding_ints(30_000),
    "decimals": lambda: colliding_decimals(1000, 400),
    "longer decimals": lambda: colliding_decimals(100, 4000),
    "long tuples": lambda: [tagged("t", *["0"] * 20_000, number) for number in colliding_ints(30)],
}
"""Built lazily, because they are large and every test process imports this file."""


@pytest.mark.parametrize("tag", ["s", "f", "d"])
@pytest.mark.parametrize("name", COLLISIONS)
def test_hash_collision_flood_is_rejected(name: str, tag: str) -> None:
    members = COLLISIONS[name]()
    if tag == "d":
        members = list(itertools.chain.from_iterable((member, "0") for member in members))
    data = tagged(tag, *members).encode()
    with cpu(1.0 + len(data) * 1e-6), pytest.raises(BadMessage, match="share a hash"):
        plain_codec().loads(data)


def test_allowed_hash_collisions_are_cheap() -> None:
    deep = tagged("f", *(tagged("f", *colliding_ints(16)[: 8 + n], "-1", "-2") for n in range(4)))
    data = tagged("t", *[tagged("s", *colliding_ints(16))] * 500, *[deep] * 500).encode()
    with cpu(1.0 + len(data) * 2e-6):
        assert len(plain_codec().loads(data)) == 1000


def test_collision_limit_is_independent_of_the_rest_of_the_message() -> None:
    """Otherwise a ring could accept a tuple inside a large message that no client can then take."""
    for count in range(2, 40):
        alone = tagged("t", tagged("s", *colliding_ints(count)))
        outcomes = set()
        for data in (alone, tagged("t", alone, '"' + "x" * 1_000_000 + '"')):
            try:
                plain_codec().loads(data.encode())
                outcomes.add(True)
            except BadMessage:
                outcomes.add(False)
        assert len(outcomes) == 1


@pytest.mark.parametrize(
    "value",
    [
        {-1, -2},
        {frozenset({-1}), frozenset({-2}), frozenset({-1, -2})},
        {(x, y, z) for x in range(-5, 5) for y in range(-5, 5) for z in range(-5, 5)},
        {2**n for n in range(300)},
        {(x, -1): dict.fromkeys(range(-3, 3), -2) for x in range(-3, 3)},
        {decimal.Decimal(2) ** n for n in range(300)},
    ],
    ids=["minus one", "frozen", "a grid", "powers of two", "a table", "decimals"],
)
def test_ordinary_hash_collisions_are_accepted(value: Any) -> None:
    assert round_trip(value) == value


@pytest.mark.parametrize(
    "number", [tagged("i", '"0x1' + "0" * 4000 + '"'), tagged("decimal", '"' + "9" * 5000 + '"'), "9" * 5000]
)
def test_huge_number_is_rejected(number: str) -> None:
    """Python refuses to print such an integer, so it would break any listing that contains it."""
    with pytest.raises(BadMessage):
        plain_codec().loads(f'["x",{number}]'.encode())
    with pytest.raises(BadMessage):
        plain_codec().loads(b'["decimal",{"decimal":"sNaN"}]')


def test_container_count_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(BadMessage, match="more than 1000000"):
        plain_codec().loads(b"[" + b"[]," * MAX_LISTS + b"0]")
    text = '["\\[' * (MAX_LISTS // 2 + 1)
    with cpu(5.0):
        assert round_trip(["x", text]) == ["x", text]
        with pytest.raises(BadMessage):
            plain_codec().loads(b'["x\\"' + b'[\\"' * MAX_LISTS * 2)
    monkeypatch.setattr(encoding, "MAX_LISTS", 1000)  # encoding a million takes seconds
    with pytest.raises(BadMessage, match="more than 1000 lists"):
        plain_codec().loads(b"[" + b'{"s":[]},' * 1000 + b"0]")
    assert round_trip([[]] * 999) == [[]] * 999
    with pytest.raises(CannotTravel, match="more than 1000 lists"):
        plain_codec().dumps([[]] * 1000)


HOSTILE = [
    "[\u0100-\uffff]" * 200,
    "(a+)+$",
    "(?:" * 190 + "a" + ")*" * 190,
    "(" * 330 + ")?" * 330,
    "[" + "\u0100-\uffff" * 300 + "]",
]


@pytest.mark.usefixtures("no_garbage_collection")
def test_decoding_does_not_compile_patterns(capfd: pytest.CaptureFixture[str]) -> None:
    body = ",".join(json.dumps({"p": [HOSTILE[n % len(HOSTILE)], int(re.I | re.DEBUG)]}) for n in range(1000))
    with cpu(2.0):
        patterns = plain_codec().loads(f"[{body}]".encode())
    assert {type(pattern) for pattern in patterns} == {ForeignPattern}
    for pattern in patterns[: len(HOSTILE)]:
        with cpu(2.0), contextlib.suppress(BadTemplate, RecursionError):
            pattern.matches("a" * 30)
    assert plain_codec().loads(b'{"p":["a",128]}').compile().search("xa")
    assert capfd.readouterr() == ("", "")


class Caller:
    """A fake client that records calls made through its proxies."""

    def __init__(self) -> None:
        self.called: list[str] = []

    def call(self, address: Address, method: str, *args: Any) -> Any:
        self.called.append(method)
        return "00000000-0000-0000-0000-000000000000"


REFERENCE = '{"r":"remote://127.0.0.1:1/x"}'
WRAPPERS = ["%s", "[%s]", "[%s,0]", "[%s,%s]", "[%s,%s,%s]", '["a",%s]', '["a",%s,null,""]']


@pytest.mark.parametrize("tag", _UNPACK)
def test_decoding_never_calls_a_proxy(tag: str) -> None:
    caller = Caller()
    codec = Codec(lambda value: None, lambda text: Proxy(caller, Address.parse(text)))
    for wrapper in WRAPPERS:
        data = f'{{"{tag}":{wrapper.replace("%s", REFERENCE)}}}'
        with contextlib.suppress(BadMessage):
            codec.loads(data.encode())
    assert caller.called == []


ATTACKS: list[Callable[[str], str]] = [
    lambda reference: f'{{"uuid":{reference}}}',
    lambda reference: f'{{"e":["discovery.errors.BadTime","",[[],{{"d":["add_note",{reference}]}}],"trace"]}}',
    lambda reference: f'{{"e":["discovery.errors.BadTime","",[[],{{"d":[]}}],{reference}]}}',
    lambda reference: f'{{"e":["builtins.OSError","",[[{reference},{reference}],{{"d":[]}}],""]}}',
    lambda reference: f'{{"s":[{reference},1]}}',
    lambda reference: f'{{"o":["datetime.datetime",{{"d":["at",{reference},"zone","Europe/Berlin"]}}]}}',
    lambda reference: f'{{"o":["ipaddress.IPv4Network",{{"d":["address",{reference}]}}]}}',
    lambda reference: f'{{"o":["psycopg.types.multirange.Multirange",{{"d":["items",{reference}]}}]}}',
]


@pytest.mark.parametrize("attack", ATTACKS)
def test_decoding_never_opens_a_connection(attack: Callable[[str], str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as trap, Server("127.0.0.1", shared_key=OPTIONAL_KEY) as server:
        trap.setblocking(False)
        server.serve(Caller(), "x")
        reference = tagged("r", f'"remote://127.0.0.1:{trap.getsockname()[1]}/x"')
        with contextlib.closing(untrusted_connection(server)) as connection:
            connection.send(Kind.CALL, f'["x","call",[{attack(reference)}],{{"d":[]}}]'.encode())
            assert connection.receive(DEADLINE).kind is Kind.ERROR
        with pytest.raises(BlockingIOError):
            trap.accept()


def error(name: str, args: str, attributes: str = "", trace: str = "") -> Any:
    return plain_codec().loads(f'{{"e":["{name}","words",[[{args}],{{"d":[{attributes}]}}],"{trace}"]}}'.encode())


def test_discovery_error_accepts_only_its_declared_attributes() -> None:
    arrived = error("discovery.errors.ConnectionLost", '"gone"', '"maybe_executed","yes","__notes__",[],"x",1', "trace")
    assert type(arrived) is ConnectionLost
    assert (arrived.maybe_executed, arrived.value, arrived.args) == (False, None, ("gone",))
    assert vars(arrived) == {"__notes__": ["Remote traceback:\ntrace"]}
    assert error("discovery.errors.RemoteError", '"x"').remote_traceback == ""


@pytest.mark.parametrize("start", [-(2**40), -99, 1, 2**40])
def test_unicode_error_with_an_invalid_position_is_not_rebuilt(start: int) -> None:
    """Some Python versions read that position unchecked when printing the exception."""
    arrived = error("builtins.UnicodeDecodeError", f'"utf-8",{{"b":""}},{start},{start + 1},"bad"')
    assert type(arrived) is RemoteError
    assert str(arrived) == "builtins.UnicodeDecodeError: words"


def test_syntax_error_cannot_inflate_its_traceback() -> None:
    arrived = error("builtins.SyntaxError", '"bad",{"t":["f",1,1,"text",1,100000000]}')
    assert len("".join(traceback.format_exception(arrived))) < 1000


def test_remote_traceback_hides_directories() -> None:

    class Odd:
        def fail(self) -> None:
            try:
                uuid.UUID("x")
            except ValueError as exc:
                raise LookupError("not here") from exc

    with Server("127.0.0.1") as server, Client() as client:
        with pytest.raises(LookupError) as caught:
            client.proxy(server.serve(Odd())).fail()
        notes = "".join(caught.value.__notes__)
        assert 'File "test_decoding.py", line' in notes
        assert 'File "uuid.py", line' in notes
        assert "/" not in notes
