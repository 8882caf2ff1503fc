"""Values as bytes: JSON, with tags for all types that JSON does not have. So a value arrives as it was sent.

Text, numbers, booleans, None and lists are written as in JSON. Any other value is an object with one key, its tag:
`{"t": [1, 2]}` is a tuple. The C decoder of `json` calls one function for each tag, so a message that is nested too
deep ends in an error, and not in a crash.

Reading a message evaluates, imports and sends nothing. A tag selects one of the functions below, and an instance is
made only of a class that this process has named with `by_value`. The work is linear in the length of the message, see
`budget.py`.

Only exact types can be sent. An instance of a subclass, such as a named tuple or an IntEnum, would arrive as something
else, so the sender gets an error.
"""

import contextlib
import datetime
import decimal
import enum
import json
import os
import re
import uuid
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from numbers import Integral, Real
from typing import Any, TypeVar

from discovery.errors import BadMessage, CannotTravel
from discovery.remote.encoding.budget import MAX_DEPTH, MAX_DIGITS, MAX_INT, MAX_LISTS, lists, spread, too_deep
from discovery.remote.encoding.errors import pack_error, unpack_error
from discovery.remote.encoding.foreign import IP, ROWS, apart, together
from discovery.remote.encoding.records import fields_of
from discovery.remote.encoding.state import rebuild, state_of
from discovery.remote.encoding.values import (
    Unknown,
    by_value,
    class_name,
    describe,
    goes_by_value,
    known,
    parts,
    text_of,
)
from discovery.safe_regex import MAX_PATTERN, ForeignPattern

__all__ = ["MAX_DEPTH", "Codec", "Unknown", "by_text", "by_value", "describe"]

Refer = Callable[[Any], str | None]
Resolve = Callable[[str], Any]
T = TypeVar("T")

_STATE = "__state__"  # the key of a record's state among its decoded fields, see `_pack_record`
_FLAT = {str, float, bool, type(None)}  # JSON has these types
_TYPES: dict[str, type] = {
    kind.__name__: kind
    for kind in (
        *(str, bytes, bytearray, int, float, complex, bool, tuple, list, dict, set, frozenset, range, object),
        *(type(None), datetime.datetime, datetime.date, datetime.time, datetime.timedelta, decimal.Decimal, uuid.UUID),
        *IP,
    )
}


def _prepared_encoder() -> Callable[[Any], str]:
    """Return a function that writes JSON.

    `json.dumps` makes a new encoder for each value, which takes longer than to write a short value. There is no check
    for cycles, because `_pack` finds them.
    """
    prepare = getattr(json.encoder, "c_make_encoder", None)
    if prepare is None:
        return json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
    write = prepare(None, None, json.encoder.encode_basestring_ascii, None, ":", ",", False, False, True)
    return lambda packed: "".join(write(packed, 0))


_encode = _prepared_encoder()


