"""Values that JSON does not have, such as a `datetime` or a `Decimal`, in the data of a job.

Data that JSON can say are kept as JSON. Others are kept as `typed` and JSON, in which each of these values is an object
with one key: `{"$decimal": "9.99"}`. A worker of an early version does not know this form, and makes the job a dead
letter. A newer one does it when somebody retries it.
"""

from __future__ import annotations

import dataclasses
import datetime as dt
import json
import zoneinfo
from base64 import b64decode, b64encode
from collections.abc import Callable
from decimal import Decimal
from typing import Any
from uuid import UUID

TYPED = "typed "
"""What is before the JSON if it has such values."""


@dataclasses.dataclass(frozen=True, slots=True)
class Fields:
    """An instance of a class of the program: the name of the class, and what to make the instance of."""

    name: str
    values: dict[str, Any]
    state: dict[str, Any] = dataclasses.field(default_factory=dict)
    """Attributes that the constructor does not take. Stored as a third element, which older workers ignore."""


def _pack_fields(value: Fields) -> list[Any]:
    parts = [value.values, value.state] if value.state else [value.values]
    return [value.name, *({name: _packed(each) for name, each in part.items()} for part in parts)]


def _unpack_fields(parts: list[Any]) -> Fields:
    return Fields(parts[0], *({name: _made(each) for name, each in part.items()} for part in parts[1:3]))


def _moment(value: dt.datetime) -> str:
    """Return a time with its offset and, as RFC 9557 has it, the name of its time zone."""
    zone = value.tzinfo
    return value.isoformat() + (f"[{zone.key}]" if isinstance(zone, zoneinfo.ZoneInfo) and zone.key else "")


def _from_moment(text: str) -> dt.datetime:
    moment, _, zone = text.partition("[")
    found = dt.datetime.fromisoformat(moment)
    try:
        return found.astimezone(zoneinfo.ZoneInfo(zone[:-1])) if zone else found
    except zoneinfo.ZoneInfoNotFoundError:  # the moment is right all the same
        return found


_TYPES: dict[str, tuple[type | tuple[type, ...], Callable[[Any], Any], Callable[[Any], Any]]] = {
    "datetime": (dt.datetime, _moment, _from_moment),  # before `date`, of which it is a subclass
    "date": (dt.date, dt.date.isoformat, dt.date.fromisoformat),
    "time": (dt.time, dt.time.isoformat, dt.time.fromisoformat),
    "timedelta": (
        dt.timedelta,
        lambda value: [value.days, value.seconds, value.microseconds],
        lambda parts: dt.timedelta(*parts),
    ),
    "decimal": (Decimal, str, Decimal),
    "uuid": (UUID, str, UUID),
    "bytes": ((bytes, bytearray, memoryview), lambda value: b64encode(value).decode(), b64decode),
    "object": (Fields, _pack_fields, _unpack_fields),
    "dict": ((), dict, lambda items: {key: _made(value) for key, value in items.items()}),
}
"""For each key its types, and the functions that make the JSON of a value, and a value of the JSON."""


def _packed(value: Any) -> Any:
    for name, (kinds, pack, _) in _TYPES.items():
        if isinstance(value, kinds):
            return {f"${name}": pack(value)}
    if isinstance(value, dict):
        packed = {key: _packed(item) for key, item in value.items()}
        return {"$dict": packed} if _is_ours(packed) else packed
    return [*map(_packed, value)] if isinstance(value, list | tuple) else value


def _is_ours(value: dict[Any, Any]) -> bool:
    return len(value) == 1 and str(next(iter(value))).startswith("$")


def _made(value: Any) -> Any:
    if isinstance(value, list):
        return [*map(_made, value)]
    if not isinstance(value, dict):
        return value
    if not _is_ours(value):
        return {key: _made(item) for key, item in value.items()}
    ((name, packed),) = value.items()
    if name[1:] not in _TYPES:
        raise ValueError(f"a later version has put {name}: upgrade politics")
    return _TYPES[name[1:]][2](packed)


def dumps(data: Any, *, ascii_only: bool = True) -> str:
    """Return data as text; raise TypeError, ValueError or RecursionError if that is not possible."""

    def text(value: Any) -> str:
        return json.dumps(value, allow_nan=False, ensure_ascii=ascii_only, separators=(",", ":"))

    try:
        return text(data)
    except TypeError:
        return TYPED + text(_packed(data))


def loads(text: str) -> Any:
    """Return the data of a text; raise ValueError or RecursionError if it is not one of ours."""
    if not text.startswith(TYPED):
        return json.loads(text)
    try:
        return _made(as_json(text))
    except (TypeError, ArithmeticError, LookupError, AttributeError) as error:  # somebody has written it by hand
        raise ValueError(f"{text:.99}: {error!r}") from error


def as_json(text: str) -> Any:
    """Return the JSON of a text, for people and other programs: in it, such a value has a key that names its type."""
    return json.loads(text.removeprefix(TYPED))
