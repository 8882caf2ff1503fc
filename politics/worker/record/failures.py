"""A job's recent failures and its last success, as every kind of worker records them in its lease. Pure."""

import enum
import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from election.record import MAX_NUMBER
from politics.worker.record.attempts import Attempts
from politics.worker.record.instants import FAR_MS

FAILURES = "failures"
ERROR = "error"
CAUSE = "cause"
INTERRUPTIONS = "interruptions"
DROPPED = "dropped"
"""The metadata keys for `Failures`."""
SUCCEEDED = "ok_ms"
"""The metadata key for the start of the last successful run, in milliseconds since 1970."""
MAX_ERROR_BYTES = 100
"""The maximum JSON size of an error in the record, which must leave room for operator commands."""
CAUSE_BYTES = 20
"""An error is shorter by this much if its cause is recorded too."""
MAX_LOST_RUNS = 99
"""The counts of interrupted and dropped runs stop here, which bounds their size in the record."""
MANY_INTERRUPTIONS = 4
"""This many interruptions in a row are reported. A rolling deployment may interrupt the same run a few times."""


class Cause(enum.StrEnum):
    """What kind of failure an error describes. Decisions depend on this, never on the error's text."""

    ERROR = ""
    """The job raised, and its process carried on. This is not recorded."""
    EXIT = "exit"
    """The job stopped its worker, or hung and was abandoned."""
    CRASH = "crash"
    """The job's process died."""


_CAUSES_BEFORE_0_5 = {
    "its process crashed": Cause.CRASH,
    "its time limit is over": Cause.EXIT,
    "the worker ends": Cause.EXIT,
}
"""How the errors start that earlier releases record without a cause."""


@dataclass(frozen=True, slots=True)
class Failures:
    """What has gone wrong with a job recently, across leaders.

    Args:
        count: the number of consecutive failures.
        error: the first line of the last error.
        interruptions: how often a leader has found a run unfinished without a crash, since a run last ended.
        dropped: the runs that were skipped for being too late or after a lost record, since a run last ended.
        cause: the kind of the last error. It is recorded only together with `error`.
    """

    count: int = 0
    error: str = ""
    interruptions: int = 0
    dropped: int = 0
    cause: Cause = Cause.ERROR

    def after(self, error: str, cause: Cause = Cause.ERROR) -> "Failures":
        """Return the state after a run that failed with `error`, or succeeded if `error` is empty."""
        if not error:
            return Failures()
        return Failures(self.count + 1, first_line(error, error_bytes(cause)), cause=cause)

    def after_interruption(self) -> "Failures":
        """Return the state after a run was cut short by a shutdown, a handover or the loss of its lease."""
        return replace(self, interruptions=min(self.interruptions + 1, MAX_LOST_RUNS))

    def after_dropping(self, runs: int) -> "Failures":
        """Return the state after skipping runs that were too late, or that a lost leader may have started."""
        return replace(self, dropped=min(self.dropped + runs, MAX_LOST_RUNS))

    def note(self) -> dict[str, Any]:
        """Return the metadata to store."""
        note = {FAILURES: self.count, ERROR: self.error, INTERRUPTIONS: self.interruptions, DROPPED: self.dropped}
        if self.error:
            note[CAUSE] = self.cause.value
        return {key: value for key, value in note.items() if value}


def error_bytes(cause: Cause) -> int:
    """Return the maximum JSON size of an error with this cause."""
    return MAX_ERROR_BYTES if cause is Cause.ERROR else MAX_ERROR_BYTES - CAUSE_BYTES


def success_note(succeeded: int) -> dict[str, Any]:
    """Return the metadata for the last successful run; empty if there is none."""
    return {SUCCEEDED: succeeded} if succeeded else {}


def read_success(note: Mapping[str, Any]) -> int:
    """Return when the last successful run started, in milliseconds since 1970; 0 if none is recorded."""
    started = note.get(SUCCEEDED)
    if type(started) is int and 0 < started < FAR_MS:
        return started
    return 0


def count_crash(attempts: Attempts, failures: Failures, *, rerun: bool) -> tuple[Attempts, Failures]:
    """Return both counts after one more crash. The crashes become failures once no `rerun` follows."""
    attempts = attempts.after_crash()
    if rerun and not attempts.exhausted:
        return attempts, failures
    return attempts, Failures(failures.count + attempts.crashes, attempts.error, cause=Cause.CRASH)


def read_failures(note: Mapping[str, Any]) -> Failures:
    """Return the failures in a record's metadata."""
    if note.keys().isdisjoint((FAILURES, INTERRUPTIONS, DROPPED)):
        return Failures()
    count = _read_count(note, FAILURES, MAX_NUMBER)
    error = note.get(ERROR)
    if not count or not isinstance(error, str):
        error = ""
    cause = _read_cause(note, error)
    return Failures(
        count,
        error=first_line(error, error_bytes(cause)),
        cause=cause,
        interruptions=_read_count(note, INTERRUPTIONS, MAX_LOST_RUNS),
        dropped=_read_count(note, DROPPED, MAX_LOST_RUNS),
    )


def _read_cause(note: Mapping[str, Any], error: str) -> Cause:
    if error and note.get(CAUSE) in (Cause.EXIT, Cause.CRASH):
        return Cause(note[CAUSE])
    for start, cause in _CAUSES_BEFORE_0_5.items():
        if error.startswith(start):
            return cause
    return Cause.ERROR


def _read_count(note: Mapping[str, Any], key: str, limit: int) -> int:
    count = note.get(key)
    if type(count) is int and 0 < count <= limit:
        return count
    return 0


def first_line(error: str, max_bytes: int) -> str:
    """Return the first line of an error, truncated with `…` to at most `max_bytes` bytes of JSON."""
    line = error.strip().partition("\n")[0]
    if len(line) < max_bytes and len(json.dumps(line)) <= max_bytes:
        return line
    line = line[:max_bytes]
    while len(json.dumps(f"{line}…")) > max_bytes:
        line = line[:-1]
    return f"{line}…"
