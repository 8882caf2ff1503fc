"""Lets releases load each other's pickles.

A worker's renamed attributes are pickled under their first names. `keys` is one of the tables in `tables.py`. An
application may use one of those first names for an attribute of its own.

A frozen dataclass with slots is pickled as the list of its values. So a new field must go last, and have a default.
"""

import dataclasses
from collections.abc import Container, Mapping, Sequence
from typing import Any

APPLICATION_PREFIX = "application:"
"""Sets the key of such an attribute apart from ours."""


def pickle_key(attribute: str, keys: Mapping[str, str]) -> str:
    """Return the key under which an attribute is pickled."""
    if attribute in keys.values():
        return APPLICATION_PREFIX + attribute
    return keys.get(attribute, attribute)


def attribute_name(key: str, keys: Mapping[str, str], state: Container[str]) -> str:
    """Return the attribute that a key of the pickled `state` stands for."""
    for attribute, its_key in keys.items():
        is_under_own_name = attribute in state  # the application's `__getstate__` has copied `__dict__`
        if key == its_key and not is_under_own_name:
            return attribute
    return key.removeprefix(APPLICATION_PREFIX)


def accept_older_pickles(cls: type[Any], inserted: Sequence[str] = ()) -> None:
    """Make a frozen dataclass with slots load pickles that lack its newest fields, which then get their defaults.

    Call this after the class body. Before Python 3.11.4, `dataclass` would overwrite a `__setstate__` in the body.

    Args:
        cls: the dataclass.
        inserted: the fields that releases have added in the middle, newest first.
    """
    fields = dataclasses.fields(cls)

    def set_state(instance: object, state: Sequence[object]) -> None:
        missing_count = max(0, len(fields) - len(state))
        pickled_names = [field.name for field in fields if field.name not in inserted[:missing_count]]
        values = dict(zip(pickled_names, state, strict=False))
        for field in fields:
            object.__setattr__(instance, field.name, values.get(field.name, field.default))

    cls.__setstate__ = set_state
