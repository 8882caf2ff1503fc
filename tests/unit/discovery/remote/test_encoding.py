"""What travels arrives as it was sent; what cannot is refused; what a stranger sends is at worst a `BadMessage`."""

import collections
import contextlib
import dataclasses
import datetime
import decimal
import enum
import ipaddress
import json
import math
import pathlib
import pickle
import re
import sqlite3
import sys
import types
import uuid
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import psycopg.types.multirange
import psycopg.types.range
import pydantic
import pytest
import sqlalchemy.dialects.postgresql
from hypothesis import given
from hypothesis import strategies as st

from discovery.errors import BadMessage, CannotTravel, ConnectionLost, DiscoveryError, RemoteError, UnknownClass
from discovery.remote import encoding
from discovery.remote.encoding import MAX_DEPTH, Codec, Unknown, by_value, foreign
from discovery.safe_regex import ForeignPattern

BERLIN = ZoneInfo("Europe/Berlin")


@by_value
@dataclasses.dataclass
class Point:
    x: int
    y: Any = None


@by_value
class Colour(enum.StrEnum):
    RED = "red"


@by_value
class Pair(NamedTuple):
    first: int
    second: str = "b"


@by_value
class Order(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="allow")
    number: int = pydantic.Field(alias="no")
    items: list[Pair]


@by_value
class Crate:
    """Like a class of attrs."""

    __attrs_attrs__ = (types.SimpleNamespace(name="_size", alias="size", init=True),)

    def __init__(self, size: int) -> None:
        self._size = size

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Crate) and other._size == self._size


@by_value
class Refused(OSError):
    def __init__(self, code: int, why: str, by: object) -> None:
        super().__init__(code, why)
        self.by, self.tried = by, [Pair(1)]


@dataclasses.dataclass(frozen=True)
class Stranger:
    name: str


def nothing(value: object) -> None:
    return None


def travel(value: Any) -> Any:
    codec = Codec(nothing, lambda address: ("proxy", address))
    return codec.loads(codec.dumps(value))


HASHABLE = st.recursive(
    st.one_of(
        st.none(),
        st.booleans(),
        st.integers(),
        st.floats(allow_nan=False),
        st.text(),
        st.binary(),
        st.decimals(allow_nan=False),
        st.datetimes(timezones=st.none() | st.just(datetime.UTC) | st.timezones()),
        st.dates(),
        st.times(),
        st.timedeltas(),
        st.uuids(),
        st.ip_addresses(),
    ),
    lambda inner: st.tuples(inner, inner) | st.frozensets(inner, max_size=3),
    max_leaves=8,
)
PLAIN = st.recursive(
    HASHABLE,
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(HASHABLE, inner, max_size=3)
        | st.lists(inner, max_size=3).map(tuple)
    ),
    max_leaves=12,
)


def shape(value: Any) -> Any:
    """The types within a value, which equality alone overlooks: 1 == True == 1.0."""
    if isinstance(value, dict):
        return dict, [(shape(k), shape(v)) for k, v in value.items()]
    if isinstance(value, list | tuple):
        return type(value), [shape(item) for item in value]
    return type(value)


@given(PLAIN)
def test_plain_data_arrives_as_it_was_sent(value: Any) -> None:
    """Values and types survive the way, however they are nested."""
    arrived = travel(value)
    assert arrived == value
    assert shape(arrived) == shape(value)


@given(PLAIN)
def test_values_are_written_alike_by_a_python_whose_encoder_cannot_be_prepared(value: Any) -> None:
    """What `json` has inside is used where it is there, and changes no byte."""
    packed = encoding._pack(value, lambda _: None, 0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json.encoder, "c_make_encoder", None)
        assert encoding._prepared_encoder()(packed) == encoding._encode(packed)


