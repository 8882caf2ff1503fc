"""Finds the types that a task's annotations allow at each position of an argument."""

import contextlib
import functools
from annotationlib import Format, ForwardRef
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import get_original_bases
from typing import (
    Annotated,
    Any,
    Literal,
    NewType,
    TypeAliasType,
    TypeVar,
    Union,
    evaluate_forward_ref,
    get_args,
    get_origin,
    get_type_hints,
)

from election.runtime.callables import enclosing_names, innermost, signature

_Bindings = Mapping[Any, Any]
"""The type that each type variable stands for."""


def alternatives(hints: Iterable[Any]) -> list[Any]:
    """Return the types that the annotations allow, without unions, aliases and other wrappers."""
    seen: list[Any] = []

    def unwrap(hint: Any) -> Iterator[Any]:
        if hint is None or hint in seen:  # an alias may refer to itself
            return
        seen.append(hint)
        with contextlib.suppress(Exception):  # Python evaluates an alias or a bound only now
            wrapped = _wrapped_by(hint)
            if wrapped is None:
                yield hint
            for each in wrapped or ():
                yield from unwrap(each)

    return [each for hint in hints for each in unwrap(hint)]


def _wrapped_by(hint: Any) -> Iterable[Any] | None:
    """Return the annotations that a wrapper stands for, or None if `hint` is no wrapper."""
    origin = get_origin(hint) or hint
    if origin is Union:
        return get_args(hint)
    if origin is Annotated:
        return get_args(hint)[:1]
    if origin is Literal:
        return map(type, get_args(hint))
    if isinstance(origin, TypeAliasType):
        return [_substituted(origin.__value__, _bindings(hint))]
    if isinstance(hint, NewType):
        return [hint.__supertype__]
    if isinstance(hint, TypeVar):
        return [hint.__bound__, *hint.__constraints__]
    return None


def item_hint(hint: Any) -> Any:
    """Return the annotation of every item of a `list[T]`, a `tuple[T, ...]` or the like, or else None."""
    match get_args(hint):
        case [item] if _is_generic(hint, Iterable):
            return item
        case [item, rest] if rest is Ellipsis:
            return item
    return None


def position_hints(hint: Any) -> tuple[Any, ...]:
    """Return the annotation of each item of a `tuple[A, B]` or a named tuple."""
    origin = get_origin(hint) or hint
    if origin is tuple:
        return get_args(hint)
    return tuple(map(attribute_hints(hint).get, origin._fields)) if hasattr(origin, "_fields") else ()


def value_hint(hint: Any) -> Any:
    """Return the annotation of every value of a `dict[K, V]` or the like, or else None."""
    parts = get_args(hint)
    return parts[1] if len(parts) == 2 and _is_generic(hint, Mapping) else None


def _is_generic(hint: Any, kind: type) -> bool:
    origin = get_origin(hint)
    return isinstance(origin, type) and issubclass(origin, kind)


def attribute_hints(hint: Any) -> dict[str, Any]:
    """Return the annotations of a class. For `Box[Plan]` or its subclass, they have `Plan` for the type variable."""
    cls = get_origin(hint) or hint
    bindings = dict(_bindings(hint))
    for each in cls.__mro__:
        for base in get_original_bases(each):
            bindings = {name: _substituted(given, bindings) for name, given in _bindings(base).items()} | bindings
    return {name: _substituted(each, bindings) for name, each in _annotations(cls).items()}


def _bindings(hint: Any) -> _Bindings:
    return dict(zip(getattr(get_origin(hint), "__parameters__", ()), get_args(hint), strict=False))


def _substituted(hint: Any, bindings: _Bindings) -> Any:
    if isinstance(hint, TypeVar):
        return bindings.get(hint, hint)
    with contextlib.suppress(AttributeError, TypeError):  # it has no type variables
        if bindings and get_origin(hint):
            return hint[tuple(bindings.get(each, each) for each in hint.__parameters__)]
    return hint


@functools.lru_cache(maxsize=1000)
def parameter_hint(work: Callable[..., Any], name: str) -> Any:
    """Evaluate one annotation. `get_type_hints` would resolve the lazy imports of the others too."""
    annotation = signature(work).parameters[name].annotation
    if isinstance(annotation, str | ForwardRef):
        function: Any = innermost(work)
        with contextlib.suppress(Exception):  # an annotation can be any expression
            reference = ForwardRef(annotation) if isinstance(annotation, str) else annotation
            names = enclosing_names(function)
            return evaluate_forward_ref(reference, owner=function, locals=names, format=Format.FORWARDREF)
    return annotation


@functools.lru_cache(maxsize=1000)
def _annotations(cls: type) -> Mapping[str, Any]:
    """Return the annotations of a class. One that cannot be resolved does not affect the others."""
    with contextlib.suppress(Exception):
        return get_type_hints(cls, format=Format.FORWARDREF)
    return {}
