"""The parser of all duration options: `90`, `90s`, `5m`, `12h` or `1d`."""

import math
from collections.abc import Callable

import typer

from election.durations import SECONDS_PER_UNIT, parse_duration

DURATION = "DURATION"
"""The metavar of a duration option."""


def duration(minimum: float = 0.0, maximum: float = math.inf) -> Callable[[str | float], float]:
    """Return a typer `parser` that converts a duration to seconds and checks its range."""

    def parse(value: str | float) -> float:  # typer also passes the option's default
        seconds = parse_duration(str(value), "the value", error=typer.BadParameter)
        if seconds < minimum:
            raise typer.BadParameter(f"the value must be at least {_with_unit(minimum)}, not {value!r}")
        if seconds > maximum:
            raise typer.BadParameter(f"the value must be at most {_with_unit(maximum)}, not {value!r}")
        return seconds

    return parse


def _with_unit(seconds: float) -> str:
    day = SECONDS_PER_UNIT["d"]
    return f"{seconds / day:g}d" if seconds >= day else f"{seconds:g}s"
