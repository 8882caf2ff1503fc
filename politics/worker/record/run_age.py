"""The age of the current run, which each renewal records for monitoring. Pure.

Like a slot's `left_ms` it is a duration, so that no reader has to compare clocks.
"""

from collections.abc import Callable, Mapping
from typing import Any

from politics.worker.record.instants import FAR_MS

RUN_AGE = "age"
"""The metadata key, in whole seconds."""


def with_run_age(note: Callable[[float], Mapping[str, Any]], started: float) -> Callable[[float], Mapping[str, Any]]:
    """Return `note` with the age of a run that `started` on the clock that notes are evaluated with."""
    return lambda now: {**note(now), **run_age_note(started, now)}


def run_age_note(started: float, now: float) -> dict[str, Any]:
    """Return the metadata to store at `now`, for a run that `started` on the same clock."""
    return {RUN_AGE: max(0, round(now - started))}


def read_run_age(note: Mapping[str, Any]) -> int | None:
    """Return the run's age in seconds when the record was written; None if it is not recorded."""
    age = note.get(RUN_AGE)
    if type(age) is int and 0 <= age < FAR_MS // 1000:
        return age
    return None