@pytest.mark.parametrize("data", [b"1 ", b" 1", b"[] []", b"1,", b"", b"[]]"])
def test_a_message_is_one_value_and_nothing_else(data: bytes) -> None:
    """Not even a space before or after it, which no sender of ours writes."""
    with pytest.raises(BadMessage):
        Codec(lambda _: None, str).loads(data)


@pytest.mark.parametrize(
    "value",
    [
        10**4300 - 1,
        -(2**64),
        math.inf,
        1 + 2j,
        "\ud800",
        bytearray(b"\0"),
        {1, 2},
        range(1, 9, 2),
        int,
        type(None),
        datetime.datetime,
        datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone(datetime.timedelta(hours=2)), fold=1),
        ipaddress.ip_interface("10.0.0.1/24"),
        ipaddress.ip_network("10.0.0.0/24"),
        ipaddress.IPv6Interface,
        pathlib.Path("/srv/caf\udce9"),
        psycopg.types.range.Range(1, None),
        psycopg.types.range.Range(datetime.datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1), bounds="[]"),
        psycopg.types.range.Range(empty=True),
        psycopg.types.multirange.Multirange([psycopg.types.range.Range(decimal.Decimal("1.5"), 2)]),
        sqlalchemy.dialects.postgresql.Range(1, 5),
        {(1, "a"): {b"k": [None]}},
        Point(1, (2,)),
        Point(1, Colour.RED),
        Pair(1, "c"),
        Order(no=7, items=[Pair(1)], note="gift"),
        Crate(3),
    ],
    ids=repr,
)
def test_one_of_each_kind(value: Any) -> None:
    """Each kind of value that may be written or used as a template travels."""
    arrived = travel(value)
    assert arrived == value
    assert type(arrived) is type(value)


def test_nan_arrives() -> None:
    """NaN is equal to nothing, and arrives all the same."""
    assert math.isnan(travel(math.nan))
    assert travel(decimal.Decimal("NaN")).is_nan()
    assert travel(uuid.UUID(int=1)) == uuid.UUID(int=1)


class Weekday(enum.IntEnum):
    MONDAY = 1


@pytest.mark.parametrize(
    ("value", "named"),
    [
        (object(), "object"),
        ([1, {"k": print}], "print"),
        (collections.namedtuple("Row", "a b")(1, 2), r"send tuple\(…\) of it, or decorate Row with by_value"),
        (collections.Counter("a"), r"send dict\(…\) of it"),
        ({}.values(), r"send list\(…\) of it"),
        (pathlib.PurePosixPath("/"), r"send os.fspath\(…\) of it"),
        (type("DataFrame", (dict,), {})(), "send its rows"),
        (type("Shop", (), {"pk": 1})(), "send its key"),
        (Weekday.MONDAY, "decorate Weekday with by_value on both sides"),
        (Point, "Point"),
        (re.compile("a" * 1001), "1000 characters"),
        ([10**4300], "14285 bits"),
        (decimal.Decimal("1" * 4301), "too many digits"),
        (decimal.Decimal("sNaN"), "NaN that raises"),
        (datetime.datetime(2026, 1, 1, tzinfo=type("Z", (datetime.tzinfo,), {})()), "fixed offsets"),
    ],
)
def test_what_cannot_travel_is_refused_at_the_sender(value: Any, named: str) -> None:
    """The error names the part of the value that cannot be sent."""
    with pytest.raises(CannotTravel, match=named):
        Codec(nothing, str).dumps(value)


def test_a_value_within_itself_is_refused() -> None:
    """A cycle is an error at the sender, not a recursion without end."""
    endless: list[Any] = []
    endless.append(endless)
    with pytest.raises(CannotTravel, match="in itself"):
        Codec(nothing, str).dumps(endless)


