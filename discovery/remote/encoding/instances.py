"""The wire form of an instance of a `by_value` class: `{"o": [class name, {"d": [key, value, ...]}]}`.

The pairs are the constructor's arguments. Up to two more come first, each under a duplicate of the first key:

1. The state (see `state.py`), as a dict.
2. The marks (see `new_fields.py`), as a string with one letter for each argument, and then for each key of the state.
"""

import enum
from collections.abc import Callable
from typing import Any

from discovery.errors import BadMessage
from discovery.remote.encoding import new_fields
from discovery.remote.encoding.budget import check_collisions
from discovery.remote.encoding.foreign import reconstruct
from discovery.remote.encoding.models import has_validators, ignored_fields
from discovery.remote.encoding.new_fields import DEFAULT, FORWARDED, RETURNED, UNMARKED, Peer
from discovery.remote.encoding.records import defaults_of, fields_of, is_equal
from discovery.remote.encoding.state import attributes_of, rebuild, state_of, unknown_fields
from discovery.remote.encoding.values import Unknown, class_name, parts, registered_classes

__all__ = ["pack_instance", "pack_unknown", "unpack_dict", "unpack_instance"]

# The keys of an instance's state and marks among its decoded fields.
_STATE = "__state__"
_MARKS = "__marks__"

_Pack = Callable[[Any], Any]
_Marks = dict[str, str]
"""By the name of a field or an attribute. Those without a mark are left out."""


def pack_instance(value: Any, peer: Peer | None, pack_dict: _Pack, pack_item: _Pack) -> Any:
    """Pack a dataclass or the like for `peer`, or for storage if that is None.

    `pack_dict` packs its fields as a whole, and `pack_item` a value of its state.
    """
    cls: type = type(value)
    fields = fields_of(value)
    if isinstance(value, enum.Enum):
        return _combine(class_name(cls), pack_dict(fields), {}, {})
    state = state_of(value, pack_item, is_registered=lambda other: class_name(other) in registered_classes)
    marks: _Marks = {}
    if peer is not None:
        defaults = defaults_of(cls)
        values = attributes_of(value) | fields if state else fields
        marks = {name: DEFAULT for name, item in values.items() if name in defaults and is_equal(item, defaults[name])}
        kept = new_fields.kept_for(value, peer)
        if kept is not None:
            fields |= kept.fields
            state |= {name: pack_item(item) for name, item in kept.state.items()}
            marks |= dict.fromkeys([*kept.fields, *kept.state], kept.mark_for(peer))
    return _combine(class_name(cls), pack_dict(fields), state, marks)


def pack_unknown(value: Unknown, peer: Peer | None, pack_dict: _Pack, pack_item: _Pack) -> Any:
    """Pack an `Unknown` as it has arrived. See `pack_instance` for the arguments."""
    state = {name: pack_item(item) for name, item in value._state.items()}
    marks = {} if peer is None else value._marks
    return _combine(value.class_name, pack_dict(value.fields), state, marks)


def _combine(name: str, fields: dict[str, list[Any]], state: dict[str, Any], marks: _Marks) -> Any:
    """Combine the packed fields and state of an instance with its marks."""
    items = fields["d"]
    first_key = items[0] if items else _STATE  # a record without fields has no key to duplicate
    if marks and items:
        letters = "".join(marks.get(key, UNMARKED) for key in [*items[::2], *state] if type(key) is str)
        items = [first_key, letters, *items]
    if state:
        packed_state = {"d": [part for pair in state.items() for part in pair]}
        items = [first_key, packed_state, *items]
    return {"o": [name, {"d": items}]}


def unpack_dict(body: list[Any]) -> dict[Any, Any]:
    """Decode `[key, value, key, value, ...]`.

    JSON is decoded from the inside out, so an instance's fields pass through here before `unpack_instance` sees them.
    Only `_combine` repeats a key: `["x", state, "x", marks, "x", 1]` becomes `{_STATE: state, _MARKS: marks, "x": 1}`.
    """
    position = 0
    while len(body) > position + 2 and type(body[position]) is type(body[position + 2]) is str:
        if body[position] != body[position + 2] or position > 2:
            break
        body[position] = _STATE if type(body[position + 1]) is dict else _MARKS
        position += 2
    keys = check_collisions(body[::2])
    return dict(zip(keys, body[1::2], strict=True))


def unpack_instance(body: list[Any], keeps_unknown_fields: bool = False) -> Any:
    """Build an instance. See `Codec` for `keeps_unknown_fields`."""
    name, fields = parts(body, str, dict)
    state = fields.pop(_STATE, {})
    letters = fields.pop(_MARKS, "")
    if type(state) is not dict or any(type(key) is not str for key in state) or type(letters) is not str:
        raise BadMessage("The state of an instance must be a dict with str keys, and its marks a string")
    cls = registered_classes.get(name)
    if cls is None:
        value = reconstruct(name, fields)
        if value is None:
            return Unknown(name, fields, _state=state, _marks=_read_marks(letters, fields, state))
        return value

    instance, unknown = _rebuild_known_part(cls, fields, state)
    if not unknown:
        return instance
    marks = _read_marks(letters, fields, state)
    if keeps_unknown_fields:
        changed = [field for field in unknown if marks.get(field) != DEFAULT]
        new_fields.keep(instance, _select(fields, changed), _select(state, changed))
        return instance
    if has_validators(cls):  # the model's configuration ignores extra fields, but this one is being saved
        refused = [field for field in unknown if marks.get(field) == RETURNED]
    else:
        refused = [field for field in unknown if marks.get(field) != FORWARDED]
    if refused:
        names = ", ".join(map(repr, refused))
        raise BadMessage(f"The receiver's {name} has no field {names:.200}. Deploy the newer class there first")
    return instance


def _rebuild_known_part(cls: type, fields: dict[str, Any], state: dict[str, Any]) -> tuple[Any, list[str]]:
    """Return an instance, and the received names that its class has no place for."""
    try:  # normally the sender's fields fit our class
        instance = rebuild(cls, fields, state)
    except TypeError:  # comparing the fields only now costs nothing while both sides have the same class
        unknown = unknown_fields(cls, fields, state)
        if not unknown:
            raise
        return rebuild(cls, _without(fields, unknown), _without(state, unknown)), unknown
    if has_validators(cls):  # pydantic may have ignored fields instead of raising
        return instance, ignored_fields(instance, fields)
    return instance, []


def _read_marks(letters: str, fields: dict[str, Any], state: dict[str, Any]) -> _Marks:
    return {name: letter for name, letter in zip([*fields, *state], letters, strict=False) if letter != UNMARKED}


def _select(values: dict[str, Any], names: list[str]) -> dict[str, Any]:
    return {name: values[name] for name in names if name in values}


def _without(values: dict[str, Any], names: list[str]) -> dict[str, Any]:
    excluded = set(names)
    return {name: value for name, value in values.items() if name not in excluded}