class Codec:
    """Writes and reads the values of one side.

    Args:
        refer: returns the address to send in place of an object, or None to send the value itself.
        resolve: returns the object with an address that arrived, or a proxy for it.
    """

    def __init__(self, refer: Refer, resolve: Resolve) -> None:
        def untag(tagged: list[tuple[str, Any]]) -> Any:
            ((tag, body),) = tagged
            if tag == "t" and type(body) is list:
                return tuple(body)
            if tag == "r":
                return resolve(text_of(body))
            kind, unpack = _UNPACK[tag]
            if type(body) is not kind:
                raise BadMessage(f"{kind.__name__} expected in {tag!r:.20}, not {type(body).__name__}")
            return unpack(body)

        self._refer = refer
        self._decode = json.JSONDecoder(object_pairs_hook=untag).raw_decode

    def dumps(self, value: Any) -> bytes:
        """Return a value as bytes.

        Raises:
            CannotTravel: the message names the part of the value that cannot be sent.
        """
        data = _encode(_pack(value, self._refer, 0)).encode("ascii")
        if data.count(b"[") > MAX_LISTS and lists(data) > MAX_LISTS:
            raise CannotTravel(f"more than {MAX_LISTS} lists, tuples, sets and so on")
        return data

    def loads(self, data: bytes | bytearray) -> Any:
        """Return the value in these bytes, within the limits of `budget.py`.

        Raises:
            BadMessage: they hold no value, or one beyond the limits. No bytes cause any other error.
        """
        try:
            count = data.count(b"[")
            if count > MAX_LISTS and lists(data) > MAX_LISTS:
                raise BadMessage(f"more than {MAX_LISTS} lists, tuples, sets and so on")
            text = data.decode("ascii")
            value, end = self._decode(text)
            if end != len(text):
                raise BadMessage(f"{len(text) - end} characters more than one value")
            if count > MAX_DEPTH and too_deep(value):  # only a large message can be too deep
                raise BadMessage(f"nested more than {MAX_DEPTH} deep")
        except BadMessage:
            raise
        except (Exception, RecursionError) as exc:  # noqa: BLE001 - a stranger's bytes may cause any error
            raise BadMessage(f"unreadable: {type(exc).__name__}: {str(exc)[:200]}") from None
        return value


def _pack(value: Any, refer: Refer, depth: int) -> Any:
    kind = type(value)
    if kind in _FLAT:
        return value
    if kind is int:
        return value if -(2**63) <= value < 2**63 else {"i": _hex(value)}
    if depth > MAX_DEPTH:
        raise CannotTravel(f"nested more than {MAX_DEPTH} deep, or in itself: {kind.__name__}") from RecursionError()
    depth += 1
    if kind is tuple:
        return {"t": [item if type(item) in _FLAT else _pack(item, refer, depth) for item in value]}
    if kind is list:
        return [item if type(item) in _FLAT else _pack(item, refer, depth) for item in value]
    if kind is dict:
        return {"d": [_pack(item, refer, depth) for pair in value.items() for item in pair]}
    if found := apart(value):
        return {"o": _pack([*found], refer, depth)}
    if kind is Unknown:
        state = {name: _pack(held, refer, depth + 2) for name, held in value._state.items()}
        return _pack_record(value.class_name, _pack(value.fields, refer, depth + 1), state)
    if kind in _PACK:
        tag, pack = _PACK[kind]
        return {tag: _pack(pack(value), refer, depth)}
    return _pack_object(value, refer, depth)


def _pack_object(value: Any, refer: Refer, depth: int) -> Any:
    if plain := ROWS.get((type(value).__module__, type(value).__qualname__)):
        return _pack(plain(value), refer, depth)
    address = refer(value)
    if address is not None:
        return {"r": address}
    if isinstance(value, type):
        if _TYPES.get(value.__name__) is value:
            return {"y": value.__name__}
        raise CannotTravel(f"{value!r} cannot be sent: serve it, to send a reference to it")
    if isinstance(value, BaseException):
        return {"e": pack_error(value, lambda made_of: _pack(made_of, refer, depth))}
    if goes_by_value(value):
        fields, state = _pack(fields_of(value), refer, depth), {}
        if not isinstance(value, enum.Enum):
            state = state_of(value, lambda held: _pack(held, refer, depth + 1), lambda cls: class_name(cls) in known)
        return _pack_record(class_name(type(value)), fields, state)
    raise CannotTravel(
        f"{describe(value)} cannot be sent: only plain data and dataclasses travel by value{_advice(value)}; "
        "serve it, or mark its class by_reference, to send a reference to it"
    )


def _pack_record(name: str, fields: dict[str, list[Any]], state: dict[str, Any]) -> Any:
    """Combine the packed fields and state of an instance.

    Older releases pass every field to the constructor, so the state cannot be another field. It is sent as a duplicate
    of the first key instead: they keep the last value of a key, and so ignore it.
    """
    items = fields["d"]
    if state:
        items = [items[0] if items else _STATE, {"d": [part for pair in state.items() for part in pair]}, *items]
    return {"o": [name, {"d": items}]}