def test_rows_of_sqlalchemy_arrive_equal() -> None:
    """As the plain data to which they are equal. One of sqlite3 is equal to none, and the error says what to send."""
    engine = sqlalchemy.create_engine("sqlite://")
    with engine.connect() as connection:
        row = connection.execute(sqlalchemy.text("SELECT 1 AS id, 'x' AS name")).one()
    engine.dispose()
    assert travel([row]) == [row] == [(1, "x")]
    assert travel(row._mapping) == row._mapping == {"id": 1, "name": "x"}
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        other = sqlite3.Row(db.execute("SELECT 1 AS id"), (1,))
    with pytest.raises(CannotTravel, match=r"send dict\(…\) of it"):
        travel(other)


def test_a_time_zone_that_is_unknown_or_has_other_rules_here(monkeypatch: pytest.MonkeyPatch) -> None:
    """The moment arrives all the same."""
    noon = datetime.datetime(2026, 7, 1, 12, tzinfo=BERLIN)
    codec = Codec(nothing, str)
    other_rules = codec.dumps(noon).replace(b"+02:00", b"+03:00")
    assert str(codec.loads(other_rules)) == "2026-07-01 11:00:00+02:00"
    monkeypatch.setattr(foreign, "_zones", set)
    assert travel(noon) == noon
    assert travel(noon).tzinfo == datetime.timezone(datetime.timedelta(hours=2))


def test_a_range_of_a_driver_that_is_not_imported_travels_on(monkeypatch: pytest.MonkeyPatch) -> None:
    """As every process of an earlier version passes it on, too."""
    sent = Codec(nothing, str).dumps(psycopg.types.range.Range(1, 5))
    monkeypatch.delitem(sys.modules, "psycopg.types.range")
    arrived = Codec(nothing, str).loads(sent)
    assert arrived == Unknown("psycopg.types.range.Range", {"lower": 1, "upper": 5, "bounds": "[)", "empty": False})
    assert Codec(nothing, str).dumps(arrived) == sent
    with pytest.raises(UnknownClass, match=r"there is no 'isempty': import psycopg\.types\.range"):
        arrived.isempty  # noqa: B018


def test_a_class_that_is_unknown_here_says_so_and_travels_on() -> None:
    """An unknown dataclass arrives as its name and fields, and is itself again where its class is known."""
    assert pickle.loads(pickle.dumps(Unknown("a.B", {"x": 1}))) == Unknown("a.B", {"x": 1})
    arrived = travel(Stranger("bob"))
    assert arrived == Unknown(f"{__name__}.Stranger", {"name": "bob"})
    assert arrived == travel(arrived)
    assert not hasattr(arrived, "matches")
    with pytest.raises(UnknownClass, match=r"Stranger is not known here, so there is no 'save'"):
        arrived.save()
    known = Unknown(f"{__name__}.Point", {"x": 1, "y": 2})
    assert travel(known) == Point(1, 2)


@pytest.mark.parametrize("pattern", [re.compile("a.c", re.IGNORECASE), re.compile(b"a")])
def test_a_pattern_arrives_as_one_that_is_matched_under_a_limit(pattern: re.Pattern[Any]) -> None:
    """It says what it is, is equal to the same again, travels on, and can be compiled as it was."""
    arrived = travel(pattern)
    assert arrived == ForeignPattern(pattern.pattern, pattern.flags) == travel(arrived)
    assert len({arrived, travel(arrived)}) == 1
    assert arrived.compile() == pattern


def test_many_members_of_an_unknown_class_are_no_attack() -> None:
    """A large set of unknown things arrives, where one of members that were chosen to share a hash is refused."""
    strangers = {Stranger(str(number)) for number in range(1000)}
    assert len(travel(strangers)) == 1000
    assert travel(travel(strangers)) == travel(strangers)


