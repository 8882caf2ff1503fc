"""Finds the groups under a prefix, for `politics status --check PREFIX`. `reports/daily` is under `reports`."""

import contextlib
from collections.abc import Iterable

from election import Register
from election.clock import SystemClock
from election.errors import BadPolicy, BadRecord
from election.record import Record, is_retired
from election.stores.pages import join_pages, name_pages
from politics.health.status import JobKind, read_status
from politics.ops.status.add_ons import is_failure_record, read_items
from politics.ops.status.polling.listing import groups_of
from politics.ops.status.polling.snapshot import BATCH_SIZE, PollCache

clock = SystemClock()


def names_under(prefix: str, names: Iterable[str]) -> set[str]:
    """Return the names that are under the prefix, at any depth."""
    return {name for name in names if name.startswith(f"{prefix}/")}


def recorded_groups(snapshot: PollCache, leases: Iterable[str]) -> set[str]:
    """Return the groups of these leases, without locks, feeds that have succeeded, and those that were forgotten.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    names = [name for name in leases if not is_failure_record(name)]
    snapshot.fetch(names)
    return groups_of(snapshot, (name for name in names if _has_job(snapshot, name)))


def recorded_groups_within(register: Register, prefix: str, seconds: float) -> set[str] | None:
    """Scan the store for the `recorded_groups` under a prefix. Return None if it cannot list them in about `seconds`.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    until = clock.now() + seconds
    pages = name_pages(register, f"{prefix}/")
    if pages is None:
        return None
    snapshot = PollCache(register)  # not the poll's, where a timeout would make all groups unreachable
    groups = set[str]()
    for names in join_pages(pages):
        # A page without names has one empty batch, so that the time is still checked.
        for start in range(0, len(names) or 1, BATCH_SIZE):
            if clock.now() > until:
                return None
            groups |= recorded_groups(snapshot, names[start : start + BATCH_SIZE])
    return groups


def last_finished_feed(snapshot: PollCache, leases: Iterable[str]) -> str | None:
    """Return the feed that has finished last, among leases that `recorded_groups` has read. Retired ones do not count.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    finished_at = {}
    for name in leases:
        if is_failure_record(name):
            continue
        with contextlib.suppress(BadPolicy, BadRecord):
            record = snapshot.look(name)
            if record and _is_finished_feed(record) and not is_retired(record):
                finished_at[name] = record.at_ms
    return max(finished_at, key=finished_at.__getitem__, default=None)


def _has_job(snapshot: PollCache, name: str) -> bool:
    try:
        record = snapshot.look(name)
    except BadPolicy:  # the store may list keys that are not valid group names
        return False
    except BadRecord:  # its row reports that
        return True
    if record is None:
        return False
    counts = read_items(record, timeout=0.0).counts
    if counts and counts.is_finished_feed:
        return counts.dead_letters > 0 and not is_retired(record)
    lease = read_status(name, record, snapshot.now, snapshot.now)
    may_be_lock = lease.kind in (JobKind.LOCK, JobKind.UNKNOWN)
    return not may_be_lock and not lease.retired


def _is_finished_feed(record: Record) -> bool:
    counts = read_items(record, timeout=0.0).counts
    return counts is not None and counts.is_finished_feed
