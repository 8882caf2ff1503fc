"""Dataclasses and enums as task arguments.

A job stores only their attributes. The worker instantiates a class only if it appears in the task's annotations, as in
`def bill(order: Order)`, or in the fields of such a class. A forged job therefore cannot create any other object.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
from collections.abc import Callable, Mapping
from typing import Any, get_args, get_type_hints

from discovery.errors import CannotTravel
from discovery.remote.encoding.state import rebuild, state_of
from politics.jobs.errors import BadJob
from politics.jobs.typed_json import Fields, dumps


@functools.lru_cache(maxsize=1000)
def classes_of(*works: Callable[..., Any]) -> Mapping[str, type]:
    """Return the dataclasses and enums reachable from the annotations of these callables, by name."""
    found = dict[str, type]()

    def visit(hint: Any) -> None:
        if isinstance(hint, type) and (dataclasses.is_dataclass(hint) or issubclass(hint, enum.Enum)):
            if hint.__name__ in found:
                return
            found[hint.__name__] = hint
            visit_annotations(hint)
        for member in get_args(hint):  # Order | None, list[Order]
            visit(member)

    def visit_annotations(work: Any) -> None:
        with contextlib.suppress(Exception):  # e.g. a name imported only under TYPE_CHECKING
            for hint in get_type_hints(work).values():
                visit(hint)

    for work in works:
        visit_annotations(work)
    return found


def pack_objects(value: Any, classes: Mapping[str, type]) -> Any:
    """Replace the dataclasses and enums in `value` with `Fields`. Raise `BadJob` for a class not in `classes`."""
    if isinstance(value, dict):
        return {key: pack_objects(item, classes) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [pack_objects(item, classes) for item in value]
    if isinstance(value, enum.Enum) and not isinstance(value, str | int | float):  # those are plain JSON values
        parts = {"value": value.value}
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        parts = {member.name: getattr(value, member.name) for member in dataclasses.fields(value) if member.init}
    else:
        return value
    name = type(value).__name__
    if classes.get(name) is not type(value):
        raise BadJob(f"Cannot serialize {name}. Annotate a parameter with it: def task(name: {name})")
    arguments = pack_objects(parts, classes)
    state = {} if isinstance(value, enum.Enum) else extra_state(value, classes)
    return Fields(name, arguments, state)


def extra_state(instance: Any, classes: Mapping[str, type]) -> dict[str, Any]:
    """Return the attributes of a dataclass that its constructor does not take. Raise `BadJob` if one would be lost."""

    def pack(value: Any) -> Any:
        """Pack one attribute. `state_of` expects `CannotTravel`, and then omits the attribute if that is harmless."""
        try:
            packed = pack_objects(value, classes)
            dumps(packed)  # raises if it cannot be stored
        except (BadJob, TypeError, ValueError) as error:
            raise CannotTravel(str(error)) from None
        return packed

    try:
        return state_of(instance, pack, lambda cls: cls in classes.values())
    except CannotTravel as error:
        raise BadJob(str(error)) from None


def restored(cls: type, fields: dict[str, Any], state: dict[str, Any], classes: Mapping[str, type]) -> Any:
    """Return an instance with the attributes it had when the job was enqueued."""

    def unchanged(constructed: Any, stored: Any) -> bool:
        """Return whether the constructor's value would be stored the same way. If so, `rebuild` keeps that value.

        For example, a tuple is stored as a list, and the constructor may have turned it back into a tuple.
        """
        try:
            return dumps(pack_objects(constructed, classes)) == dumps(pack_objects(stored, classes))
        except (BadJob, TypeError, ValueError):
            return False

    return rebuild(cls, fields, state, unchanged)


def unpack_objects(value: Any, classes: Mapping[str, type]) -> Any:
    """Reverse `pack_objects`. Raise `BadJob` for a class not in `classes`."""
    if isinstance(value, Fields):
        cls = classes.get(value.name)
        if not cls:
            raise BadJob(f"No parameter of this task has the type {value.name}. Upgrade the worker")
        return restored(cls, unpack_objects(value.values, classes), unpack_objects(value.state, classes), classes)
    if isinstance(value, dict):
        return {key: unpack_objects(item, classes) for key, item in value.items()}
    if isinstance(value, list):
        return [unpack_objects(item, classes) for item in value]
    return value
