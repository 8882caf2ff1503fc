"""Durations: `90`, `90s`, `5m`, `1h30m` or `1d` in options, the environment and Python. Python adds `timedelta`."""

import math
import re
import sys
from datetime import timedelta
from numbers import Real
from typing import overload

from election.errors import BadPolicy
from election.values.validation import ErrorType, check_length

type Duration = float | timedelta | str
"""A number of seconds, a `timedelta`, or text such as `"300"` or `"5m"`."""

SECONDS_PER_UNIT = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
YEAR_SECONDS = 366 * SECONDS_PER_UNIT["d"]

_COMPOUND = re.compile(r"(?:(?P<d>[\d.]+)d *)?(?:(?P<h>[\d.]+)h *)?(?:(?P<m>[\d.]+)m *)?(?:(?P<s>[\d.]+)s)?")
"""Each unit at most once, and the largest first."""


@overload
def to_seconds(
    value: Duration,
    setting: str,
    *,
    minimum: float = ...,
    maximum: float = ...,
    positive: bool = ...,
    infinite: bool = ...,
    error: ErrorType = ...,
) -> float: ...
@overload
def to_seconds(
    value: Duration | None,
    setting: str,
    *,
    minimum: float = ...,
    maximum: float = ...,
    positive: bool = ...,
    infinite: bool = ...,
    error: ErrorType = ...,
) -> float | None: ...
def to_seconds(
    value: Duration | None,
    setting: str,
    *,
    minimum: float = 0,
    maximum: float = math.inf,
    positive: bool = False,
    infinite: bool = False,
    error: ErrorType = BadPolicy,
) -> float | None:
    """Convert a duration argument to seconds. None is passed through, for optional settings.

    Args:
        value: a `Duration`.
        setting: the name to use in the error message.
        minimum: the shortest accepted duration, in seconds.
        maximum: the longest accepted duration, in seconds.
        positive: reject zero.
        infinite: accept `math.inf`.
        error: the exception class to raise.

    Raises:
        BadPolicy: `value` has another type (bool included), or is NaN, negative or out of range.
    """
    if value is None:
        return None
    number: object = total_seconds(value, setting, error=error)
    if isinstance(number, int) and abs(number) > sys.float_info.max:  # `float` would overflow
        raise error(f"{setting} must be a realistic number of seconds, not {value!r}")
    seconds = math.nan
    if isinstance(number, Real) and not isinstance(number, bool):
        seconds = float(number)
    if math.isnan(seconds):
        raise error(f"{setting} must be a number of seconds, a timedelta or text such as '5m', not {value!r}")
    in_range = minimum <= seconds <= maximum
    if not in_range or (positive and seconds == 0):
        lower = "more than 0" if positive and not minimum else f"at least {minimum:.10g}"
        upper = f" and at most {maximum:.10g}" if maximum < math.inf else ""
        raise error(f"{setting} must be {lower}{upper} seconds, not {seconds:.10g}")
    if seconds == math.inf and not infinite:
        raise error(f"{setting} must be a finite number of seconds, not {value!r}")
    return seconds


@overload
def total_seconds(value: Duration, setting: str = ..., *, error: ErrorType = ...) -> float: ...
@overload
def total_seconds(value: None, setting: str = ..., *, error: ErrorType = ...) -> None: ...
def total_seconds(value: Duration | None, setting: str = "the value", *, error: ErrorType = BadPolicy) -> float | None:
    """Convert a `timedelta` or text to seconds, and return anything else unchanged.

    For callers that check the range themselves, and for timeouts, where a negative value means "do not wait".

    Raises:
        BadPolicy: `value` is text, but not a duration. `error` selects another exception class.
    """
    if isinstance(value, str):
        return parse_duration(value, setting, error=error)
    if isinstance(value, timedelta):
        return value.total_seconds()
    return value


def parse_duration(text: str, setting: str, *, error: ErrorType = BadPolicy) -> float:
    """Parse `90`, `90s`, `1.5m`, `1h30m` or `1d` into seconds. The caller checks the range, e.g. with `to_seconds`.

    Raises:
        BadPolicy: `text` is not a duration. `error` selects another exception class.
    """
    check_length(text, setting, error=error)
    try:
        seconds = _parse_seconds(text.strip())
    except ValueError:
        seconds = math.nan
    if math.isnan(seconds):
        raise error(f"{setting} must be a duration such as 90, 90s, 5m, 1h30m or 1d, not {text!r}")
    return seconds


def _parse_seconds(text: str) -> float:
    """Parse a duration or raise ValueError. Only one with a single number can have a sign or an exponent, or be inf."""
    if not text or not text.isascii():
        raise ValueError(text)
    compound = _COMPOUND.fullmatch(text)
    if compound:
        numbers = compound.groupdict(default="0")
        return sum(float(number) * SECONDS_PER_UNIT[unit] for unit, number in numbers.items())
    single = re.fullmatch(r"(\S+)([smhd])", text)
    if single:
        number, unit = single.groups()
        return float(number) * SECONDS_PER_UNIT[unit]
    return float(text)


def format_duration(seconds: float) -> str:
    """Format a duration in its two largest units: `3 d 4 h`, `5 min 20 s`, `42 s` or `0.3 s`."""
    if seconds < 60:
        return f"{seconds:.0f} s" if seconds >= 10 else f"{seconds:.1f} s"
    units = (("d", 86_400), ("h", 3600), ("min", 60), ("s", 1))
    first = next(index for index, (_, size) in enumerate(units) if seconds >= size)
    major_unit, major_size = units[first]
    minor_unit, minor_size = units[first + 1]
    whole, rest = divmod(seconds, major_size)
    return f"{whole:.0f} {major_unit} {rest // minor_size:.0f} {minor_unit}"


def format_run_time(seconds: float) -> str:
    """Format the duration of a run: `312 ms`, `4.0 s` or `1 min 12 s`."""
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else format_duration(seconds)


def backoff(failures: int, jitter: float, *, first: float, longest: float) -> float:
    """Return the seconds to wait after `failures` consecutive failures.

    The limit starts at `first` and doubles up to `longest`. The result is between 50% and 100% of the limit, so that
    clients that failed together do not retry together.

    Args:
        failures: at least 1.
        jitter: a random number in [0, 1).
        first: the limit after the first failure, in seconds.
        longest: the upper bound of the limit, in seconds.
    """
    # Cap the exponent: a week-long outage has enough failures to overflow a float.
    limit = min(longest, first * 2.0 ** min(failures - 1, 1000))
    return limit * (0.5 + 0.5 * jitter)
