"""How the earlier attempts at one slot or tick ended, and when to stop retrying it. Pure.

The counts are stored in the lease record, so they survive failovers. Each slot or tick starts from zero.

- A crashed process cannot write anything, so its successor adds the crash in the compare-and-swap that takes the lease.
- Under `Retry`, a failed run is recorded as finished, with the time of its retry. It therefore blocks nothing.
  The retry is counted in the write that starts it.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from election.errors import BadPolicy
from election.record import MAX_NUMBER, Record
from election.values.durations import YEAR_SECONDS, Duration, to_seconds
from election.values.validation import check_number
from politics.runtime.run.error_text import causes_of
from politics.runtime.stopping.shutdown_mark import is_held_without_shutdown

MAX_CRASHES = 5
"""A slot or tick is marked as failed after this many crashes."""
CRASHES = "crashes"
"""The metadata key for the crash count."""
MAX_RETRIES = 1000
"""The largest `Retry.retries`."""
MAX_ERRORS = 999_999
"""The counts of errors and retries stop here, which bounds their size in the record."""
TIMEOUTS = "timeouts"
"""The metadata key for `Attempts.timeouts`."""


@dataclass(frozen=True, slots=True)
class Retry:
    """An `on_error` policy: retry a failed run a few times, with exponential backoff, and then give up.

        on_error = Retry(retries=3, backoff=60, max_backoff=600, on=(httpx.TransportError, TimeoutError))

    Any worker may run a retry. `term.attempt` counts the runs, and `term.takeover` is set. A retry is dropped if the
    next tick or iteration comes first. In a `resumable` job, an error counts only until the next finished item, and the
    delay then starts again from `backoff`.

    Args:
        retries: how many runs may follow the first, up to 1000.
        backoff: the delay before the first retry. It doubles each time, and jitter shortens it by up to half.
        max_backoff: the longest delay (default: no limit).
        on: retry only these exception classes (default: any). An exception group matches if one of its members does,
            and an exceeded `time_limit` counts as a `TimeoutError`. An error's cause is not considered, so name your
            client's own classes: most clients do not raise the built-in `ConnectionError`.

    Raises:
        BadPolicy: an argument is invalid.
    """

    retries: int = 3
    backoff: Duration = 60.0
    max_backoff: Duration | None = None
    on: type[BaseException] | Sequence[type[BaseException]] | None = None

    def __post_init__(self) -> None:
        check_number(self.retries, "retries", maximum=MAX_RETRIES, integer=True)
        seconds = to_seconds(self.backoff, "backoff", maximum=YEAR_SECONDS)
        check_number(seconds, "backoff")  # `to_seconds` accepts None
        if self.max_backoff is not None:
            to_seconds(self.max_backoff, "max_backoff", maximum=YEAR_SECONDS)
        if self.on is not None:
            # Store a tuple, which `isinstance` accepts and which keeps the policy hashable.
            object.__setattr__(self, "on", _exception_classes(self.on))

    def __repr__(self) -> str:
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        arguments = [f"{name}={value!r}" for name, value in values.items() if value is not None]
        return f"{type(self).__name__}({', '.join(arguments)})"

    def allows_retry(self, attempt: int) -> bool:
        """Return whether another run may follow if this attempt fails."""
        return attempt <= self.retries

    def matches(self, error: BaseException) -> bool:
        """Return whether this kind of error is retried."""
        if not isinstance(self.on, tuple) or isinstance(error, self.on):
            return True
        return isinstance(error, BaseExceptionGroup) and any(map(self.matches, error.exceptions))


def _exception_classes(on: object) -> tuple[object, ...]:
    """Return `Retry.on` as a tuple. Raises `BadPolicy` unless it is one or more exception classes."""
    classes: tuple[object, ...] = (on,)
    if isinstance(on, tuple | list | set | frozenset):
        classes = tuple(on)
    if not classes or not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        raise BadPolicy(f"on must be exception classes, such as (OSError, KeyError), not {on!r}")
    return classes


def explain_mismatch(policy: Retry, error: BaseException) -> str:
    """Return why `policy` does not retry `error`. If one of its causes would match, name the class to add."""
    for cause in causes_of(error):
        if policy.matches(cause):
            name = f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")
            return f"only its cause, {type(cause).__name__}, matches Retry(on=...); to retry it, add {name}"
    return "this kind of error is not retried"


type ErrorPolicy = Retry | bool | None
"""An `on_error` setting: a `Retry`, whether it retries without limit, or None if it is not set."""


def read_on_error(on_error: str | Retry | None) -> ErrorPolicy:
    """Return the policy of an `on_error` setting."""
    if on_error is None or isinstance(on_error, Retry):
        return on_error
    return on_error == "retry"


@dataclass(frozen=True, slots=True)
class Attempts:
    """The unsuccessful attempts at one slot or tick, across all leaders.

    Args:
        crashes: the runs whose process died.
        errors: the runs that failed under `on_error="retry"`, which reruns them like interrupted ones.
        retries: the retries that have started under `Retry`.
        retry_ms: when the pending retry is due, or 0 if there is none. For a tick this is Unix time. Slots do not use
            the wall clock, so for a slot it is the milliseconds before the slot's end.
        timeouts: how many of a `resumable` job's errors and retries are due to its time limit.
    """

    crashes: int = 0
    errors: int = 0
    retries: int = 0
    retry_ms: int = 0
    timeouts: int = 0

    @property
    def number(self) -> int:
        """The number of the current attempt, starting at 1."""
        return 1 + self.crashes + self.errors + self.retries

    @property
    def exhausted(self) -> bool:
        """Whether the slot or tick must not run again."""
        return self.crashes >= MAX_CRASHES

    @property
    def error(self) -> str:
        """The failure reason for logs, events and `politics status`."""
        if self.crashes > 1:
            return f"its process crashed {self.crashes} times"
        return "its process crashed"

    def after_crash(self) -> "Attempts":
        """Return these attempts plus one crash."""
        return replace(self, crashes=self.crashes + 1)

    def after_error(self) -> "Attempts":
        """Return these attempts plus one error."""
        return replace(self, errors=min(self.errors + 1, MAX_ERRORS))

    def after_timeout(self) -> "Attempts":
        """Return these attempts plus one timeout. The attempt itself is counted as an error or by its retry."""
        return replace(self, timeouts=min(self.timeouts + 1, MAX_RETRIES))

    def with_retry(self, retry_ms: int) -> "Attempts":
        """Return these attempts with a pending retry, or with none if `retry_ms` is 0."""
        return replace(self, retry_ms=retry_ms)

    def start_retry(self) -> "Attempts":
        """Return these attempts once the pending retry has started."""
        return replace(self, retries=self.retries + 1, retry_ms=0)

    def progress(self, *, running: bool) -> tuple[float, bool]:
        """Return a sort key for the states of one slot or tick, in which a later state is greater.

        States are ordered by their retries, and then running before finished. A finished state with no pending retry
        is final, so it sorts after all others.
        """
        is_final = not running and not self.retry_ms
        if is_final:
            return math.inf, True
        return self.retries, not running

    def note(self) -> dict[str, Any]:
        """Return the metadata to store; empty on the first attempt."""
        counts = {key: getattr(self, key) for key in _LIMITS}
        return {key: count for key, count in counts.items() if count}


_LIMITS = {
    CRASHES: MAX_CRASHES,
    "errors": MAX_ERRORS,
    "retries": MAX_ERRORS,
    "retry_ms": MAX_NUMBER,
    TIMEOUTS: MAX_RETRIES,
}
"""The metadata key of each field of `Attempts`, and its largest valid value."""


def read_attempts(note: Mapping[str, Any]) -> Attempts:
    """Return the attempts in a record's metadata. An invalid count is read as zero."""
    counts = {}
    for key, limit in _LIMITS.items():
        count = note.get(key)
        if type(count) is int and 0 < count <= limit:
            counts[key] = count
    return Attempts(**counts)


def implies_crash(record: Record | None, me: str) -> bool:
    """Return whether the candidate `me` counts a crash if it takes the lease over from this record.

    A graceful handover leaves an open record, and a vacant record says nothing about the last leader. A candidate that
    finds its own record has only lost its connection to the store. A job that outlasts a shutdown has not crashed.
    """
    return record is not None and is_held_without_shutdown(record) and record.holder != me
