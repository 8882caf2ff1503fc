"""Instances as values. One arrives as an instance if its class is named with `by_value`, or else as an `Unknown`."""

import dataclasses
import enum
from collections.abc import Callable, Collection
from typing import Any, TypeVar, overload

from discovery.errors import BadMessage, UnknownClass
from discovery.remote.encoding.foreign import FOREIGN, apart
from discovery.remote.encoding.records import fields_of, has_fields, is_named_tuple

__all__ = [
    "Unknown",
    "by_value",
    "class_name",
    "describe",
    "goes_by_value",
    "inside",
    "known",
    "parts",
    "text_of",
]

T = TypeVar("T")
_CONTAINERS = (list, tuple, set, frozenset)
known: dict[str, type] = {}
"""The classes that are named with `by_value`, by name."""
_given: dict[type, str] = {}
"""The names that programs have chosen for their classes."""


@dataclasses.dataclass(frozen=True, repr=False)
class Unknown:
    """A value whose class this process has not named with `by_value`. If you send it on, the receiver gets the original
    value."""

    class_name: str
    fields: dict[str, Any]
    _state: dict[str, Any] = dataclasses.field(default_factory=dict, compare=False, kw_only=True)

    def __repr__(self) -> str:
        return f"<Unknown {self.class_name} {', '.join(f'{k}={v!r}' for k, v in self.fields.items())}>"

    def __hash__(self) -> int:
        try:
            return hash((self.class_name, *self.fields.values()))
        except TypeError:
            return hash(self.class_name)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)  # `copy` and `pickle` ask for these before there is a class name
        module, _, name_there = self.class_name.rpartition(".")
        hint = f"import {module}" if (module, name_there) in FOREIGN else "decorate it with by_value"
        if self.class_name.startswith("__main__."):
            hint += (
                ', and if that is done, give it a name on both sides, @by_value(name="..."): '
                "its module is run as a program by the sender, and is called __main__ only there"
            )
        raise UnknownClass(f"{self.class_name} is not known here, so there is no {name!r}: {hint}")


@overload
def by_value(cls: type[T]) -> type[T]: ...
@overload
def by_value(*, name: str) -> Callable[[type[T]], type[T]]: ...
def by_value(cls: type[T] | None = None, *, name: str = "") -> type[T] | Callable[[type[T]], type[T]]:
    """Name a dataclass, so that its instances arrive in this process as instances.

    An instance arrives with all of its attributes, or the sender gets `CannotTravel`. The receiver calls the
    constructor and then restores the sender's values. The validators of a pydantic model do not run again.

    You can send any dataclass, model of pydantic, and instance of a class of attrs. A process that has not named the
    class gets an `Unknown`. A named tuple and the members of an `Enum` travel if both sides have named the class.

    An error arrives as a `RemoteError` unless both sides have named its class. Then `except` finds it by its class, and
    it has those of its attributes that can be sent.

    Args:
        cls: the dataclass or the like, `Enum`, named tuple or error.
        name: the name of the class in messages, which must be the same on both sides; by default "module.class". Give a
            name to a class in a module that one side runs as a program: there the module is called `__main__`.

    Raises:
        TypeError: the class is none of these.
        ValueError: another class has that name.
    """
    if cls is None:
        return lambda named: _named(named, name)
    return _named(cls, name)


def _named(cls: type[T], name: str) -> type[T]:
    if not has_fields(cls) and not issubclass(cls, enum.Enum | Exception) and not is_named_tuple(cls):
        raise TypeError(f"by_value is for dataclasses, enums, named tuples and errors, and {cls!r} is none of them")
    if name:
        other = known.get(name, cls)
        if (other.__module__, other.__qualname__) != (cls.__module__, cls.__qualname__):
            raise ValueError(f"{other!r} has the name {name!r} already, so {cls!r} needs another one")
        _given[cls] = name
    known[class_name(cls)] = cls
    return cls


def class_name(cls: type) -> str:
    """Return the name of a class in messages."""
    return _given.get(cls) or f"{cls.__module__}.{cls.__qualname__}"


def goes_by_value(value: Any) -> bool:
    """Return whether a value has fields, as a dataclass has, or its class is named with `by_value`."""
    kind = type(value)
    return has_fields(kind) or known.get(class_name(kind)) is kind


def describe(value: Any) -> str:
    """Return a value as text for an error message: its `repr`, shortened, and its class."""
    text = repr(value)
    return f"{text if len(text) <= 80 else text[:77] + '...'} ({class_name(type(value))})"


def text_of(value: Any) -> str:
    """Return `value` if it is exactly a str. Raise `BadMessage` for anything else, such as a proxy."""
    if type(value) is not str:
        raise BadMessage(f"text expected, not {type(value).__name__}")
    return value


def parts(body: list[Any], *kinds: type) -> list[Any]:
    """Return the parts of a list. Raise `BadMessage` unless they are exactly of these classes."""
    if [type(part) for part in body] != [*kinds]:
        raise BadMessage(f"expected {', '.join(kind.__name__ for kind in kinds)}")
    return body


def inside(value: Any) -> Collection[Any]:
    """Return the values within a value that came from a message."""
    kind = type(value)
    if kind in _CONTAINERS:
        return value  # type: ignore[no-any-return]
    if kind is dict:
        return [*value.keys(), *value.values()]
    if kind is Unknown:
        return [value.fields, value._state]
    if isinstance(value, Exception):
        return [value.args, *vars(value).values()]
    if known.get(class_name(kind)) is kind:
        if dataclasses.is_dataclass(kind):
            return [getattr(value, each.name, None) for each in dataclasses.fields(kind)]
        return fields_of(value).values()
    if found := apart(value):
        return found[1].values()
    return ()
