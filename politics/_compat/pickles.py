"""Pickles a worker's renamed attributes under their first names, so that all releases can load each other's workers.

`keys` is one of the tables in `tables.py`. An application may use one of those first names for an attribute of its own.
"""

from collections.abc import Container, Mapping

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
