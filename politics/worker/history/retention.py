"""Which entry a full history drops, so that frequent successes do not push out last night's failure. Pure."""

from collections.abc import Sequence

from politics.worker.history.runs import FAILED, INTERRUPTED

MAX_RUNS = 100
MIN_RUNS = 50
"""This many of the newest entries are never dropped for the sake of an older failure."""
FAILURES = (FAILED, INTERRUPTED)
"""The outcomes that are kept longer."""
KEEP_FAILURES_MS = 7 * 24 * 3600 * 1000
"""For how long before the newest run a failure is kept longer. An older one is an ordinary entry."""


def index_to_drop(is_recent_failure: Sequence[bool]) -> int:
    """Return the index of the oldest ordinary entry if `MIN_RUNS` of those would remain, or else of the oldest entry.

    The argument has an item for each entry, newest first.
    """
    ordinary = [index for index, is_failure in enumerate(is_recent_failure) if not is_failure]
    return ordinary[-1] if len(ordinary) > MIN_RUNS else len(is_recent_failure) - 1


def oldest_consecutive(is_failure: Sequence[bool]) -> int:
    """Return the index of the oldest entry of a full history after which `index_to_drop` cannot have left a gap."""
    others = [index for index, failed in enumerate(is_failure) if not failed]
    return others[-1] if len(others) >= MIN_RUNS else len(is_failure) - 1
