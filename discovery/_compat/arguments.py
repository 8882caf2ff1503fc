"""Accepts the positional durations that `lookup`, `find` and `borrow` took in 0.1.0."""

import warnings
from datetime import timedelta
from typing import Any


def positional_duration(name: str, value: object) -> Any:
    """Return `value` with a deprecation warning, or raise `TypeError` if it is not a duration."""
    if value is not None and not isinstance(value, int | float | timedelta):
        raise TypeError(f"{value!r} is not an interface. If it is a duration, pass it by keyword: {name}={value!r}")
    warnings.warn(f"Pass the {name} by keyword: {name}={value!r}", DeprecationWarning, stacklevel=3)
    return value