def _unpack_dict(body: list[Any]) -> dict[Any, Any]:
    if len(body) > 2 and type(body[0]) is str and type(body[1]) is dict and body[0] == body[2]:
        body[0] = _STATE
    return dict(zip(spread(body[::2]), body[1::2], strict=True)) if body else {}


def _advice(value: Any) -> str:
    """Say how to make plain data of a value, such as a named tuple or a row, which would arrive as something else."""
    if isinstance(value, enum.Enum) or (isinstance(value, tuple) and hasattr(value, "_fields")):
        plain = "" if isinstance(value, enum.Enum) else "send tuple(…) of it, or "
        return f": {plain}decorate {type(value).__qualname__} with by_value on both sides"
    if type(value).__name__ == "DataFrame":
        return ": send its rows, as a list of dictionaries"
    if hasattr(type(value), "tolist"):  # list() of a matrix or tensor is a list of arrays
        return ": send its .tolist()"
    if hasattr(type(value), "toarray"):
        return ": send its .toarray().tolist()"
    if hasattr(type(value), "pk") or hasattr(type(value), "__mapper__"):  # an object of Django or SQLAlchemy
        return ": send its key, and read it where you use it"
    if callable(getattr(type(value), "keys", None)):
        return ": send dict(…) of it"
    forms = {
        tuple: "tuple",
        set: "set",
        str: "str",
        Integral: "int",
        Real: "float",
        os.PathLike: "os.fspath",
        Iterable: "list",
    }
    return next((f": send {forms[kind]}(…) of it" for kind in forms if isinstance(value, kind)), "")


def _unpack_object(body: list[Any]) -> Any:
    name, fields = parts(body, str, dict)
    state = fields.pop(_STATE, {})
    if type(state) is not dict or any(type(key) is not str for key in state):
        raise BadMessage("the state of an instance must be a dict with str keys")
    if name in known:
        return rebuild(known[name], fields, state)
    value = together(name, fields)
    return Unknown(name, fields, _state=state) if value is None else value


def _offset_only(moment: Any) -> str:
    if moment.tzinfo is not None and type(moment.tzinfo) is not datetime.timezone:
        offset = None
        with contextlib.suppress(Exception):
            offset = moment.tzinfo.utcoffset(None)  # a fixed one needs no moment, such as that of dateutil's tzutc
        if offset is None:
            raise CannotTravel(
                f"{moment!r} cannot be sent: of time zones, only fixed offsets (datetime.timezone) and, for a "
                "datetime, ZoneInfo travel"
            )
        moment = moment.replace(tzinfo=datetime.timezone(offset))
    return str(moment.isoformat())


def _hex(value: int) -> str:
    if not -MAX_INT <= value <= MAX_INT:
        raise CannotTravel(f"an int of {value.bit_length()} bits cannot be sent: it has more than {MAX_DIGITS} digits")
    return hex(value)


def _unpack_int(text: str) -> int:
    value = int(text, 16)  # in linear time, because the base is a power of two
    if not -MAX_INT <= value <= MAX_INT:
        raise BadMessage(f"an int of {value.bit_length()} bits")
    return value


def _pack_decimal(value: decimal.Decimal) -> str:
    text = str(value)
    if len(text) > MAX_DIGITS or value.is_snan():
        raise CannotTravel(f"{text:.80} cannot be sent: it has too many digits, or is a NaN that raises errors")
    return text


def _unpack_decimal(text: str) -> decimal.Decimal:
    value = decimal.Decimal(text) if len(text) <= MAX_DIGITS else None
    # A signaling NaN raises an error when it is compared, and has no hash.
    if value is None or value.is_snan() or len(str(value)) > MAX_DIGITS:
        raise BadMessage(f"no number: {text:.80}")
    return value


