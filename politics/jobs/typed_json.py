"""Serialize job data as JSON, extended with types such as `datetime` and `Decimal`.

Data that plain JSON can represent is stored as plain JSON. Other data is stored as the prefix `typed ` followed by
JSON in which each extended value is a tagged object: `{"$decimal": "9.99"}`. A worker that predates this format
dead-letters the job, which can then be retried on a newer worker.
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

TYPED_PREFIX = "typed "


@dataclasses.dataclass(frozen=True, slots=True)
class Fields:
    """A serialized instance of a user's class: the class name and the constructor arguments."""

    name: str
    values: dict[str, Any]
    state: dict[str, Any] = dataclasses.field(default_factory=dict)
    """Attributes that the constructor does not take. Stored as a third element, which older workers ignore."""


def _pack_fields(value: Fields) -> list[Any]:
    parts = [value.values, value.state] if value.state else [value.values]
    return [value.name, *({name: _pack(item) for name, item in part.items()} for part in parts)]


def _unpack_fields(parts: list[Any]) -> Fields:
    return Fields(parts[0], *({name: _unpack(item) for name, item in part.items()} for part in parts[1:3]))


def _format_datetime(value: dt.datetime) -> str:
    """Format a datetime with its UTC offset and, following RFC 9557, its time zone name."""
    zone = value.tzinfo
    return value.isoformat() + (f"[{zone.key}]" if isinstance(zone, zoneinfo.ZoneInfo) and zone.key else "")


def _parse_datetime(text: str) -> dt.datetime:
    moment, _, zone = text.partition("[")
    found = dt.datetime.fromisoformat(moment)
    try:
        return found.astimezone(zoneinfo.ZoneInfo(zone[:-1])) if zone else found
    except zoneinfo.ZoneInfoNotFoundError:  # the offset still gives the correct instant
        return found


_TYPES: dict[str, tuple[type | tuple[type, ...], Callable[[Any], Any], Callable[[Any], Any]]] = {
    "datetime": (dt.datetime, _format_datetime, _parse_datetime),  # before `date`, of which it is a subclass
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
    "dict": ((), dict, lambda items: {key: _unpack(value) for key, value in items.items()}),
}
"""Tag -> (types, encoder, decoder)."""


def _pack(value: Any) -> Any:
    for name, (types, pack, _) in _TYPES.items():
        if isinstance(value, types):
            return {f"${name}": pack(value)}
    if isinstance(value, dict):
        packed = {key: _pack(item) for key, item in value.items()}
        return {"$dict": packed} if _is_tagged(packed) else packed
    return [*map(_pack, value)] if isinstance(value, list | tuple) else value


def _is_tagged(value: dict[Any, Any]) -> bool:
    return len(value) == 1 and str(next(iter(value))).startswith("$")


def _unpack(value: Any) -> Any:
    if isinstance(value, list):
        return [*map(_unpack, value)]
    if not isinstance(value, dict):
        return value
    if not _is_tagged(value):
        return {key: _unpack(item) for key, item in value.items()}
    ((name, packed),) = value.items()
    if name[1:] not in _TYPES:
        raise ValueError(f"Unknown type {name}, written by a newer version. Upgrade politics")
    return _TYPES[name[1:]][2](packed)


def dumps(data: Any, *, ascii_only: bool = True) -> str:
    """Serialize data. Raise `TypeError`, `ValueError` or `RecursionError` if that is impossible."""

    def text(value: Any) -> str:
        return json.dumps(value, allow_nan=False, ensure_ascii=ascii_only, separators=(",", ":"))

    try:
        return text(data)
    except TypeError:
        return TYPED_PREFIX + text(_pack(data))


def loads(text: str) -> Any:
    """Deserialize data. Raise `ValueError` or `RecursionError` if it is malformed."""
    if not text.startswith(TYPED_PREFIX):
        return json.loads(text)
    try:
        return _unpack(as_json(text))
    except (TypeError, ArithmeticError, LookupError, AttributeError) as error:  # e.g. a hand-edited row
        raise ValueError(f"{text:.99}: {error!r}") from error


def as_json(text: str) -> Any:
    """Parse serialized data as plain JSON, leaving extended values as tagged objects."""
    return json.loads(text.removeprefix(TYPED_PREFIX))