def test_what_is_equal_to_plain_data_arrives_as_such() -> None:
    """Numbers of numpy, ids of asyncpg, and fixed offsets of other libraries: each has a class of its own."""
    theirs: Any = type("UUID", (uuid.UUID,), {"__module__": "asyncpg.pgproto.pgproto"})
    number: Any = type("int64", (), {"__module__": "numpy", "item": lambda _: 3})
    missing: Any = type("NaTType", (), {"__module__": "pandas.api.typing"})
    assert travel([theirs(int=1), number(), missing()]) == [uuid.UUID(int=1), 3, None]
    hour = datetime.timedelta(hours=1)
    offset = type("tzoffset", (datetime.tzinfo,), {"utcoffset": lambda *_: hour, "dst": lambda *_: None})()
    for moment in (datetime.datetime(2026, 7, 1, tzinfo=offset), datetime.time(1, tzinfo=offset)):
        assert travel(moment) == moment
    zone: Any = type(
        "Berlin", (datetime.tzinfo,), {"utcoffset": BERLIN.utcoffset, "zone": "Europe/Berlin"}
    )()  # as pytz
    assert travel(datetime.datetime(2026, 7, 1, tzinfo=zone)).tzinfo is BERLIN


def test_only_dataclasses_go_by_value() -> None:
    """Naming another class is an error at once, not at the first message."""
    with pytest.raises(TypeError, match="dataclasses"):
        by_value(object)


def test_a_model_of_pydantic_checks_what_arrives() -> None:
    """So its fields are what they are declared to be, whoever has sent them."""
    sent = Codec(nothing, str).dumps(Order(no=7, items=[]))
    with pytest.raises(BadMessage, match="valid integer"):
        Codec(nothing, str).loads(sent.replace(b"7", b'"x"'))


def test_references_go_through_the_two_functions() -> None:
    """What has an address is sent as that address, and what arrives as one is resolved."""
    thing = object()
    codec = Codec(lambda value: "remote://h:1/x" if value is thing else None, lambda address: ("proxy", address))
    assert codec.loads(codec.dumps([thing, 1])) == [("proxy", "remote://h:1/x"), 1]