def _pack_pattern(pattern: re.Pattern[Any] | ForeignPattern) -> list[Any]:
    if len(pattern.pattern) > MAX_PATTERN:
        raise CannotTravel(f"{describe(pattern)} cannot be sent: it has more than {MAX_PATTERN} characters")
    return [pattern.pattern, int(pattern.flags)]


def _unpack_pattern(body: list[Any]) -> ForeignPattern:
    text, flags = parts(body, bytes if type(body[0]) is bytes else str, int)
    if len(text) > MAX_PATTERN:
        raise BadMessage(f"a regular expression of more than {MAX_PATTERN} characters")
    return ForeignPattern(text, flags)


def _bytes(text: str) -> bytes:
    return b64decode(text, validate=True)


def _moment(kind: type[T]) -> Callable[[list[Any]], T]:
    def unpack(body: list[Any]) -> T:
        text, fold = parts(body, str, int)
        return kind.fromisoformat(text).replace(fold=fold)  # type: ignore[attr-defined, no-any-return]

    return unpack


# For each type its tag, and the function that makes the body.
_PACK: dict[type, tuple[str, Callable[[Any], Any]]] = {
    bytes: ("b", lambda v: b64encode(v).decode("ascii")),
    bytearray: ("a", lambda v: b64encode(v).decode("ascii")),
    memoryview: ("b", lambda v: b64encode(v).decode("ascii")),  # as psycopg2 returns bytes
    set: ("s", list),
    frozenset: ("f", list),
    complex: ("c", lambda v: [v.real, v.imag]),
    range: ("n", lambda v: [v.start, v.stop, v.step]),
    re.Pattern: ("p", _pack_pattern),
    ForeignPattern: ("p", _pack_pattern),
    datetime.datetime: ("datetime", lambda v: [_offset_only(v), v.fold]),
    datetime.time: ("time", lambda v: [_offset_only(v), v.fold]),
    datetime.date: ("date", datetime.date.isoformat),
    datetime.timedelta: ("timedelta", lambda v: [v.days, v.seconds, v.microseconds]),
    decimal.Decimal: ("decimal", _pack_decimal),
    uuid.UUID: ("uuid", str),
}
# For each tag the exact class of its body, and the function that gets the body. The class is exact so that nothing from
# a message is ever called: a proxy in the place of a text would be called by whatever reads the text.
_UNPACK: dict[str, tuple[type, Callable[[Any], Any]]] = {
    "t": (list, tuple),
    "d": (list, _unpack_dict),
    "i": (str, _unpack_int),
    "b": (str, _bytes),
    "a": (str, lambda body: bytearray(_bytes(body))),
    "s": (list, lambda body: set(spread(body))),
    "f": (list, lambda body: frozenset(spread(body))),
    "c": (list, lambda body: complex(*parts(body, float, float))),
    "n": (list, lambda body: range(*parts(body, int, int, int))),
    "p": (list, _unpack_pattern),
    "y": (str, _TYPES.__getitem__),
    "e": (list, unpack_error),
    "o": (list, _unpack_object),
    "datetime": (list, _moment(datetime.datetime)),
    "time": (list, _moment(datetime.time)),
    "date": (str, datetime.date.fromisoformat),
    "timedelta": (list, lambda body: datetime.timedelta(*parts(body, int, int, int))),
    "decimal": (str, _unpack_decimal),
    "uuid": (str, uuid.UUID),
}


def _by_value(value: Any) -> None:
    """Refuse a value that could only travel as a reference to this process."""
    if not isinstance(value, type | BaseException) and not goes_by_value(value):
        raise CannotTravel(f"{describe(value)} is neither plain data nor a dataclass{_advice(value)}")


def _no_reference(_: str) -> None:
    raise ValueError("a reference")


by_text = Codec(_by_value, _no_reference)
"""Writes values that refer to no process. So they can be stored."""
