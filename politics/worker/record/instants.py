"""An *instant* is a time in Unix milliseconds. These are its bounds in a record, and its conversions. Pure."""

import functools
from datetime import UTC, datetime

FAR_MS = 2**42
"""More than a century. Times in the metadata are bounded by it."""
YEAR_9999_MS = 253_370_764_800_000
"""9999-01-01. Every tick is earlier, so it can be converted to a `datetime`."""
NEVER_MS = YEAR_9999_MS - 1000
"""The only tick of a `Manual` schedule. It needs one, because a record without a next tick is reported as late."""


def to_datetime(instant: int) -> datetime:
    """Convert Unix milliseconds to a UTC `datetime`."""
    return datetime.fromtimestamp(instant / 1000, UTC)


@functools.lru_cache(maxsize=64)  # a run names its tick six times, and jobs share their ticks
def format_instant(instant: int) -> str:
    """Format Unix milliseconds as ISO 8601 in UTC, e.g. 2026-11-24T03:00:00Z."""
    return to_datetime(instant).isoformat().replace("+00:00", "Z")
