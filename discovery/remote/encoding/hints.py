"""Advice on converting a value that cannot be sent."""

import enum
import os
from collections.abc import Iterable
from numbers import Integral, Real
from typing import Any


def conversion_hint(value: Any) -> str:
    """Return a hint on converting an unsupported value to plain data, to append to an error message."""
    if isinstance(value, enum.Enum):
        return f"; decorate {type(value).__qualname__} with by_value on both sides"
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return f"; send tuple(…) of it, or decorate {type(value).__qualname__} with by_value on both sides"
    if type(value).__name__ == "DataFrame":
        return "; send its rows as a list of dictionaries"
    if hasattr(type(value), "tolist"):  # list() of a matrix or tensor is a list of arrays
        return "; send its .tolist()"
    if hasattr(type(value), "tocoo"):  # the dense form of a sparse matrix may not fit in memory
        return "; send its .shape, and the .row.tolist(), .col.tolist() and .data.tolist() of its .tocoo()"
    if hasattr(type(value), "toarray"):
        return "; send its .toarray().tolist()"
    if hasattr(type(value), "pk") or hasattr(type(value), "__mapper__"):  # a Django or SQLAlchemy model
        return "; send its key, and load it in the receiver"
    if callable(getattr(type(value), "keys", None)):
        return "; send dict(…) of it"
    return _conversion_hint_by_base_class(value)


def _conversion_hint_by_base_class(value: Any) -> str:
    converters = {
        tuple: "tuple",
        set: "set",
        str: "str",
        Integral: "int",
        Real: "float",
        os.PathLike: "os.fspath",
        Iterable: "list",
    }
    for base_class, converter in converters.items():
        if isinstance(value, base_class):
            return f"; send {converter}(…) of it"
    return ""
