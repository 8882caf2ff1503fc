"""Range and length checks for settings. For durations, use `election.values.durations.to_seconds`."""

import math
from collections.abc import Callable
from typing import TypeGuard

from election.errors import BadPolicy

type ErrorType = Callable[[str], Exception]

MAX_SETTING_LENGTH = 16_384
"""In characters. It leaves room for a cloud provider's access token as the password in a URL."""


def is_number(value: object) -> TypeGuard[float]:
    """Return whether `value` is an int or a float, excluding bool and NaN."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return False
    return value == value  # false only for NaN; `math.isnan` would overflow on a huge int


def check_number(
    value: object,
    setting: str,
    *,
    minimum: float = 0,
    maximum: float = math.inf,
    integer: bool = False,
    error: ErrorType = BadPolicy,
) -> None:
    """Check that `value` is a finite number from `minimum` to `maximum`, inclusive.

    Args:
        value: the value to check. A bool is not a number here.
        setting: the name to use in the error message.
        minimum: the smallest accepted value.
        maximum: the largest accepted value.
        integer: reject floats.
        error: the exception class to raise.
    """
    in_range = is_number(value) and minimum <= value <= maximum and abs(value) != math.inf
    has_right_type = isinstance(value, int) or not integer
    if in_range and has_right_type:
        return
    kind = "an integer" if integer else "a number"
    bounds = f"of at least {minimum}" if maximum == math.inf else f"from {minimum} to {maximum}"
    raise error(f"{setting} must be {kind} {bounds}, not {value!r}")


def check_length(value: object, setting: str, *, error: ErrorType = BadPolicy) -> None:
    """Reject oversized text, before it is parsed or quoted. A list counts as a whole, and other types pass."""
    items = value if isinstance(value, list | tuple) else [value]
    length = sum(len(item) for item in items if isinstance(item, str | bytes))
    if length > MAX_SETTING_LENGTH:
        raise error(f"{setting} is too long: it has {length:,} characters, and the limit is {MAX_SETTING_LENGTH:,}")