@pytest.mark.parametrize(
    "error",
    [
        ValueError("x", 3),
        KeyError("k"),
        FileNotFoundError(2, "gone", "a.txt"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
    ],
    ids=repr,
)
def test_errors_of_python_arrive_as_themselves(error: Exception) -> None:
    """The same class with the same arguments."""
    arrived = travel(error)
    assert type(arrived) is type(error)
    assert arrived.args == error.args
    assert str(arrived) == str(error)


def test_errors_arrive_by_class_whatever_they_hold() -> None:
    """So `except` finds them. What cannot be sent is shown, or left out."""
    assert "<object object" in travel(KeyError(object())).args[0]
    arrived = travel(Refused(13, "no", object()))
    assert (type(arrived), str(arrived), arrived.errno) == (Refused, "[Errno 13] no", 13)
    assert vars(arrived) == {"tried": [Pair(1)]}
    assert type(travel(ExceptionGroup("two", [arrived, KeyError(1)])).exceptions[0]) is Refused


def test_errors_of_ours_arrive_with_what_they_know() -> None:
    """Attributes of our own errors come along."""
    arrived = travel(ConnectionLost("gone", maybe_executed=True, value=(1, 2)))
    assert (type(arrived), str(arrived), arrived.maybe_executed, arrived.value) == (
        ConnectionLost,
        "gone",
        True,
        (1, 2),
    )
    assert travel(RemoteError("a.B", "text")).type_name == "a.B"


def test_other_errors_arrive_by_name_with_their_traceback() -> None:
    """An error of an unknown class is a `RemoteError` that tells what it was and where it was raised."""

    class OddError(Exception):
        pass

    try:
        raise OddError("quite", object())
    except OddError as exc:
        arrived = travel(exc)
    assert type(arrived) is RemoteError
    assert arrived.type_name.endswith("OddError")
    assert "quite" in str(arrived)
    assert "raise OddError" in arrived.remote_traceback
    again = pickle.loads(pickle.dumps(arrived))  # as a pool of processes passes it on
    assert (type(again), str(again), vars(again)) == (RemoteError, str(arrived), vars(arrived))


SAME_HASH = b",".join(b'{"i":"%x"}' % (number * (2**61 - 1)) for number in range(101))
BOMBS = [
    b"",
    b"\xff\xfe",
    b"null garbage",
    b"[" * 1_000_000,
    b'{"t":' * 100_000,
    b"[" * (MAX_DEPTH + 5) + b"]" * (MAX_DEPTH + 5),
    b'{"t":[' * 150 + b"]}" * 150,
    b"9" * 5000,
    b"{}",
    b'{"t":[],"s":[]}',
    b'{"nosuchtag":1}',
    b'{"s":[[]]}',
    b'{"d":[1]}',
    b'{"d":[[],1]}',
    b'{"b":"*"}',
    b'{"i":"zz"}',
    b'{"o":["x",3]}',
    b'{"o":[["x"],{"d":[]}]}',
    b'{"e":1}',
    b'{"p":["x","y"]}',
    b'{"p":["' + b"a" * 1001 + b'",32]}',
    b'{"s":[%s]}' % SAME_HASH,
    b'{"f":[%s]}' % SAME_HASH,
    b'{"d":[%s]}' % SAME_HASH.replace(b"}", b"},0"),
    b'{"s":[%s]}' % b",".join(b'{"o":["x",{"d":["k",{"i":"%x"}]}]}' % (n * (2**61 - 1)) for n in range(101)),
    b'{"y":"eval"}',
    b'{"r":3}',
    b'{"r":"nowhere"}',
    b'{"datetime":["never",0]}',
    b'{"decimal":"many"}',
    b'{"n":[1,2,0]}',
]


@pytest.mark.parametrize("data", BOMBS, ids=lambda data: repr(data[:16]))
def test_bombs_are_bad_messages(data: bytes) -> None:
    """Deep nesting, wrong types and unknown tags: one clear error, and never another."""
    with pytest.raises(BadMessage):
        Codec(nothing, int).loads(data)


@given(
    st.binary(max_size=60)
    | st.recursive(
        st.none() | st.integers() | st.text(max_size=5),
        lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from([*encoding._UNPACK, "r"]), inner, max_size=1),
    ).map(lambda value: json.dumps(value).encode())
)
def test_whatever_arrives_is_a_value_or_a_bad_message(data: bytes) -> None:
    """Bytes at random, and every tag around anything: a value or one kind of error."""
    try:
        Codec(nothing, str).loads(data)
    except DiscoveryError as exc:
        assert type(exc) is BadMessage  # noqa: PT017


def test_a_class_may_be_given_a_name() -> None:
    """It travels under that name, so that a program and those who import it mean the same class."""

    @by_value(name="shop.Crate")
    @dataclasses.dataclass
    class Crate:
        size: int

    codec = Codec(lambda value: None, lambda text: text)
    sent = codec.dumps(Crate(3))
    assert b"shop.Crate" in sent
    assert codec.loads(sent) == Crate(3)


def test_a_name_means_one_class() -> None:
    """Another class with the same name is refused; the same class, defined again, takes its place."""

    def define() -> type:
        @by_value(name="shop.Box")
        @dataclasses.dataclass
        class Box:
            size: int

        return Box

    assert define() is not define()
    with pytest.raises(ValueError, match=r"has the name 'shop\.Box' already"):
        by_value(name="shop.Box")(Point)


def test_a_class_of_a_program_says_what_happened() -> None:
    """Its name is that of no module, and the error says what to do on both sides."""
    arrived = Unknown("__main__.Item", {"x": 1})
    with pytest.raises(
        UnknownClass, match=r"decorate it with by_value, .*@by_value\(name=.*run as a program by the sender"
    ):
        arrived.total()
    error = travel(type("Refused", (Exception,), {"__module__": "__main__"})("no"))
    assert "To catch it as Refused, give that a name on both sides" in error.__notes__[0]
