"""The parser of all duration options: `90`, `90s`, `5m`, `1h30m` or `1d`."""

import math
from collections.abc import Callable

import typer

from election.values.durations import parse_duration, to_seconds

DURATION = "DURATION"
"""The metavar of a duration option."""


def duration(
    minimum: float = 0.0, maximum: float = math.inf, *, infinite: bool = True
) -> Callable[[str | float], float]:
    """Return a typer `parser` that converts a duration to seconds and checks its range."""

    def parse(value: str | float) -> float:  # typer also passes the option's default
        seconds = parse_duration(str(value), "the value", error=typer.BadParameter)
        return to_seconds(
            seconds,
            "the value",
            minimum=minimum,
            maximum=maximum,
            infinite=infinite and maximum == math.inf,
            error=typer.BadParameter,
        )

    return parse


def parse_period(value: str | float) -> float:
    """Parse a duration, which must be shorter than the lifetime of a lock's record."""
    from politics.ops.lock_records import MAX_PERIOD_SECONDS  # imported late, because most commands use no locks

    parse = duration(0.001, MAX_PERIOD_SECONDS)
    return parse(value)
