"""Judges a ledger that a job has written by its order alone: two runs of the same work must never take turns."""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple


class Entry(NamedTuple):
    """One write of a job. `work` is the job, shard or bucket, and `run` is unique to one call."""

    work: str
    host: str
    run: str


def overlaps(ledger: Iterable[Entry]) -> list[str]:
    """Describe each run that wrote after a later run of the same work had begun."""
    begun = set[Entry]()
    latest = dict[str, Entry]()
    late_writes = Counter[Entry]()
    for entry in ledger:
        if entry not in begun:
            begun.add(entry)
            latest[entry.work] = entry
        elif entry != latest[entry.work]:
            late_writes[entry] += 1
    return [
        f"{entry.host} wrote {times} times for {entry.work} after the next run had begun"
        for entry, times in late_writes.items()
    ]
