"""Gives a task the members of a `StrEnum` or `IntEnum`, which a job stores as plain strings and numbers.

A value becomes a member if the annotation at its position allows an equal one. Such a member works wherever its value
does. That is not true of a `(str, Enum)`, which formats differently, so its value stays plain, as do keys.
"""

import contextlib
import dataclasses
import enum
import functools
from collections.abc import Callable, Mapping
from inspect import Parameter
from typing import (
    Any,
    get_origin,
    is_typeddict,
)

from election.runtime.callables import signature
from politics.jobs.tasks.type_hints import (
    alternatives,
    attribute_hints,
    item_hint,
    parameter_hint,
    position_hints,
    value_hint,
)
from politics.jobs.tasks.typed_arguments import AnnotatedClasses
from politics.jobs.typed_json import Fields


class EnumArguments:
    """Restores members in job data whose dataclasses are still `Fields`, so that their constructors get the members."""

    def __init__(self, classes: AnnotatedClasses) -> None:
        self._classes = classes

    def in_args(self, work: Callable[..., Any], args: list[Any]) -> list[Any]:
        """Return the positional arguments of `work` with their members."""
        names = _parameters(work, Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
        rest = _parameters(work, Parameter.VAR_POSITIONAL)
        return [self._argument(work, names[index : index + 1] or rest, item) for index, item in enumerate(args)]

    def in_kwargs(self, work: Callable[..., Any], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the keyword arguments of `work` with their members."""
        names = _parameters(work, Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
        rest = _parameters(work, Parameter.VAR_KEYWORD)
        return {name: self._argument(work, [name] if name in names else rest, item) for name, item in kwargs.items()}

    def _argument(self, work: Callable[..., Any], parameters: list[str], value: Any) -> Any:
        if not isinstance(value, str | int | float | list | dict | Fields):
            return value
        return self._restored(value, alternatives(parameter_hint(work, name) for name in parameters))

    def in_attributes(self, cls: Any, attributes: Mapping[str, Any]) -> dict[str, Any]:
        """Return the attributes of a dataclass with their members. `cls` may be generic, as in `Box[Plan]`."""
        hints = attribute_hints(cls)
        return {name: self._restored(item, alternatives([hints.get(name)])) for name, item in attributes.items()}

    def _restored(self, value: Any, types: list[Any]) -> Any:
        """Return `value` with its members. The annotation at its position allows any of `types`."""
        if type(value) in (str, int, float):
            return _as_member(value, types)
        if isinstance(value, list):
            by_position = [hints for each in types if len(hints := position_hints(each)) == len(value)]
            common = alternatives(map(item_hint, types))
            return [
                self._restored(item, common + alternatives(hints[index] for hints in by_position))
                for index, item in enumerate(value)
            ]
        if isinstance(value, dict):
            by_key = [attribute_hints(each) for each in types if is_typeddict(get_origin(each) or each)]
            common = alternatives(map(value_hint, types))
            return {
                key: self._restored(item, common + alternatives(hints.get(key) for hints in by_key))
                for key, item in value.items()
            }
        if isinstance(value, Fields) and dataclasses.is_dataclass(cls := self._classes.get(value.name)):
            annotated = next((each for each in types if get_origin(each) is cls), cls)
            values = self.in_attributes(annotated, value.values)
            return Fields(value.name, values, self.in_attributes(annotated, value.state))
        return value


def _as_member(value: Any, types: list[Any]) -> Any:
    for each in types:
        if isinstance(each, enum.EnumType) and issubclass(each, enum.ReprEnum) and issubclass(each, type(value)):
            with contextlib.suppress(Exception):  # it has no such member, or its `_missing_` has raised
                member = each(value)
                if member == value:
                    return member
    return value


@functools.lru_cache(maxsize=1000)
def _parameters(work: Callable[..., Any], *kinds: object) -> list[str]:
    return [name for name, parameter in signature(work).parameters.items() if parameter.kind in kinds]
